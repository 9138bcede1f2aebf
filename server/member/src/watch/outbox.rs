//! The queue of one watch stream. Answers, events and progress share one order, so progress never overtakes an event
//! that it covers. The queue is bounded in bytes, but an empty queue takes a message of any size.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use kvd_core::ids::Revision;
use kvd_net::Client;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::batch::Batch;
use super::large::LargeEvents;
use super::request::WatchId;
use crate::error::Unavailable;
use crate::limits::{
    WATCH_ANSWERS_MAX, WATCH_RESPONSE_JOINED_BYTES_MAX, WATCH_STREAM_BYTES_MAX,
    WATCH_STREAM_BYTES_MIN,
};
use crate::memory::{Memory, Use};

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
        /// How they make up responses.
        framing: Framing,
    },
    /// All events up to the revision were sent.
    Progress {
        /// The watch, or [`WatchId::ALL`] for the whole stream.
        id: WatchId,
        /// The revision up to which all events were sent.
        revision: Revision,
    },
}

/// How a batch of events belongs to responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// It has whole revisions.
    Whole {
        /// Whether the client accepts a large response in fragments.
        may_fragment: bool,
    },
    /// It is one fragment of a large revision.
    Fragment {
        /// Whether the revision ends with it.
        is_last: bool,
    },
    /// It begins one response with a large revision.
    Begins {
        /// The bytes of the batches that follow.
        later_bytes: u64,
    },
    /// It continues that response.
    Continues,
}

/// An item of the queue.
#[derive(Debug)]
pub(crate) enum Queued {
    Message(Message),
    Large(LargeEvents),
}

impl From<Message> for Queued {
    fn from(message: Message) -> Self {
        Self::Message(message)
    }
}

impl Queued {
    fn is_answer(&self) -> bool {
        use Message::{Canceled, Created, Refused};
        matches!(self, Self::Message(Created { .. } | Refused { .. } | Canceled { .. }))
    }

    fn batch(&self) -> Option<&Batch> {
        if let Self::Message(Message::Events { batch, .. }) = self { Some(batch) } else { None }
    }

    fn bytes(&self) -> usize {
        MESSAGE_OVERHEAD + self.batch().map_or(0, |batch| batch.bytes)
    }

    fn events(&self) -> usize {
        self.batch().map_or(0, |batch| batch.events.len())
    }
}

/// Counts the bytes and events that wait in all streams of a member.
#[derive(Debug)]
pub(crate) struct Waiting {
    memory: Memory,
    bytes: AtomicUsize,
    events: AtomicUsize,
}

impl Waiting {
    pub(crate) fn new(memory: Memory) -> Self {
        Self { memory, bytes: AtomicUsize::new(0), events: AtomicUsize::new(0) }
    }

    /// Whether so many more bytes fit. Otherwise each stream is held to its minimum.
    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.bytes.load(Ordering::Relaxed) + bytes <= self.memory.size(Use::Outboxes)
    }

    pub(crate) fn events(&self) -> usize {
        self.events.load(Ordering::Relaxed)
    }

    fn add(&self, message: &Queued) {
        self.bytes.fetch_add(message.bytes(), Ordering::Relaxed);
        self.events.fetch_add(message.events(), Ordering::Relaxed);
    }

    fn remove(&self, message: &Queued) {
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
    messages: VecDeque<Queued>,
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
    Next(Queued, bool),
    /// The stream has ended, for this reason.
    Ended(Unavailable),
}

impl Outbox {
    pub(crate) fn new(waiting: Arc<Waiting>, client: Option<Arc<Client>>) -> Self {
        Self { queue: Mutex::default(), waiting, client, room: Notify::new() }
    }

    /// Adds a message if there is room for it.
    pub(crate) fn offer(&self, message: impl Into<Queued>) -> bool {
        let (mut queue, mut message) = (self.queue.lock(), message.into());
        if queue.ended.is_some() {
            // The stream has ended, so the client will not take the message.
            return true;
        }
        if !self.fits(&queue, message.bytes()) {
            queue.starved = true;
            return false;
        }
        if let Queued::Message(Message::Events { batch, .. }) = &mut message {
            *batch = Arc::clone(batch).sent_to(self.client.as_deref());
        }
        self.push(queue, message);
        true
    }

    /// Whether at least half of the queue is free, so that reading history is worth it.
    pub(crate) fn has_room(&self) -> bool {
        let mut queue = self.queue.lock();
        let room = queue.bytes <= WATCH_STREAM_BYTES_MAX / 2 && self.fits(&queue, 0);
        queue.starved |= !room;
        room
    }

    /// Adds an answer to a request. The caller has waited for room, so the number of answers is bounded.
    pub(crate) fn answer(&self, message: Message) {
        let mut queue = self.queue.lock();
        queue.answers += 1;
        self.push(queue, message.into());
    }

    /// Waits until the client has taken enough answers that another one fits.
    pub(crate) async fn room_for_answer(&self) {
        while self.is_full_of_answers() {
            self.room.notified().await;
        }
    }

    fn is_full_of_answers(&self) -> bool {
        let queue = self.queue.lock();
        queue.answers >= WATCH_ANSWERS_MAX && queue.ended.is_none()
    }

    /// Ends the stream after the messages that still wait.
    pub(crate) fn end(&self, reason: Unavailable) {
        let mut queue = self.queue.lock();
        queue.ended.get_or_insert(reason);
        wake(queue);
        self.room.notify_one();
    }

    /// The next message.
    pub(crate) fn poll_next(&self, context: &mut Context<'_>) -> Poll<Taken> {
        let mut queue = self.queue.lock();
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
        self.release(&mut queue, &message);
        let message = self.with_later_events(&mut queue, message);
        if message.is_answer() {
            queue.answers = queue.answers.saturating_sub(1);
            self.room.notify_one();
        }
        let has_room = queue.starved && queue.bytes <= WATCH_STREAM_BYTES_MAX / 2;
        queue.starved &= !has_room;
        Poll::Ready(Taken::Next(message, has_room))
    }

    /// Adds the next small revisions of the same watch to a message, if they wait already. Each response costs the client,
    /// and this member, more than an event does.
    fn with_later_events(&self, queue: &mut Queue, first: Queued) -> Queued {
        let Queued::Message(Message::Events {
            id,
            mut revision,
            batch,
            framing: framing @ Framing::Whole { .. },
        }) = first
        else {
            return first;
        };
        let (mut events, mut bytes) = (Vec::new(), batch.bytes);
        while let Some(Queued::Message(Message::Events {
            id: next,
            revision: later,
            batch: more,
            framing: Framing::Whole { .. },
        })) = queue.messages.front()
            && *next == id
            && bytes + more.bytes <= WATCH_RESPONSE_JOINED_BYTES_MAX
            && more.joined.is_none()
        {
            if events.is_empty() {
                events.extend_from_slice(&batch.events);
            }
            events.extend_from_slice(&more.events);
            (revision, bytes) = (revision.max(*later), bytes + more.bytes);
            if let Some(taken) = queue.messages.pop_front() {
                self.release(queue, &taken);
            }
        }
        let batch = if events.is_empty() { batch } else { Batch::of_one_stream(events, bytes) };
        Message::Events { id, revision, batch, framing }.into()
    }

    fn release(&self, queue: &mut Queue, message: &Queued) {
        queue.bytes -= message.bytes();
        self.waiting.remove(message);
    }

    fn fits(&self, queue: &Queue, bytes: usize) -> bool {
        let own = queue.bytes + bytes;
        let within = own <= WATCH_STREAM_BYTES_MAX
            && (own <= WATCH_STREAM_BYTES_MIN || self.waiting.has_room_for(bytes));
        within || queue.messages.is_empty()
    }

    fn push(&self, mut queue: MutexGuard<'_, Queue>, message: Queued) {
        queue.bytes += message.bytes();
        self.waiting.add(&message);
        queue.messages.push_back(message);
        wake(queue);
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.queue.lock().messages.iter().for_each(|message| self.waiting.remove(message));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_revisions_of_one_watch_become_one_response() {
        let waiting = Arc::new(Waiting::new(Memory::ample()));
        let outbox = Outbox::new(Arc::clone(&waiting), None);
        let large = WATCH_RESPONSE_JOINED_BYTES_MAX;
        for (revision, (id, bytes)) in
            (2..).zip([(0, 9), (0, 9), (0, 9), (1, 9), (0, 9), (0, large)])
        {
            let (batch, framing) =
                (Batch::new(vec![vec![0; bytes].into()]), Framing::Whole { may_fragment: false });
            assert!(outbox.offer(Message::Events {
                id: WatchId(id),
                revision: Revision(revision),
                batch,
                framing
            }));
        }
        let sent = std::iter::from_fn(|| {
            match outbox.poll_next(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Taken::Next(
                    Queued::Message(Message::Events { id, revision, batch, .. }),
                    _,
                )) => Some((id.0, revision.0, batch.events.len())),
                _ => None,
            }
        });
        assert_eq!(Vec::from_iter(sent), [(0, 4, 3), (1, 5, 1), (0, 6, 1), (0, 7, 1)]);
        assert_eq!((waiting.events(), outbox.queue.lock().bytes), (0, 0));
    }
}
