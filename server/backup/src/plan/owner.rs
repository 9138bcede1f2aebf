//! Tells a leader which history is its own.
//!
//! A directory of backups has the id of its history. The id alone cannot tell, because a copy of the cluster has it too,
//! and directories of 0.3.0 have other ids. So the members and the entries must fit.

use kvd_core::ids::{ClusterId, Term};
use kvd_core::lineage::{HistoryId, Lineage};
use kvd_core::mutants::{Mutant, active};
use kvd_core::tables::{Member, Members};
use ring::digest;

use super::{History, HistoryDirectory, Roster, StateId};

/// Members in a roster, so that it fits into a file's name.
const ROSTER_MAX: usize = 16;

/// The members that have started. Their addresses count, so that a copy of a data directory is a stranger elsewhere.
#[must_use]
pub fn roster(members: &Members) -> Roster {
    let mark = |member: &Member| {
        Some(hash(&format!("{} {}", member.incarnation?, member.client_urls.join(" "))))
    };
    members.present.values().filter_map(mark).take(ROSTER_MAX).collect()
}

/// Whether the cluster has at least half of the members that last wrote this history, and has not left it by a recovery.
/// Members are replaced one at a time.
pub(crate) fn is_written_by(history: &History, lineage: &Lineage, own: &Roster) -> bool {
    active(Mutant::HistoryByClusterId)
        || !was_left(history, lineage) && history.roster().is_some_and(|last| has_half(last, own))
}

/// Whether the history began before the cluster's last recovery.
pub(super) fn was_left(history: &History, lineage: &Lineage) -> bool {
    lineage.log().and_then(|(_, recoveries)| recoveries.last()).is_some_and(|recovery| {
        recovery.id != Some(HistoryId(history.directory.history))
            && history.points().first().is_none_or(|first| first.at.index <= recovery.after.index)
    })
}

pub(super) fn has_half(earlier: &Roster, later: &Roster) -> bool {
    2 * earlier.intersection(later).count() >= earlier.len()
}

/// Whether the cluster once had the recorded state. It did not if its disks were set back to older copies.
///
/// `own` must have all entries that were committed before the listing. `term` is that of the recorded index in the
/// leader's log, if the log still has it.
pub(crate) fn has_passed(recorded: StateId, own: StateId, term: Option<Term>) -> bool {
    let is_before = recorded.index < own.index
        && recorded.term <= own.term
        && recorded.revision <= own.revision;
    (recorded == own || is_before) && term.is_none_or(|term| term == recorded.term)
        || active(Mutant::RollbackUnnoticed)
}

/// The directory for a new history. It is not random, so that the next leader chooses the same one if the store does
/// not list it yet.
pub(crate) fn new_directory(
    cluster: ClusterId,
    lineage: &Lineage,
    own: &Roster,
    taken: &[History],
) -> HistoryDirectory {
    let first = hash(&format!("{cluster} {own:?}"));
    let others = std::iter::successors(Some(first), |id| Some(id.wrapping_add(0x9e37_79b9)));
    let ids = lineage.id().map(|id| id.0).into_iter().chain(others);
    let mut all = ids.map(|history| HistoryDirectory { cluster, history });
    all.find(|it| taken.iter().all(|history| history.directory != *it)).expect("ids never end")
}

fn hash(text: &str) -> u32 {
    let hash = digest::digest(&digest::SHA256, text.as_bytes());
    hash.as_ref().iter().take(4).fold(0, |number, byte| number << 8 | u32::from(*byte))
}
