//! The past of a key, as events. Only a watch reports every change: reads would miss what happened before a deletion.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use kvd_client::proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvd_client::proto::mvccpb::Event;
use kvd_client::{Client, Update, Watch};
use tokio::time::{Instant, timeout};

use crate::failure::Failure;

/// Pause before the server is asked again whether the watch has caught up. It does not answer before.
const ASK: Duration = Duration::from_millis(100);

/// The changes of a key up to the revision at which reading began.
pub(super) struct Past {
    watch: Watch,
    /// Events that have arrived.
    events: VecDeque<Event>,
    /// The last revision to report.
    until: i64,
    /// Everything up to this revision has arrived.
    reached: i64,
    /// How long the server may be silent.
    patience: Duration,
}

impl Past {
    pub(super) async fn of(
        client: &Client,
        key: Bytes,
        patience: Duration,
    ) -> Result<Self, Failure> {
        let at = |revision| {
            client.range(RangeRequest { key: key.clone(), revision, ..Default::default() })
        };
        let watch = async |start_revision| {
            let key = key.clone();
            client.watch(WatchCreateRequest { key, start_revision, ..Default::default() }).await
        };
        let now = at(0).await?;
        // If the key exists, nothing after its last change needs to be awaited.
        let present = now.header.unwrap_or_default().revision;
        let until = now.kvs.first().map_or(present, |kv| kv.mod_revision);
        let (events, reached) = Default::default();
        let mut past = Self { watch: watch(1).await?, events, until, reached, patience };
        // The cheapest way to learn how far history is compacted: the server refuses a watch that begins before that.
        if let Some(compacted) = past.receive().await? {
            past.watch = watch(compacted).await?;
            // A compaction keeps the last change before it.
            let kept = at(compacted).await?.kvs.pop().filter(|kv| kv.mod_revision < compacted);
            past.reached = kept.as_ref().map_or(0, |kv| kv.mod_revision);
            past.events.extend(kept.map(|kv| Event { kv: Some(kv), ..Event::default() }));
        }
        Ok(past)
    }

    /// The next change; `None` after the last.
    pub(super) async fn next(&mut self) -> Result<Option<Event>, Failure> {
        while self.events.is_empty() && self.reached < self.until {
            if self.receive().await?.is_some() {
                let text = "the history was compacted while it was read: repeat the command";
                return Err(Failure::error(text));
            }
        }
        let is_past =
            |event: &Event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= self.until);
        Ok(self.events.pop_front().filter(is_past))
    }

    /// Waits for the watch's next update. Returns the oldest revision of the history if the watch began before it.
    async fn receive(&mut self) -> Result<Option<i64>, Failure> {
        let deadline = Instant::now() + self.patience;
        loop {
            match timeout(ASK, self.watch.next()).await {
                Ok(Some(Ok(Update::Events { revision, events }))) => {
                    self.events.extend(events);
                    self.reached = revision;
                    return Ok(None);
                }
                Ok(Some(Ok(Update::Progress { revision }))) => {
                    self.reached = revision;
                    return Ok(None);
                }
                Ok(Some(Ok(Update::Resync { compacted }))) => return Ok(Some(compacted)),
                Ok(Some(Err(end))) => return Err(end.into()),
                Ok(None) => return Err(Failure::error("the watch has ended")),
                Err(_) if Instant::now() < deadline => self.watch.request_progress(),
                Err(_) => return Err(Failure::error("context deadline exceeded")),
            }
        }
    }
}
