//! Snapshots sent between members: a stream of the core's pieces, read from a pinned View. The receiver builds a new
//! store outside Raft and then only swaps it in, so that it keeps voting and answering heartbeats meanwhile.
//!
//! **Incremental**: the receiver states its revision. Committed history up to there is the same on both members, so the
//! sender sends only what follows. The receiver adds its own part, and both hashes of the result must equal the
//! sender's; otherwise the receiver asks for the whole state.
//!
//! Members keep no snapshot files: a checkpoint is openraft's snapshot.
//!
//! ```text
//!   1 snapshot/sender   table rows, then blocks, compressed ones as they are; at most 100 MiB per second
//!   2 storage/receive   builds and verifies state-<n+1>
//!   3 raft/snapshot     installs it in milliseconds: switches CURRENT, swaps the state in memory
//! ```
//!
//! If the sender has compacted the history after the receiver's revision, it sends the whole state. The receiver of an
//! increment still builds a whole new store, so there is one mechanism and one rule for crashes, and the network
//! carries no more.

mod increment;
mod sender;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use kvd_core::checkpoint::{Meta, StoreError, Table};
use kvd_core::codec::DecodeError;
use kvd_core::compression::Dictionaries;
use kvd_core::ids::{LogId, Revision};
use kvd_core::outcome::Fatal;
use kvd_core::snapshot::{Blocks, Capture, Decoder, Piece};
use kvd_core::state::{Options, State};
use kvd_core::view::{Access, ReadError, View};
use kvd_storage::log::RaftLog;
use tokio::sync::oneshot;
use tonic::Status;

use self::increment::{Offer, OwnHistory};
pub(crate) use self::sender::Sender;
use self::sender::next_chunk;
use super::checkpoints::Checkpoints;
use super::payload::Malformed;
use crate::apply::Applier;
use crate::stores::turns::{Turn, Turns};
use crate::stores::{FinishedStore, NewStore, Stores};
use crate::threads::ReaderPool;
use crate::threads::checkpoint_lane::CheckpointLane;

/// Why a state was not sent or not received. The receiver keeps its own state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("the member is stopping")]
    Stopping,
    #[error(transparent)]
    Call(#[from] Status),
    #[error("the receiver took nothing for {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Reply(#[from] Malformed),
    #[error("the state differs from the majority's and is not sent")]
    Fenced,
    #[error("a received snapshot is not sent on")]
    NotOwn,
    /// This member's own state cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The new store cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Piece(#[from] DecodeError),
    #[error("the stream had no header")]
    NoHeader,
    #[error("a second header")]
    SecondHeader,
    #[error("the stream ended early")]
    NoEnd,
    #[error("an increment without a state to add to")]
    NoBase,
    #[error("an increment to revision {base}, offered was {offered:?}")]
    OtherBase { base: Revision, offered: Option<Revision> },
    #[error("the histories of sender and receiver differ before the increment")]
    OtherHistory,
    /// The received state cannot be opened, or its hash is not the sender's.
    #[error(transparent)]
    State(#[from] Fatal),
}

/// A snapshot in the form in which openraft passes it on.
pub(crate) enum SnapshotData {
    /// This member's own state.
    Live(Box<Capture>),
    /// Another member's state, received, verified and durable.
    Received(Box<Received>),
}

/// A received state, ready to be swapped in.
pub(crate) struct Received {
    state: State,
    pub(super) meta: Meta,
    store: Box<dyn FinishedStore>,
    /// Held until the store is live, because the next transfer deletes every store that is not.
    _alone: Turn,
}

impl Received {
    /// Makes the store the live one and returns its state, for a member that has no state to replace.
    pub(crate) fn into_live_state(self) -> Result<State, StoreError> {
        self.store.make_live()?;
        Ok(self.state)
    }
}

/// Receives states and swaps them in.
#[derive(Clone)]
pub(crate) struct Installer {
    stores: Arc<dyn Stores>,
    log: RaftLog,
    readers: ReaderPool,
    state_options: Options,
    turns: Turns,
    /// Where checkpoints go, once the member runs.
    lane: Option<CheckpointLane>,
    /// The last increment did not fit, so the next transfer sends the whole state.
    wants_all: Arc<AtomicBool>,
    offer: Offer,
}

impl Installer {
    pub(crate) fn new(
        stores: Arc<dyn Stores>,
        log: RaftLog,
        readers: ReaderPool,
        state_options: Options,
    ) -> Self {
        let (wants_all, offer) = (Arc::default(), Offer::default());
        let (turns, lane) = (Turns::default(), None);
        Self { stores, log, readers, state_options, turns, lane, wants_all, offer }
    }

    /// The turns by which only one task at a time builds a store.
    pub(crate) fn turns(&self) -> Turns {
        self.turns.clone()
    }

    /// An installer that directs later checkpoints to the store it installs.
    pub(crate) fn with_lane(self, lane: CheckpointLane) -> Self {
        Self { lane: Some(lane), ..self }
    }

    /// The revision to which an increment could be added; zero if there is none.
    pub(crate) fn base(&self, own: &View) -> Revision {
        if self.wants_all.load(Ordering::Relaxed) { Revision(0) } else { self.offer.make(own) }
    }

    /// Builds a state from the pieces of a stream; `own` is this member's state, to which an increment is added.
    pub(crate) async fn receive(
        &self,
        mut chunks: impl Stream<Item = Result<Bytes, Status>> + Unpin,
        own: Option<View>,
    ) -> Result<Received, SnapshotError> {
        let alone = self.turns.take().await;
        let (stores, offer) = (Arc::clone(&self.stores), self.offer.clone());
        let create = move || Building::new(&*stores, own, offer, alone);
        let mut building = self.readers.run(create).await.ok_or(SnapshotError::Stopping)??;
        while let Some(chunk) = futures_util::StreamExt::next(&mut chunks).await {
            let take = move || {
                let taken = chunk.map_err(Into::into).and_then(|chunk| building.take(chunk));
                let Err(error) = taken else { return Ok(building) };
                // A part of a state must not keep the disk full until the next attempt.
                building.new.give_up();
                Err(error)
            };
            let taken = self.readers.run(take).await.ok_or(SnapshotError::Stopping)?;
            building = taken.inspect_err(|error| {
                self.wants_all
                    .fetch_or(!matches!(error, SnapshotError::Call(_)), Ordering::Relaxed);
            })?;
        }
        let options = self.state_options;
        let finish = move || building.finish(options);
        let received = self.readers.run(finish).await.ok_or(SnapshotError::Stopping)?;
        self.wants_all.store(received.is_err(), Ordering::Relaxed);
        received
    }

    /// Swaps a state in. Everything queued in the log becomes durable first: if the state were ahead of this member's
    /// own log, the member could not start again.
    pub(super) async fn install(
        &self,
        applier: &Applier,
        checkpoints: &Checkpoints,
        snapshot: SnapshotData,
    ) -> Result<LogId, io::Error> {
        let received = match snapshot {
            SnapshotData::Received(received) => *received,
            SnapshotData::Live(capture) => self.copy(*capture).await.map_err(io::Error::other)?,
        };
        let Received { state, meta, store, _alone } = received;
        // openraft ignores a snapshot that ends at a committed entry. An older state would undo acknowledged writes.
        let applied = applier.published().applied();
        assert!(meta.applied.index > applied, "a snapshot at {} replaces {applied}", meta.applied);
        self.log_is_durable().await?;
        let switched = self.readers.run(move || store.make_live()).await;
        switched
            .ok_or_else(|| io::Error::other(SnapshotError::Stopping))?
            .map_err(io::Error::other)?;
        // From here on the old state's checkpoints are void; the new state's go to the new store, from the first one
        // on.
        let lane = self.lane.as_ref().ok_or_else(|| io::Error::other("no way for checkpoints"))?;
        let generation = lane.replace(self.stores.live());
        checkpoints.installed(generation, &meta);
        applier.install(generation, state).await.map_err(io::Error::other)?;
        tracing::info!(index = %meta.applied.index, revision = %meta.revision, "snapshot installed");
        Ok(meta.applied)
    }

    /// Receives a state from this member itself: openraft's own suite installs the snapshots that it was given.
    async fn copy(&self, mut capture: Capture) -> Result<Received, SnapshotError> {
        let mut chunks = Vec::new();
        while let Some(chunk) = next_chunk(&mut capture)? {
            chunks.push(Ok(chunk));
        }
        self.receive(futures_util::stream::iter(chunks), None).await
    }

    async fn log_is_durable(&self) -> Result<(), io::Error> {
        let (done, durable) = oneshot::channel();
        self.log.append(
            Vec::new(),
            Box::new(move |result| {
                let _nobody_waits = done.send(result);
            }),
        );
        durable.await.map_err(|_closed| io::Error::other(SnapshotError::Stopping))?
    }
}

/// A store that is being filled from a stream.
struct Building {
    decoder: Decoder,
    new: Box<dyn NewStore>,
    own: Option<View>,
    offer: Offer,
    /// This member's history, extended by the increment.
    history: Option<OwnHistory>,
    /// This member's state and the base of the increment, until its blocks are copied.
    uncopied: Option<(View, Revision)>,
    /// The dictionaries among the rows so far.
    dictionaries: Arc<Dictionaries>,
    meta: Option<Meta>,
    blocks: u64,
    rows: u64,
    ended: bool,
    /// Declared last, so that it is dropped last: the turn must outlast the store.
    alone: Turn,
}

impl Building {
    fn new(
        stores: &dyn Stores,
        own: Option<View>,
        offer: Offer,
        alone: Turn,
    ) -> Result<Self, SnapshotError> {
        Ok(Self {
            decoder: Decoder::default(),
            new: stores.create()?,
            own,
            offer,
            history: None,
            uncopied: None,
            dictionaries: Arc::default(),
            meta: None,
            blocks: 0,
            rows: 0,
            ended: false,
            alone,
        })
    }

    fn take(&mut self, chunk: Bytes) -> Result<(), SnapshotError> {
        self.decoder.push(chunk);
        while let Some(piece) = self.decoder.next_piece()? {
            self.put(piece)?;
        }
        Ok(())
    }

    fn put(&mut self, piece: Piece) -> Result<(), SnapshotError> {
        // The rows come first, and say which of this member's compressed blocks the new state can read.
        if !matches!(piece, Piece::Row { .. }) {
            self.copy_own_blocks()?;
        }
        match piece {
            Piece::Header { meta, base } => {
                if self.meta.replace(*meta).is_some() {
                    return Err(SnapshotError::SecondHeader);
                }
                if let Some(base) = base {
                    let own = self.own.take().ok_or(SnapshotError::NoBase)?;
                    self.history = Some(self.offer.history_upto(base)?);
                    self.uncopied = Some((own, base));
                }
            }
            Piece::Row { table, id, row } => {
                self.rows += 1;
                if table == Table::Dictionary {
                    Arc::make_mut(&mut self.dictionaries).recover(&id, &row)?;
                }
                self.new.put_row(table, id, row)?;
            }
            Piece::Block { id, block } => {
                self.blocks += 1;
                if let Some(history) = &mut self.history {
                    history.add(&block, &self.dictionaries)?;
                }
                self.new.put_block(id, block)?;
            }
            Piece::End => self.ended = true,
        }
        Ok(())
    }

    /// Copies this member's own blocks up to the base, once: the part of the state that an increment leaves out.
    fn copy_own_blocks(&mut self) -> Result<(), SnapshotError> {
        let Some((own, base)) = self.uncopied.take() else { return Ok(()) };
        let mut blocks = Blocks::upto(&own, base, Arc::clone(&self.dictionaries));
        while let Some((id, block)) = blocks.next_block(Access::Disk)? {
            self.new.put_block(id, block)?;
            self.blocks += 1;
        }
        Ok(())
    }

    /// Makes the store durable, opens the state from it and verifies its hash.
    fn finish(mut self, options: Options) -> Result<Received, SnapshotError> {
        if !self.ended {
            return Err(SnapshotError::NoEnd);
        }
        let meta = self.meta.take().ok_or(SnapshotError::NoHeader)?;
        if let Some(history) = &self.history {
            history.ensure_is(&meta)?;
        }
        let meta = Meta { blocks: self.blocks, rows: self.rows, ..meta };
        let store = self.new.finish(&meta)?;
        let state = State::open(store.store(), options)?;
        assert_eq!(state.applied(), meta.applied, "the new store holds the received state");
        Ok(Received { state, meta, store, _alone: self.alone })
    }
}

#[cfg(test)]
mod increment_tests;
#[cfg(test)]
mod tests;
