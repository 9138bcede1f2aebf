//! Asserts that consensus keeps the positions of this member in order, before the log loses anything:
//!
//! ```text
//! purged ≤ checkpoint ≤ applied ≤ committed ≤ accepted
//! ```
//!
//! openraft checks its own copies of them, and only in builds for tests. These checks use the real log, checkpoint and
//! View. No message of another member can break them: openraft never replaces an entry that it knows to be committed.

use kvd_core::ids::{Index, LogId};
use kvd_storage::log::RaftLog;

use super::checkpoints::Checkpoints;
use super::types::{self, RaftVote};
use crate::apply::Published;

/// The positions of this member, as consensus moves them.
#[derive(Clone)]
pub(super) struct Order {
    log: RaftLog,
    checkpoints: Checkpoints,
    published: Published,
    /// An installed snapshot does not move it; the checkpoint then stands for it.
    committed: Index,
}

impl Order {
    pub(super) fn new(log: RaftLog, checkpoints: Checkpoints, published: Published) -> Self {
        // The log saves its commit index lazily, and a fetched state can be ahead of it.
        let committed = index(log.state().committed).max(published.applied());
        Self { log, checkpoints, published, committed }
    }

    /// Entries up to this one are about to be applied. This runs for every write, so it takes no lock.
    pub(super) fn commit(&mut self, upto: Option<LogId>) {
        let upto = index(upto);
        assert!(upto >= self.committed, "the commit index goes from {} to {upto}", self.committed);
        self.committed = upto;
    }

    /// All entries after this one are about to be dropped.
    pub(super) fn truncate(&self, after: Option<LogId>) {
        let after = index(after);
        let committed = self.checked_committed();
        assert!(after >= committed, "the log is cut after {after}, but {committed} is committed");
        if self.log.refusal().is_none() {
            let accepted = index(self.log.state().last);
            assert!(
                self.committed <= accepted,
                "{committed} is committed, the log ends at {accepted}"
            );
        }
    }

    /// All entries up to this one are about to be dropped.
    pub(super) fn purge(&self, upto: LogId) {
        self.checked_committed();
        let checkpoint = self.checkpoint();
        assert!(
            upto.index <= checkpoint,
            "{upto} is purged, but the checkpoint is at {checkpoint}"
        );
    }

    /// This vote is about to be saved. With a lower one, this member could elect two leaders.
    pub(super) fn vote(&self, vote: &RaftVote) {
        if let Some(Ok(saved)) = self.log.state().vote.as_ref().map(types::from_stored) {
            assert!(vote.leader_id >= saved.leader_id, "the vote goes from {saved} to {vote}");
        }
    }

    /// The last entry that is known to be committed, which must cover all applied ones.
    fn checked_committed(&self) -> Index {
        // Read first, because a snapshot becomes the checkpoint before it becomes visible.
        let applied = self.published.applied();
        let committed = self.committed.max(self.checkpoint());
        assert!(applied <= committed, "{applied} is applied, but only {committed} is committed");
        committed
    }

    fn checkpoint(&self) -> Index {
        index(self.checkpoints.last().map(|meta| meta.applied))
    }
}

fn index(entry: Option<LogId>) -> Index {
    entry.unwrap_or_default().index
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::Arc;

    use kvd_core::checkpoint::mem::MemStore;
    use kvd_core::command::Entry;
    use kvd_core::ids::{MemberId, Term};
    use kvd_core::state::{Options, State};
    use kvd_storage::log::LogEntry;

    use super::*;
    use crate::threads::log_lane;

    fn id(index: u64) -> LogId {
        LogId { term: Term(1), node: MemberId(1), index: Index(index) }
    }

    fn panics(step: impl FnOnce()) -> bool {
        catch_unwind(AssertUnwindSafe(step)).is_err()
    }

    #[test]
    fn the_log_loses_only_what_is_checkpointed_or_not_committed() {
        let (log, _flusher) = log_lane::open_for_tests();
        let entries = (1..=9).map(|at| LogEntry { log_id: id(at), payload: Default::default() });
        log.append(entries.collect(), Box::new(drop));
        let mut state = State::open(Arc::new(MemStore::new()), Options::DEFAULT).unwrap();
        state.apply(&Entry { log_id: id(3), proposal: None, membership: None }, false).unwrap();
        let published = Published::new(state.publish());
        let mut order = Order::new(log, Checkpoints::new(Some(state.checkpoint().meta)), published);

        assert!(panics(|| order.truncate(Some(id(2)))), "applied before this start");
        order.commit(Some(id(6)));
        assert!(panics(|| order.commit(Some(id(5)))));
        order.truncate(Some(id(6)));
        assert!(panics(|| order.truncate(Some(id(5)))));
        order.purge(id(3));
        assert!(panics(|| order.purge(id(4))));
    }
}
