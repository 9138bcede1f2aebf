//! The queue of one watch stream. Answers, events and progress share one order, so progress never overtakes an event
//! that it covers. The queue is bounded in bytes, but an empty queue takes a message of any size.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use kvd_core::ids::Revision;
use kvd_net::Client;
use tokio::sync::Notify;

use super::batch::Batch;
use super::request::WatchId;
use crate::error::Unavailable;
use crate::limits::{
    WATCH_ANSWERS_MAX, WATCH_BYTES_MAX, WATCH_STREAM_BYTES_MAX, WATCH_STREAM_BYTES_MIN,
};

/// Bytes that a message counts besides its events.
const MESSAGE_OVERHEAD: usize = 128;

/// A message to the client. `revision` is the one that the response's header states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// A watch was created.
    Created {
        /// Which.
        id: WatchId,
        /// Every event after this revision will be sent.
        revision: Revision,
    },
    /// A watch was not created. Other watches of the stream continue.
    Refused {
        /// The current revision.
        revision: Revision,
        /// The reason, in etcd's words.
        reason: &'static str,
    },
    /// A watch ended because its client cancelled it, or because its user lost the right to it.
    Canceled {
        /// Which.
        id: WatchId,
        /// The current revision.
        revision: Revision,
        /// The reason, in etcd's words; empty if the client cancelled it.
        reason: String,
    },
    /// A watch ended because the events that it needs next were compacted.
    Compacted {
        /// Which.
        id: WatchId,
        /// The compaction mark, from which the client can start a new watch.
        mark: Revision,
    },
    /// Events of a watch.
    Events {
        /// Which.
        id: WatchId,
        /// The revision of the events; for a watch that catches up, the store's revision during the scan, which may be
        /// ahead of them.
        revision: Revision,
        /// The events.
        batch: Arc<Batch>,
        /// Whether the client accepts a large response in parts.
        may_fragment: bool,
    },
    /// All events up to the revision were sent.
    Progress {
        /// The watch, or [`WatchId::ALL`] for the whole stream.
        id: WatchId,
        /// The revision up to which all events were sent.
        revision: Revision,
    },
}

impl Message {
    fn is_answer(&self) -> bool {
        matches!(self, Self::Created { .. } | Self::Refused { .. } | Self::Canceled { .. })
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Events { batch, .. } => MESSAGE_OVERHEAD + batch.bytes,
            _ => MESSAGE_OVERHEAD,
        }
    }

    fn events(&self) -> usize {
        match self {
            Self::Events { batch, .. } => batch.events.len(),
            _ => 0,
        }
    }
}

/// Counts the bytes and events that wait in all streams of a member.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    bytes: AtomicUsize,
    events: AtomicUsize,
}

impl Waiting {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn events(&self) -> usize {
        self.events.load(Ordering::Relaxed)
    }

    fn add(&self, message: &Message) {
        self.bytes.fetch_add(message.bytes(), Ordering::Relaxed);
        self.events.fetch_add(message.events(), Ordering::Relaxed);
    }

    fn remove(&self, message: &Message) {
        self.bytes.fetch_sub(message.bytes(), Ordering::Relaxed);
        self.events.fetch_sub(message.events(), Ordering::Relaxed);
    }
}

/// The queue of one watch stream.
#[derive(Debug)]
pub(crate) struct Outbox {
    queue: Mutex<Queue>,
    waiting: Arc<Waiting>,
    client: Option<Arc<Client>>,
    /// Notified when there is room for another answer.
    room: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Message>,
    bytes: usize,
    /// Messages that answer a request.
    answers: usize,
    /// A message did not fit, so the reader must report when there is room again.
    starved: bool,
    ended: Option<Unavailable>,
    reader: Option<Waker>,
}

/// The result of taking a message.
#[derive(Debug)]
pub(crate) enum Taken {
    /// The next message, and whether a watcher waits for the room that it left.
    Message(Message, bool),
    /// The stream has ended, for this reason.
    Ended(Unavailable),
}

impl Outbox {
    pub(crate) fn new(waiting: Arc<Waiting>, client: Option<Arc<Client>>) -> Self {
        Self { queue: Mutex::default(), waiting, client, room: Notify::new() }
    }

    /// Adds a message if there is room for it.
    pub(crate) fn offer(&self, mut message: Message) -> bool {
        let mut queue = self.lock();
        if queue.ended.is_some() {
            // The stream has ended, so the client will not take the message.
            return true;
        }
        if !self.fits(&queue, message.bytes()) {
            queue.starved = true;
            return false;
        }
        if let Message::Events { batch, .. } = &mut message {
            *batch = Arc::clone(batch).sent_to(self.client.as_deref());
        }
        self.push(queue, message);
        true
    }

    /// Whether at least half of the queue is free, so that reading history is worth it.
    pub(crate) fn has_room(&self) -> bool {
        let mut queue = self.lock();
        let room = queue.bytes <= WATCH_STREAM_BYTES_MAX / 2 && self.fits(&queue, 0);
        queue.starved |= !room;
        room
    }

    /// Adds an answer to a request. The caller has waited for room, so the number of answers is bounded.
    pub(crate) fn answer(&self, message: Message) {
        let mut queue = self.lock();
        queue.answers += 1;
        self.push(queue, message);
    }

    /// Waits until the client has taken enough answers that another one fits.
    pub(crate) async fn room_for_answer(&self) {
        while self.is_full_of_answers() {
            self.room.notified().await;
        }
    }

    fn is_full_of_answers(&self) -> bool {
        let queue = self.lock();
        queue.answers >= WATCH_ANSWERS_MAX && queue.ended.is_none()
    }

    /// Ends the stream after the messages that still wait.
    pub(crate) fn end(&self, reason: Unavailable) {
        let mut queue = self.lock();
        queue.ended.get_or_insert(reason);
        wake(queue);
        self.room.notify_one();
    }

    /// The next message.
    pub(crate) fn poll_next(&self, context: &mut Context<'_>) -> Poll<Taken> {
        let mut queue = self.lock();
        let Some(message) = queue.messages.pop_front() else {
            if let Some(reason) = queue.ended {
                return Poll::Ready(Taken::Ended(reason));
            }
            let waker = context.waker();
            if queue.reader.as_ref().is_none_or(|known| !known.will_wake(waker)) {
                queue.reader = Some(waker.clone());
            }
            return Poll::Pending;
        };
        queue.bytes -= message.bytes();
        self.waiting.remove(&message);
        if message.is_answer() {
            queue.answers = queue.answers.saturating_sub(1);
            self.room.notify_one();
        }
        let has_room = queue.starved && queue.bytes <= WATCH_STREAM_BYTES_MAX / 2;
        queue.starved &= !has_room;
        Poll::Ready(Taken::Message(message, has_room))
    }

    fn fits(&self, queue: &Queue, bytes: usize) -> bool {
        let own = queue.bytes + bytes;
        let all = self.waiting.bytes() + bytes;
        let within = own <= WATCH_STREAM_BYTES_MAX
            && (own <= WATCH_STREAM_BYTES_MIN || all <= WATCH_BYTES_MAX);
        within || queue.messages.is_empty()
    }

    fn push(&self, mut queue: MutexGuard<'_, Queue>, message: Message) {
        queue.bytes += message.bytes();
        self.waiting.add(&message);
        queue.messages.push_back(message);
        wake(queue);
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.lock().messages.iter().for_each(|message| self.waiting.remove(message));
    }
}

/// Releases the lock, then wakes the reader.
fn wake(mut queue: MutexGuard<'_, Queue>) {
    let reader = queue.reader.take();
    drop(queue);
    if let Some(reader) = reader {
        reader.wake();
    }
}
