//! One client's watch stream: requests in order on one side, messages in order on the other.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::stream::{BoxStream, Stream, StreamExt as _};

use super::Watches;
use super::hub::StreamKey;
use super::outbox::{Message, Outbox, Queued, Taken};
use super::request::{Create, WatchId};
use crate::Caller;
use crate::apply::feed;
use crate::error::Unavailable;

/// Takes the client's requests, which are handled one after the other.
#[derive(Clone)]
pub struct WatchStream {
    watches: Arc<Watches>,
    outbox: Arc<Outbox>,
    key: StreamKey,
    caller: Caller,
}

/// The messages to the client. Dropping this ends all watches of the stream.
pub struct WatchMessages {
    stream: WatchStream,
    /// The rest of a large revision, which comes before all that is queued.
    chunks: Option<BoxStream<'static, Result<Message, Unavailable>>>,
    _events_are_kept: feed::Interest,
}

impl WatchStream {
    /// Opens a stream without watches.
    pub(crate) fn open(watches: &Arc<Watches>, caller: Caller) -> (Self, WatchMessages) {
        let events_are_kept = watches.feed.interest();
        let outbox = Arc::new(Outbox::new(Arc::clone(&watches.waiting), caller.client.clone()));
        let key = watches.hub().open(Arc::clone(&outbox));
        let stream = Self { watches: Arc::clone(watches), outbox, key, caller };
        let messages = WatchMessages {
            stream: stream.clone(),
            chunks: None,
            _events_are_kept: events_are_kept,
        };
        (stream, messages)
    }

    /// Creates a watch for the caller that opened the stream, or answers why it cannot be created.
    pub async fn create(&self, create: Create) {
        self.create_for(&self.caller, create).await;
    }

    /// The same for a caller that was identified later.
    pub async fn create_for(&self, caller: &Caller, create: Create) {
        self.outbox.room_for_answer().await;
        self.watches.up_to_date().await;
        self.watches.create(caller, self.key, create);
        self.watches.tell();
    }

    /// Answers that a watch cannot be created.
    pub async fn refuse(&self, reason: &'static str) {
        self.outbox.room_for_answer().await;
        self.watches.up_to_date().await;
        self.watches.hub().refuse(self.key, reason);
    }

    /// Ends a watch.
    pub async fn cancel(&self, id: WatchId) {
        self.outbox.room_for_answer().await;
        self.watches.up_to_date().await;
        self.watches.hub().cancel(self.key, id);
    }

    /// Bytes of memory that the stream's watches take.
    pub fn bytes(&self) -> usize {
        self.watches.hub().bytes(self.key)
    }

    /// Asks for the stream's progress.
    pub async fn progress(&self) {
        self.watches.up_to_date().await;
        self.watches.hub().progress(self.key);
    }

    /// Reports progress on quiet watches that asked for notifications. The caller does this once per interval.
    pub fn tick(&self) {
        self.watches.hub().tick(self.key);
    }

    /// A number between 0 and 1 that differs between streams, so that they do not all act at the same time.
    pub fn jitter(&self) -> f64 {
        let mixed = self.key.number().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        mixed as f64 / f64::from(u32::MAX)
    }

    /// Ends the stream after the messages that still wait.
    pub fn end(&self, reason: Unavailable) {
        self.outbox.end(reason);
    }
}

impl Stream for WatchMessages {
    type Item = Result<Message, Unavailable>;

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Message, Unavailable>>> {
        let Self { stream: WatchStream { watches, outbox, key, caller }, chunks, .. } =
            self.get_mut();
        loop {
            if let Some(large) = chunks {
                match ready!(large.poll_next_unpin(context)) {
                    None => *chunks = None,
                    chunk => return Poll::Ready(chunk),
                }
            }
            let (queued, made_room) = match ready!(outbox.poll_next(context)) {
                Taken::Next(queued, made_room) => (queued, made_room),
                Taken::Ended(reason) => return Poll::Ready(Some(Err(reason))),
            };
            if made_room {
                watches.hub().drained(*key);
                watches.behind.notify_one();
            }
            match queued {
                Queued::Message(message) => return Poll::Ready(Some(Ok(message))),
                Queued::Large(large) => {
                    *chunks = Some(large.chunks(Arc::clone(watches), caller.client.clone()));
                }
            }
        }
    }
}

impl Drop for WatchMessages {
    fn drop(&mut self) {
        self.stream.watches.hub().close(self.stream.key);
    }
}
