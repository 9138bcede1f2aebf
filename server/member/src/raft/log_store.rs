//! openraft's log storage on kvd's log: entries and votes in one ordered stream, acknowledged when they are durable.
//!
//! openraft calls from its only core task and awaits inline, so nothing here touches the device. The one exception,
//! reads of entries that are no longer in memory, goes to the reader pool.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use futures_util::Stream;
use kvd_core::command::Entry;
use kvd_core::ids::{Index, LogId};
use kvd_core::mutants::{Mutant, active};
use kvd_storage::log::{LogEntry, RaftLog};
use kvd_telemetry::traces::Traces;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::oneshot;

use super::order::Order;
use super::payload;
use super::tickets::Tickets;
use super::types::{self, RaftEntry, RaftLogId, RaftVote, TypeConfig, log_id, raft_log_id};
use crate::fatal::{FatalSignal, Restart};
use crate::limits::APPEND_BYTES_MAX;
use crate::threads::ReaderPool;

/// The log, as openraft uses it; clones are handles to the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: RaftLog,
    readers: ReaderPool,
    traces: Traces,
    tickets: Tickets,
    /// `None` in a handle that only reads, and in openraft's own suite, which purges and truncates at will.
    order: Option<Order>,
    /// Told of a damaged entry; `None` if the member can go on without the entries that this handle reads.
    fatal: Option<FatalSignal>,
}

impl LogStore {
    pub(crate) fn new(log: RaftLog, readers: ReaderPool, traces: Traces) -> Self {
        Self { log, readers, traces, tickets: Tickets::default(), order: None, fatal: None }
    }

    /// A handle that restarts the member if it reads a damaged entry: the start checks the whole log, and repairs it.
    pub(super) fn restarting(self, fatal: FatalSignal) -> Self {
        Self { fatal: Some(fatal), ..self }
    }

    /// A handle that asserts this order before each change.
    pub(super) fn in_order(self, order: Order) -> Self {
        Self { order: Some(order), ..self }
    }

    /// Reads at least one entry of `from..to` if any exists, and at most about a megabyte.
    async fn read_some(&self, from: u64, to: u64) -> io::Result<Vec<RaftEntry>> {
        let (from, to) = (Index(from).next(), Index(to).next());
        let entries = match self.log.read_tail(from, to, APPEND_BYTES_MAX) {
            Some(entries) => entries,
            None => {
                let log = self.log.clone();
                let read = move || log.read(from, to, APPEND_BYTES_MAX);
                let read = self.readers.run(read).await.ok_or_else(stopping)?;
                if let (Err(error), Some(fatal)) = (&read, &self.fatal)
                    && error.is_damage()
                {
                    fatal.raise(Restart(error.to_string()));
                }
                read.map_err(io::Error::other)?
            }
        };
        let mut entries: Vec<_> = entries.into_iter().map(raft_entry).collect::<io::Result<_>>()?;
        self.tickets.restore(&mut entries);
        Ok(entries)
    }

    /// The same, but reads nothing if the first entry of the range does not exist: the others would come after a gap.
    async fn read_next(&self, from: u64, to: u64) -> io::Result<Vec<RaftEntry>> {
        let mut entries = self.read_some(from, to).await?;
        if entries.first().is_some_and(|first| first.log_id.index != from) {
            entries.clear();
        }
        Ok(entries)
    }

    /// The entries that follow the first index, at most up to the last one and about a megabyte. Nothing if the next one
    /// is gone.
    pub(crate) async fn read_after(&self, after: Index, last: Index) -> io::Result<Vec<Entry>> {
        // openraft's index of an entry is kvd's index of the one before.
        let entries = self.read_next(after.0, last.0).await?;
        Ok(entries.into_iter().map(types::entry).collect())
    }

    /// The end of the log in openraft's indexes, exclusive.
    fn end(&self) -> u64 {
        // kvd's index of the last entry is openraft's index of the next one.
        self.log.state().last.map_or(0, |last| last.index.0)
    }
}

/// The end of a range of openraft's indexes, exclusive; `None` if the range is open.
fn end_of(range: &impl RangeBounds<u64>) -> Option<u64> {
    match range.end_bound() {
        Bound::Included(last) => Some(last.saturating_add(1)),
        Bound::Excluded(after) => Some(*after),
        Bound::Unbounded => None,
    }
}

fn start_of(range: &impl RangeBounds<u64>) -> u64 {
    match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    }
}

fn raft_entry(entry: LogEntry) -> io::Result<RaftEntry> {
    let log_id = raft_log_id(entry.log_id)
        .ok_or_else(|| io::Error::other("the log holds an entry at index zero"))?;
    let payload = payload::decode(entry.payload).map_err(io::Error::other)?;
    Ok(RaftEntry { log_id, payload })
}

fn stopping() -> io::Error {
    io::Error::other("the member is stopping")
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        let (from, end) = (start_of(&range), self.end());
        let to = end_of(&range).map_or(end, |to| to.min(end));
        // Only this first read may skip entries that were purged.
        let mut entries = self.read_some(from, to).await?;
        while let Some(last) = entries.last()
            && last.log_id.index + 1 < to
        {
            let more = self.read_next(last.log_id.index + 1, to).await?;
            if more.is_empty() {
                break;
            }
            entries.extend(more);
        }
        Ok(entries)
    }

    /// Reads piece by piece, because the range may be far larger than memory should hold at once.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<RaftEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, end) = (start_of(&range), self.end());
        let wanted = end_of(&range).unwrap_or(end);
        let to = wanted.min(end);
        let pieces = futures_util::stream::try_unfold(
            (self.clone(), from, std::collections::VecDeque::new()),
            move |(store, mut from, mut ready)| async move {
                if ready.is_empty() && from < to {
                    ready = store.read_next(from, to).await?.into();
                    from = match ready.back() {
                        Some(last) => last.log_id.index + 1,
                        None => {
                            // A gap would make members diverge, so it must not look like the end of the log.
                            return Err(io::Error::other(format!("the log misses entry {from}")));
                        }
                    };
                }
                if ready.is_empty()
                    && to < wanted
                    && let Some(refusal) = store.log.refusal()
                {
                    // The missing entries may be ones that the log refused after a failure, and they are to be applied.
                    return Err(refusal);
                }
                Ok(ready.pop_front().map(|entry: RaftEntry| (entry, (store, from, ready))))
            },
        );
        Box::pin(pieces)
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        let vote = self.log.state().vote;
        vote.map(|vote| types::from_stored(&vote).map_err(io::Error::other)).transpose()
    }

    /// If the first entry is gone, this reads nothing and openraft sends a heartbeat; for an error it would stop. A
    /// former leader may still read, for its followers, entries that a received state has replaced.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        self.read_next(start, end).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.and_then(raft_log_id),
            last_log_id: state.last.and_then(raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        if active(Mutant::VoteForgotten) {
            return Ok(());
        }
        if let Some(order) = &self.order {
            order.vote(vote);
        }
        let (done, durable) = oneshot::channel();
        self.log.save_vote(types::to_stored(vote), on_durable(done));
        durable.await.map_err(|_closed| stopping())?
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        let committed = committed.as_ref().map(log_id);
        if let Some(order) = &mut self.order {
            order.commit(committed);
        }
        self.log.save_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        Ok(self.log.state().committed.and_then(raft_log_id))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        flushed: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = self
            .tickets
            .remember(entries.into_iter())
            .map(|entry| LogEntry {
                log_id: log_id(&entry.log_id),
                payload: payload::encode(&entry.payload),
            })
            .collect();
        if active(Mutant::AckEarly) {
            self.log.append(entries, Box::new(|_result| {}));
            flushed.io_completed(Ok(()));
            return Ok(());
        }
        let steps = self.traces.steps("append", entries.iter().map(|entry| &entry.payload));
        let on_durable = move |result| {
            drop(steps);
            flushed.io_completed(result);
        };
        self.log.append(entries, Box::new(on_durable));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> Result<(), io::Error> {
        let last = last.as_ref().map(log_id);
        if let Some(order) = &self.order {
            order.truncate(last);
        }
        let (done, durable) = oneshot::channel();
        self.log.truncate_after(last, on_durable(done));
        durable.await.map_err(|_closed| stopping())?
    }

    async fn purge(&mut self, upto: RaftLogId) -> Result<(), io::Error> {
        let upto: LogId = log_id(&upto);
        if let Some(order) = &self.order {
            order.purge(upto);
        }
        self.log.purge(upto);
        Ok(())
    }
}

/// A callback that wakes the waiting caller; while the process ends there may be none.
fn on_durable(done: oneshot::Sender<io::Result<()>>) -> kvd_storage::log::OnDurable {
    Box::new(move |result| {
        let _nobody_waits = done.send(result);
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::StreamExt as _;
    use kvd_core::ids::{MemberId, Term};

    use super::*;
    use crate::threads::{Threads, log_lane};

    fn id(index: u64) -> LogId {
        LogId { term: Term(1), node: MemberId(1), index: Index(index) }
    }

    /// A log of entries 1 to 3, which openraft counts from 0.
    fn three_entries() -> (RaftLog, LogStore) {
        let (log, flusher) = log_lane::open_for_tests();
        kvd_storage::log::spawn(flusher, |error| panic!("{error}")).unwrap();
        let entry = |index| LogEntry { log_id: id(index), payload: Bytes::new() };
        log.append((1..=3).map(entry).collect(), Box::new(|result| result.unwrap()));
        let readers = ReaderPool::new(Threads::Os);
        (log.clone(), LogStore::new(log, readers, Traces::default()))
    }

    /// After a failure the log may lack entries that are to be applied. The simulator found that with seed 1189, where
    /// the state would have gone on without the entry.
    #[tokio::test]
    async fn what_a_failed_log_lacks_is_not_left_out() {
        let (log, mut store) = three_entries();
        let whole: Vec<_> = store.entries_stream(0..3).await.collect().await;
        let open: Vec<_> = store.entries_stream(..).await.collect().await;
        for read in [whole, open] {
            assert!(read.len() == 3 && read.iter().all(Result::is_ok));
        }
        assert_eq!(store.try_get_log_entries(1..9).await.unwrap().len(), 2);
        log.close();
        let read: Vec<_> = store.entries_stream(0..4).await.collect().await;
        assert_eq!((read.len(), read.iter().filter(|entry| entry.is_ok()).count()), (4, 3));
    }

    #[tokio::test]
    async fn what_was_purged_is_not_left_out_where_a_hole_would_be() {
        let (log, mut store) = three_entries();
        log.purge(id(2));
        let applied: Vec<_> = store.entries_stream(1..3).await.collect().await;
        assert!(matches!(&applied[..], [Err(_)]), "{applied:?}");
        assert!(store.limited_get_log_entries(1, 3).await.unwrap().is_empty());
        assert_eq!(store.limited_get_log_entries(2, 3).await.unwrap().len(), 1);
        assert_eq!(store.try_get_log_entries(0..3).await.unwrap().len(), 1);
    }
}
