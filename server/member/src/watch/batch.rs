//! Encoded events, which all their watchers share, and which count against the budget until the last one has them.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kvd_net::Client;

use crate::budget::{Budget, Share};
use crate::fair::Flow;

/// Bytes from which a batch is sent without a copy for each stream.
const SHARED_BYTES_MIN: usize = 8 << 10;

/// Events in the wire format of `WatchResponse.events`, encoded once for all watchers of them.
#[derive(Debug)]
pub struct Batch {
    /// The events, in order.
    pub events: Arc<[Bytes]>,
    /// The same bytes in one piece, if they are worth sharing between streams.
    pub joined: Option<Bytes>,
    /// Their total size.
    pub bytes: usize,
    share: OnceLock<Share>,
    /// The batch of which this is one stream's handle.
    _shared: Option<Arc<Self>>,
}

impl Batch {
    /// A batch of encoded events.
    pub fn new(mut events: Vec<Bytes>) -> Arc<Self> {
        let bytes = events.iter().map(Bytes::len).sum();
        let joined = (bytes >= SHARED_BYTES_MIN).then(|| match &events[..] {
            [only] => only.clone(),
            several => several.concat().into(),
        });
        if let Some(mut rest) = joined.clone() {
            events.iter_mut().for_each(|event| *event = rest.split_to(event.len()));
        }
        Arc::new(Self {
            events: events.into(),
            joined,
            bytes,
            share: OnceLock::new(),
            _shared: None,
        })
    }

    /// A small batch with so many bytes, which its only stream copies at once.
    pub(super) fn of_one_stream(events: Vec<Bytes>, bytes: usize) -> Arc<Self> {
        let (events, share) = (events.into(), OnceLock::new());
        Arc::new(Self { events, joined: None, bytes, share, _shared: None })
    }

    /// Keeps a share that was taken before the batch was read, if it is large enough.
    pub(super) fn take_over(&self, mut share: Share) {
        if share.bytes() >= self.bytes as u64 {
            share.shrink(self.bytes as u64);
            self.share.get_or_init(|| share);
        }
    }

    /// Whether the batch has its share, or gets it without waiting.
    pub(super) fn is_covered(&self, budget: &Budget) -> bool {
        self.share.get().is_some()
            || budget.try_take(self.bytes as u64).is_some_and(|share| self.share.set(share).is_ok())
    }

    /// Waits for the batch's share, however long that takes: a watch is never refused its events.
    pub(super) async fn cover(&self, budget: &Budget) {
        if self.share.get().is_none() {
            let share = budget.take_whenever(Flow::OWN, self.bytes as u64).await;
            self.share.get_or_init(|| share);
        }
    }

    /// The same batch for one stream. As long as the result lives, the batch's share waits for this client.
    pub(super) fn sent_to(self: Arc<Self>, client: Option<&Client>) -> Arc<Self> {
        let Some(mut share) = self.share.get().and_then(Share::another_holder) else { return self };
        share.wait_for(client);
        let (events, joined, bytes) = (Arc::clone(&self.events), self.joined.clone(), self.bytes);
        Arc::new(Self { events, joined, bytes, share: share.into(), _shared: Some(self) })
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        self.events == other.events
    }
}

impl Eq for Batch {}
