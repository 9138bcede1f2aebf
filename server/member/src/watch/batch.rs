//! Encoded events, which all their watchers share, and which count against the budget until the last one has them.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kvd_net::Client;

use crate::budget::{Budget, Share};
use crate::fair::Flow;

/// Events in the wire format of `WatchResponse.events`, encoded once for all watchers of them.
#[derive(Debug)]
pub struct Batch {
    /// The events, in order.
    pub events: Arc<[Bytes]>,
    /// Their total size.
    pub bytes: usize,
    share: OnceLock<Share>,
    /// The batch of which this is one stream's handle.
    _shared: Option<Arc<Self>>,
}

impl Batch {
    /// A batch of encoded events.
    pub fn new(events: Vec<Bytes>) -> Arc<Self> {
        let bytes = events.iter().map(Bytes::len).sum();
        Arc::new(Self { events: events.into(), bytes, share: OnceLock::new(), _shared: None })
    }

    /// Whether the batch has its share, or gets it without waiting.
    pub(super) fn is_covered(&self, budget: &Budget) -> bool {
        self.share.get().is_some()
            || budget.try_take(self.bytes as u64).is_some_and(|share| self.share.set(share).is_ok())
    }

    /// Waits for the batch's share, however long that takes: a watch is never refused its events.
    pub(super) async fn cover(&self, budget: &Budget) {
        while self.share.get().is_none() {
            if let Ok(share) = budget.take(Flow::OWN, self.bytes as u64).await {
                self.share.get_or_init(|| share);
            }
        }
    }

    /// The same batch for one stream. As long as the result lives, the batch's share waits for this client.
    pub(super) fn sent_to(self: Arc<Self>, client: Option<&Client>) -> Arc<Self> {
        let Some(mut share) = self.share.get().and_then(Share::another_holder) else { return self };
        share.wait_for(client);
        let (events, bytes) = (Arc::clone(&self.events), self.bytes);
        Arc::new(Self { events, bytes, share: share.into(), _shared: Some(self) })
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        self.events == other.events
    }
}

impl Eq for Batch {}
