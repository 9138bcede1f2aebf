//! Decides what becomes of a damaged record for which no copy has arrived. Does no I/O.

use kvd_core::mutants::{Mutant, active};

/// Another member's answer about the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Said {
    /// Nothing: it may have the last copy.
    Nothing,
    /// Its copy is damaged or wrong, or it can get the record only as part of a whole state.
    Lacks,
    /// It has yet to apply the entry that writes the record, or has applied one that removes it. Waiting helps.
    Elsewhen,
}

/// This member's situation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Own {
    /// The next entry needs a damaged value, so no entry can declare anything.
    pub(super) is_blocked: bool,
    /// Another member has applied that entry.
    pub(super) is_behind: bool,
    /// The log has every entry since the cluster's first.
    pub(super) has_whole_log: bool,
    /// An operator does not want to wait for silent members.
    pub(super) is_given_up: bool,
}

/// The next step for the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Ask again.
    Wait,
    /// Propose the entry that declares it lost.
    Declare,
    /// Set the state aside, and fetch a whole one or replay the log.
    Rebuild,
}

pub(super) fn verdict(own: Own, others: &[Said]) -> Verdict {
    let may_be_silent = own.is_given_up || active(Mutant::LostWithoutAsking);
    let has_none = |said: &Said| *said == Said::Lacks || (*said == Said::Nothing && may_be_silent);
    let is_last = others.iter().all(has_none);
    // A restart costs the cluster a member, so it is only for one that could not go on.
    if (own.is_blocked && own.is_behind) || (is_last && own.has_whole_log) {
        Verdict::Rebuild
    } else if is_last && !own.is_blocked {
        Verdict::Declare
    } else {
        Verdict::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::Said::{Elsewhen, Lacks, Nothing};
    use super::Verdict::{Declare, Rebuild, Wait};
    use super::*;

    #[test]
    fn a_record_is_lost_only_if_nothing_else_helps() {
        let usual = Own::default();
        let blocked = Own { is_blocked: true, ..usual };
        let given_up = Own { is_given_up: true, ..usual };
        for (own, others, expected) in [
            (usual, &[][..], Declare),
            (usual, &[Lacks, Lacks], Declare),
            (usual, &[Lacks, Nothing], Wait),
            (usual, &[Lacks, Elsewhen], Wait),
            (given_up, &[Lacks, Nothing], Declare),
            (given_up, &[Elsewhen, Nothing], Wait),
            (Own { has_whole_log: true, ..usual }, &[Lacks], Rebuild),
            (Own { has_whole_log: true, ..usual }, &[Nothing], Wait),
            (blocked, &[Lacks], Wait),
            (Own { is_behind: true, ..blocked }, &[Elsewhen], Rebuild),
        ] {
            assert_eq!(verdict(own, others), expected, "{own:?} {others:?}");
        }
    }
}
