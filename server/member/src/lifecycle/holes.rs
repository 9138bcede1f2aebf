//! Fills the holes of a damaged log from any member that has the entries. It needs no leader, because the log ends up
//! with the entries and the vote that it had.
//!
//! This is protocol-aware recovery (Alagappan et al., FAST 2018).
//!
//! ```text
//!   1 storage/log/remains   reads every whole frame; each entry links to the id of the one before it
//!   2 lifecycle/holes       follows the links from the end; asks all members for the first id without an entry
//!   3 storage/log/remains   writes one new segment, renames it, deletes the old ones; the process restarts
//! ```
//!
//! The member forgets nothing, for these reasons:
//!
//! - **The end and the vote are known.** The last whole frame repeats both, and what follows it is unused or torn.
//!   Otherwise the log is repaired (`plan/repair.rs`).
//! - **An id names one entry, and all before it.** A leader writes one entry at an index, and a log takes it only after
//!   its predecessor. So any log with that id has the right entry and the right link, even if it has truncated the
//!   entry since.
//! - **A truncation inside a hole is not missed.** The chain begins at the end, so it does not reach the entries that
//!   were dropped.
//! - **An entry that no member sends is purged only if a state has it**: the member's own, or, for a committed entry,
//!   another member's, which it fetches before it takes part.
//!
//! A member that waits serves the entries that it can read, so members with different holes complete each other.

use std::sync::Arc;

use futures_util::future::join_all;
use kvd_core::ids::{Index, LogId, MemberId};
use kvd_proto::peer::{FetchEntriesReply, FetchEntriesRequest};
use kvd_storage::log::{Link, LogEntry, Remains};
use parking_lot::MutexGuard;

use super::facts::{Holes, Members};
use crate::peer::pool::{Lane, Peers};
use crate::peer::wire::{from_log_id, to_log_id};
use crate::peer_side::SharedRemains;
use crate::threads::ReaderPool;
use crate::threads::log_lane::{Random, draw};

/// The parts of a member that fill its log.
pub(super) struct Filler<'a> {
    pub(super) own: MemberId,
    pub(super) peers: &'a Peers,
    pub(super) readers: &'a ReaderPool,
    pub(super) random: &'a Random,
    pub(super) remains: &'a SharedRemains,
    /// The last entry in this member's state.
    pub(super) applied: LogId,
}

impl Filler<'_> {
    /// Asks these members until none has the next missing entry. If none is missing any more, writes the log anew.
    pub(super) async fn fill(&self, members: &Members) -> Holes {
        if !lock(self.remains).is_end_certain() {
            return Holes::Unfillable;
        }
        let mut holes = 0;
        while let Some(hole) = self.hole() {
            let others = members.iter().filter(|(id, _)| **id != self.own);
            let replies = join_all(others.map(|(id, urls)| self.ask(*id, urls, hole))).await;
            let replies = Vec::from_iter(replies.into_iter().flatten());
            let newest_state = replies.iter().map(|reply| Index(reply.applied)).max();
            let mut remains = lock(self.remains);
            replies.into_iter().flat_map(links).for_each(|link| remains.fill(link));
            if remains.hole() == Some(hole) {
                if !is_in_a_state(hole, self.applied, remains.state().committed, newest_state) {
                    return Holes::Open(hole);
                }
                remains.purge(hole);
            }
            holes += 1;
        }
        let (remains, random) = (Arc::clone(self.remains), Arc::clone(self.random));
        match self.readers.run(move || lock(&remains).rewrite(&mut || draw(&random))).await {
            Some(Ok(())) => {
                tracing::info!(holes, "the log is whole again");
                Holes::Filled
            }
            failed => {
                let error = failed.and_then(Result::err).map(tracing::field::display);
                tracing::warn!(error, "the log cannot be written anew");
                Holes::Unfillable
            }
        }
    }

    fn hole(&self) -> Option<LogId> {
        lock(self.remains).hole()
    }

    async fn ask(&self, id: MemberId, urls: &[String], hole: LogId) -> Option<FetchEntriesReply> {
        let after = lock(self.remains).state().purged.unwrap_or_default().index.0;
        let request = FetchEntriesRequest { newest: Some(to_log_id(hole)), after };
        let mut client = self.peers.client(id, urls, Lane::Calls);
        self.peers.call(id, client.fetch_entries(self.peers.request(id, request))).await.ok()
    }
}

/// Whether the log can do without an entry and all before it: this member's state has their effect, or another member's,
/// which the start then fetches. An entry that may not be committed proves nothing about another member's state.
fn is_in_a_state(hole: LogId, own: LogId, committed: Option<LogId>, other: Option<Index>) -> bool {
    let is_committed = committed.is_some_and(|committed| hole.index <= committed.index);
    hole == own || hole.index < own.index || (is_committed && Some(hole.index) <= other)
}

fn links(reply: FetchEntriesReply) -> Vec<Link> {
    let mut previous = reply.previous.and_then(from_log_id);
    let oldest_first = reply.entries.into_iter().rev();
    let link = |entry: kvd_proto::peer::LogEntry| {
        let entry = LogEntry { log_id: from_log_id(entry.log_id?)?, payload: entry.payload };
        Some(Link { previous: previous.replace(entry.log_id), entry })
    };
    oldest_first.map_while(link).collect()
}

fn lock(remains: &SharedRemains) -> MutexGuard<'_, Remains> {
    remains.lock()
}
