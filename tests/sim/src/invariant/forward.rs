//! A running member never goes back: term, applied index, revision and compaction mark only grow (Raft paper, figure 2:
//! currentTerm and lastApplied "increase monotonically"). The term also survives a crash, because a member must not
//! vote twice in it (section 5.1). The reported committed index may go back: a follower reports its leader's index,
//! which may be ahead of its own log, and forgets it when it loses the leader.

use std::collections::BTreeMap;

use super::{Glance, Invariant, name};

/// The last values of each member.
#[derive(Default)]
pub struct Forward {
    last: BTreeMap<usize, Glance>,
}

impl Invariant for Forward {
    fn look(&mut self, members: &[Glance]) -> Result<(), String> {
        for glance in members {
            let Some(before) = self.last.insert(glance.member, glance.clone()) else { continue };
            let same_life = before.life == glance.life;
            let went_back = [
                // A term in which only this member stood for election is lost with its log.
                ("term", glance.term < before.term && glance.repairs == before.repairs),
                ("applied index", same_life && glance.applied < before.applied),
                ("revision", same_life && glance.revision < before.revision),
                ("compaction mark", same_life && glance.compacted < before.compacted),
            ];
            if let Some((what, _)) = went_back.iter().find(|(_, back)| *back) {
                let who = name(glance.member);
                return Err(format!("the {what} of {who} went back: {before:?}, now {glance:?}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::glance;
    use super::*;

    #[test]
    fn only_a_new_life_may_begin_further_back_and_never_in_an_older_term() {
        let mut invariant = Forward::default();
        let at = |life, term, applied| Glance { life, term, applied, ..glance(0) };
        assert!(invariant.look(&[at(1, 3, 9)]).is_ok());
        assert!(invariant.look(&[at(2, 3, 5)]).is_ok());
        assert!(invariant.look(&[at(2, 3, 4)]).is_err());
        assert!(invariant.look(&[at(3, 2, 5)]).is_err());
    }
}
