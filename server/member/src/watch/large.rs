//! A revision with more events than memory should hold, such as a large delete. They are read from history while the
//! client takes them, in chunks.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use kvd_core::event::Event;
use kvd_core::ids::{ChangeId, Revision};
use kvd_core::limits::{ANSWER_BYTES_MAX, ANSWER_PIECE_BYTES};
use kvd_core::outcome::Lost;
use kvd_core::view::{Access, ReadError, View};
use kvd_core::watch::{encode_event, event_len};
use kvd_net::Client;
use parking_lot::Mutex;

use super::Watches;
use super::batch::Batch;
use super::outbox::{Framing, Message};
use super::request::{Interest, WatchId};
use crate::error::Unavailable;
use crate::fair::Flow;
use crate::limits::TAKING_GRACE;

/// The events of one revision for all watchers with the same interest.
#[derive(Debug)]
pub(crate) struct LargeRevision {
    pub(super) revision: Revision,
    interest: Interest,
    /// The length of the encoded events.
    pub(super) bytes: u64,
    /// Keeps the events from being compacted, for a while.
    view: Mutex<Option<View>>,
}

/// Such a revision in the queue of a stream.
#[derive(Debug)]
pub(crate) struct LargeEvents {
    pub(super) id: WatchId,
    /// For the header of the response.
    pub(super) current: Revision,
    pub(super) events: Arc<LargeRevision>,
    pub(super) may_fragment: bool,
}

impl LargeRevision {
    /// Measures the events without reading their previous values. Fails with [`ReadError::Lost`] if one of them is lost.
    pub(super) fn measure(
        view: &View,
        revision: Revision,
        interest: &Interest,
    ) -> Result<Self, ReadError> {
        let mut bytes = 0;
        visit(view, ChangeId { main: revision, sub: 0 }, interest, &mut |event| {
            bytes += event_len(&event, view.previous_bytes(&event).filter(|_| interest.prev_kv));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(Self {
            revision,
            interest: interest.clone(),
            bytes,
            view: Mutex::new(Some(view.clone())),
        })
    }

    /// Lets compaction go on after a while, however slow the clients are.
    pub(super) fn release_later(self: &Arc<Self>) {
        let events = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(TAKING_GRACE).await;
            if let Some(events) = events.upgrade() {
                *events.view.lock() = None;
            }
        });
    }

    /// The View of the measurement, or a later one in which the events are the same.
    fn view(&self, newest: View) -> Option<View> {
        let kept = self.view.lock().clone();
        kept.or_else(|| (newest.compacted() < Some(self.revision)).then_some(newest))
    }

    /// The next events from a change on, at least one, and the change after them.
    fn read(
        &self,
        view: &View,
        mut from: ChangeId,
        left: u64,
    ) -> Result<(Vec<Bytes>, ChangeId), ReadError> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        visit(view, from, &self.interest, &mut |event| {
            let prev = self.interest.prev_kv.then(|| view.previous(&event, Access::Once));
            let encoded = encode_event(&event, prev.transpose()?.flatten().as_ref());
            bytes += encoded.len();
            if bytes > ANSWER_PIECE_BYTES && !events.is_empty() {
                return Ok(ControlFlow::Break(()));
            }
            events.push(encoded);
            from.sub = event.change.sub.saturating_add(1);
            Ok(if bytes as u64 >= left {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;
        Ok((events, from))
    }
}

/// Visits the wanted events of one revision, from a change on.
fn visit(
    view: &View,
    from: ChangeId,
    interest: &Interest,
    visit: &mut dyn FnMut(Event) -> Result<ControlFlow<()>, ReadError>,
) -> Result<(), ReadError> {
    let is_wanted = |lost: &Lost| !interest.no_put && interest.range.contains(&lost.key);
    let visited = view.scan_with_losses(from, from.main, Access::Once, &mut |event| match event {
        Ok(event) if interest.wants(event.kind) && interest.range.contains(&event.kv.key) => {
            visit(event)
        }
        Err(lost) if is_wanted(&lost) => Err(ReadError::Lost(lost)),
        _ => Ok(ControlFlow::Continue(())),
    });
    visited?.map_err(|_compacted| ReadError::Miss)
}

impl LargeEvents {
    /// The messages for the client. An error must end its stream, because later events may already be queued. The client
    /// then asks for this revision again, and learns the cause.
    pub(super) fn chunks(
        self,
        watches: Arc<Watches>,
        client: Option<Arc<Client>>,
    ) -> BoxStream<'static, Result<Message, Unavailable>> {
        let Self { id, current: revision, events, may_fragment } = self;
        let (whole, first) = (events.bytes, ChangeId { main: events.revision, sub: 0 });
        let chunks = stream::try_unfold((first, whole), move |(from, left)| {
            let (watches, events, client) =
                (Arc::clone(&watches), Arc::clone(&events), client.clone());
            async move {
                if left == 0 {
                    return Ok(None);
                }
                let flow = Flow::of(None, client.as_deref());
                let (batch, next) = watches.read_chunk(flow, events, from, left).await?;
                // A previous value was declared lost since the measurement.
                let after = left.checked_sub(batch.bytes as u64).filter(|after| *after < left);
                let after = after.ok_or(Unavailable::Damaged)?;
                // No message can have more.
                let framing = if may_fragment || whole > ANSWER_BYTES_MAX {
                    Framing::Fragment { is_last: after == 0 }
                } else if left == whole {
                    Framing::Begins { later_bytes: after }
                } else {
                    Framing::Continues
                };
                let batch = batch.sent_to(client.as_deref());
                Ok(Some((Message::Events { id, revision, batch, framing }, (next, after))))
            }
        });
        chunks.boxed()
    }
}

impl Watches {
    async fn read_chunk(
        &self,
        flow: Flow,
        events: Arc<LargeRevision>,
        from: ChangeId,
        left: u64,
    ) -> Result<(Arc<Batch>, ChangeId), Unavailable> {
        // Before the read, so that thousands of streams do not hold a chunk each while they wait.
        let share = self.budget.take_whenever(flow, ANSWER_PIECE_BYTES as u64).await;
        let mut waits_since = None;
        loop {
            let view = events.view(self.published.view()).ok_or(Unavailable::Timeout)?;
            let events = Arc::clone(&events);
            let read = self.readers.run_for(flow, move || events.read(&view, from, left));
            match read.await.ok_or(Unavailable::Stopped)? {
                Ok((events, next)) => {
                    self.meters.events.inc_by(events.len() as u64);
                    let batch = Batch::new(events);
                    batch.take_over(share);
                    batch.cover(&self.budget).await;
                    return Ok((batch, next));
                }
                Err(ReadError::Damaged(_)) => self.damage.wait(&mut waits_since).await?,
                // The next scan of this revision meets the same error, and reports it.
                Err(_) => return Err(Unavailable::Damaged),
            }
        }
    }
}
