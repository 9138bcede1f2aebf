//! Tells whether an operator may mean a history that lacks the moment, although another one has it.
//!
//! A history lacks the last seconds of its cluster, and the moments before its retention. A rehearsal, or another cluster
//! at the same location, may have just those.

use kvd_core::limits::REVISIONS_SKIPPED;

use super::{JUMP, Moment, PART_INTERVAL, PRECISION, Recorded};

/// Only the history before or after `found`, of the same cluster, is no rival.
pub(super) fn may_be_meant(other: &dyn Recorded, found: &dyn Recorded, moment: Moment) -> bool {
    let Some(((revisions, times), (found_revisions, found_times))) =
        other.extent().zip(found.extent())
    else {
        return false;
    };
    let is_later = times.start() > found_times.start();
    let (earlier, later) =
        if is_later { (&found_revisions, &revisions) } else { (&revisions, &found_revisions) };
    let is_restored = *later.start() > earlier.end().saturating_add_unsigned(JUMP);
    // A restore at other addresses changes the cluster's id. Then only the revision at which it began shows its origin.
    let is_continued = earlier.contains(&later.start().saturating_sub(REVISIONS_SKIPPED.into()));
    let has_other_id = other.cluster().zip(found.cluster()).is_some_and(|(one, two)| one != two);
    if has_other_id && !is_continued {
        return true;
    }
    // A history that only waits for its next part has not ended.
    let has_ended = *times.end() <= *found_times.start() + PRECISION
        && *times.end() + PART_INTERVAL + PRECISION < *found_times.end();
    match moment {
        Moment::Newest => true,
        _ if times.start() >= found_times.end() => false,
        Moment::Revision(revision) if is_later => revision >= *revisions.start(),
        Moment::Time(time) if is_later => time >= *times.start(),
        Moment::Revision(_) => !is_restored && !has_ended,
        Moment::Time(_) => !has_ended,
    }
}
