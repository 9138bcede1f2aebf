//! Detects a leader whose log lacks entries that this member has applied.
//!
//! This cannot happen while every member keeps what it acknowledged. It happens when a member that was started with an
//! old copy of its data directory and a member that was behind form a majority: their logs lack acknowledged writes.
//! openraft treats whatever a leader sends as committed, so it would mix both histories.

use std::cmp::Ordering;

use kvd_core::ids::LogId;
use kvd_proto::peer::AppendRequest;

use crate::peer::wire::from_log_id;

/// A leader's history differs from this member's. The text is the last log line of a member that stops for this reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster lost acknowledged writes: the leader has entry {theirs}, but this member applied others up to {own}. A member \
     was probably started with an old copy of its data directory. This member keeps its data and stops. To keep its \
     history, stop all others and start it once with --force-new-cluster; to keep theirs, replace it with `kvctl member \
     replace`"
)]
pub(crate) struct Fork {
    own: LogId,
    theirs: LogId,
}

/// Whether the leader's log differs from the entries that this member applied. It does if the leader has another entry
/// at the last applied index, or an entry of a later leader before it. Every request with entries that follow the last
/// applied one also names or contains the leader's entry at that index, so nothing is ever appended to a different
/// history.
pub(crate) fn found(request: &AppendRequest, applied: LogId) -> Option<Fork> {
    let previous = request.previous.and_then(from_log_id);
    if previous.is_some_and(|previous| previous.index > applied.index) {
        return None;
    }
    let entries = request.entries.iter().filter_map(|entry| from_log_id(entry.log_id?));
    let is_other = |id: &LogId| match id.index.cmp(&applied.index) {
        Ordering::Less => *id > applied,
        Ordering::Equal => *id != applied,
        Ordering::Greater => false,
    };
    let theirs = previous.into_iter().chain(entries).find(is_other)?;
    Some(Fork { own: applied, theirs })
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::{Index, MemberId, Term};
    use kvd_proto::peer::LogEntry;

    use super::*;
    use crate::peer::wire::to_log_id;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), node: MemberId(1), index: Index(index) }
    }

    fn request(previous: LogId, entries: &[LogId]) -> AppendRequest {
        let entry = |id: &LogId| LogEntry { log_id: Some(to_log_id(*id)), ..LogEntry::default() };
        AppendRequest {
            previous: Some(to_log_id(previous)),
            entries: entries.iter().map(entry).collect(),
            ..AppendRequest::default()
        }
    }

    #[test]
    fn another_entry_in_the_place_of_an_applied_one_is_found() {
        let applied = id(5, 8);
        for same in [
            request(id(5, 8), &[id(6, 9)]),
            request(id(5, 7), &[id(5, 8), id(6, 9)]),
            request(id(5, 3), &[id(5, 4)]),
            request(id(6, 9), &[id(6, 10)]),
        ] {
            assert_eq!(found(&same, applied), None, "{same:?}");
        }
        for (other, theirs) in [
            (request(id(6, 8), &[]), id(6, 8)),
            (request(id(6, 3), &[]), id(6, 3)),
            (request(id(5, 6), &[id(6, 7), id(6, 8)]), id(6, 7)),
            (request(id(4, 7), &[id(4, 8), id(6, 9)]), id(4, 8)),
        ] {
            let fork = found(&other, applied);
            assert_eq!(fork, Some(Fork { own: applied, theirs }), "{other:?}");
        }
    }
}
