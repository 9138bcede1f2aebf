//! The sending side: a reader thread reads a pinned View piece by piece, at a limited rate.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _};
use kvd_core::ids::{Index, MemberId, Revision};
use kvd_core::snapshot::Capture;
use kvd_core::view::{Access, ReadError};
use kvd_proto::peer as wire_peer;
use openraft::alias::SnapshotOf;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::super::types::{RaftVote, TypeConfig};
use super::super::wire;
use super::{SnapshotData, SnapshotError};
use crate::damage::Damage;
use crate::fence::Fence;
use crate::limits::{SNAPSHOT_PIECE_BYTES, taking_time};
use crate::peer::pool::{Client, Peers};
use crate::presence::Presence;
use crate::threads::ReaderPool;

/// How many pieces, of about a megabyte each, may wait between reading and sending.
const PIECES_QUEUED: usize = 4;

/// Sends this member's state.
#[derive(Clone)]
pub(crate) struct Sender {
    readers: ReaderPool,
    /// Rate limit of one transfer, in bytes per second.
    bytes_per_second: u64,
    sent_bytes: Arc<AtomicU64>,
    /// Once raised, nothing more is sent, because this member's state is known to be wrong.
    fence: Fence,
    damage: Damage,
    /// Transfers in progress to members that will continue from the state they receive.
    on_their_way: Arc<Mutex<Vec<Transfer>>>,
}

/// A state that is being sent to a member.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    /// The receiver.
    pub(crate) target: MemberId,
    /// The last entry that the state covers: the receiver continues from there.
    pub(crate) index: Index,
    /// Bytes sent so far.
    pub(crate) sent_bytes: Arc<AtomicU64>,
}

/// Lists a transfer until it has arrived or failed.
struct OnItsWay {
    all: Arc<Mutex<Vec<Transfer>>>,
    transfer: Transfer,
}

impl Drop for OnItsWay {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        all.retain(|other| !Arc::ptr_eq(&other.sent_bytes, &self.transfer.sent_bytes));
    }
}

impl Sender {
    pub(crate) fn new(
        readers: ReaderPool,
        bytes_per_second: u64,
        fence: Fence,
        damage: Damage,
    ) -> Self {
        let (sent_bytes, on_their_way) = (Arc::default(), Arc::default());
        Self { readers, bytes_per_second, sent_bytes, fence, damage, on_their_way }
    }

    /// The last entry covered by the oldest state in transfer. The log after it must be kept, because the receiver
    /// needs it next.
    pub(crate) fn oldest_on_its_way(&self) -> Option<Index> {
        self.on_their_way().into_iter().map(|transfer| transfer.index).min()
    }

    /// The transfers in progress.
    pub(crate) fn on_their_way(&self) -> Vec<Transfer> {
        self.on_their_way.lock().clone()
    }

    fn on_its_way(&self, target: MemberId, index: Index) -> OnItsWay {
        let (all, sent_bytes) = (Arc::clone(&self.on_their_way), Arc::default());
        let transfer = Transfer { target, index, sent_bytes };
        all.lock().push(transfer.clone());
        OnItsWay { all, transfer }
    }

    /// Bytes of snapshots sent since start.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Sends a snapshot, only as an increment if the receiver has a usable base. Returns the receiver's vote.
    pub(in crate::raft) async fn send(
        &self,
        peers: &Peers,
        target: MemberId,
        mut client: Client,
        vote: &RaftVote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
    ) -> Result<RaftVote, SnapshotError> {
        let SnapshotData::Live(mut capture) = snapshot.snapshot else {
            return Err(SnapshotError::NotOwn);
        };
        if self.fence.is_raised() {
            return Err(SnapshotError::Fenced);
        }
        let base = peers.request(target, wire_peer::SnapshotBaseRequest {});
        // A receiver may copy or verify a whole state between two pieces.
        let (limit, progress) =
            (taking_time(capture.view().stored_bytes()), Arc::new(Notify::new()));
        let (presence, taken) = (peers.presence(), Arc::clone(&progress));
        let base = while_progress(presence, limit, &progress, client.snapshot_base(base)).await??;
        capture.send_after(Revision(base.into_inner().revision));
        let meta = capture.meta().clone();
        let until_it_arrived = self.on_its_way(target, meta.applied.index);
        tracing::info!(%target, index = %meta.applied.index, revision = %meta.revision,
            base = ?capture.base(), "sending snapshot");
        let sent_bytes = Arc::clone(&until_it_arrived.transfer.sent_bytes);
        let pieces = self.pieces(*capture, Some(wire::to_ballot(vote)), sent_bytes);
        let sent = peers.meters().with(target).sent;
        let pieces = ReceiverStream::new(pieces).inspect(move |piece| {
            sent.inc_by(piece.data.len() as u64);
            taken.notify_one();
        });
        let request = peers.request(target, pieces);
        let reply =
            while_progress(presence, limit, &progress, client.install_snapshot(request)).await??;
        tracing::info!(%target, index = %meta.applied.index, "snapshot installed by the receiver");
        Ok(wire::from_ballot(reply.into_inner().vote)?)
    }

    /// The state as a stream, for a peer that asks for it.
    pub(crate) fn stream(
        &self,
        capture: Capture,
    ) -> Pin<Box<dyn Stream<Item = Result<wire_peer::SnapshotChunk, Status>> + Send>> {
        let pieces = ReceiverStream::new(self.pieces(capture, None, Arc::default()));
        Box::pin(pieces.map(Ok))
    }

    /// Reads the state piece by piece on a reader thread, at a limited rate, and counts the bytes sent.
    fn pieces(
        &self,
        mut capture: Capture,
        mut vote: Option<wire_peer::Ballot>,
        sent_bytes: Arc<AtomicU64>,
    ) -> mpsc::Receiver<wire_peer::SnapshotChunk> {
        let (chunks, receiver) = mpsc::channel(PIECES_QUEUED);
        let sender = self.clone();
        tokio::spawn(async move {
            let mut has_waited = false;
            // The receiver refuses a stream that ends without its end piece.
            while !sender.fence.is_raised() {
                let begin = Instant::now();
                let read = move || {
                    let chunk = next_chunk(&mut capture);
                    (capture, chunk)
                };
                let Some((back, chunk)) = sender.readers.run(read).await else { return };
                capture = back;
                let data = match chunk {
                    Ok(Some(data)) => data,
                    Ok(None) => return,
                    // Only once, because the receiver may have the copy, in a state that it takes back after a failure.
                    Err(ReadError::Damaged(_)) if !std::mem::replace(&mut has_waited, true) => {
                        sender.damage.next_round().await;
                        continue;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "a snapshot could not be read");
                        return;
                    }
                };
                has_waited = false;
                let bytes = data.len() as u64;
                for counter in [&sender.sent_bytes, &sent_bytes] {
                    counter.fetch_add(bytes, Ordering::Relaxed);
                }
                let chunk = wire_peer::SnapshotChunk { vote: vote.take(), data };
                if chunks.send(chunk).await.is_err() {
                    return;
                }
                let pace = Duration::from_micros(bytes * 1_000_000 / sender.bytes_per_second);
                tokio::time::sleep_until(begin + pace).await;
            }
        });
        receiver
    }
}

/// Waits for a transfer, however long it takes, unless it makes no progress for this long. A receiver that does not read
/// would pin the View, and compaction could not free what the View holds.
async fn while_progress<F: Future>(
    presence: &Presence,
    limit: Duration,
    progress: &Notify,
    transfer: F,
) -> Result<F::Output, SnapshotError> {
    let stalled = async { while presence.timeout(limit, progress.notified()).await.is_some() {} };
    tokio::select! {
        output = transfer => Ok(output),
        () = stalled => Err(SnapshotError::Timeout(limit)),
    }
}

/// Reads pieces up to about a megabyte; `None` after the last.
pub(super) fn next_chunk(capture: &mut Capture) -> Result<Option<Bytes>, ReadError> {
    let mut chunk = BytesMut::new();
    while chunk.len() < SNAPSHOT_PIECE_BYTES {
        match capture.next_piece(Access::Disk) {
            Ok(Some(piece)) => piece.encode_to(&mut chunk),
            Ok(None) => break,
            // The next call meets the block again.
            Err(ReadError::Damaged(_)) if !chunk.is_empty() => break,
            Err(error) => return Err(error),
        }
    }
    Ok((!chunk.is_empty()).then(|| chunk.freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_transfer_ends_only_without_progress() {
        let (presence, progress, limit) = (Presence::new(), Notify::new(), taking_time(0));
        let pieces = async |pause| {
            for _ in 0..100 {
                tokio::time::sleep(pause).await;
                progress.notify_one();
            }
        };
        assert!(while_progress(&presence, limit, &progress, pieces(limit / 2)).await.is_ok());
        assert!(while_progress(&presence, limit, &progress, pieces(limit * 2)).await.is_err());
    }
}
