//! Which members and links the faults leave intact. The members' own opinion of their health does not count.

use super::{End, Excuse, Nemesis};
use crate::machine::Leaves;
use crate::net::NAMES;
use crate::progress::Condition;

impl Nemesis {
    /// The cluster's condition now. A fault counts until its planned end, even if the end of another one repaired it.
    #[must_use]
    pub fn condition(&self) -> Condition {
        let members = self.machines.len();
        let (mut bad_disks, mut impaired) = (Vec::new(), Vec::new());
        let index = |host: &str| NAMES.iter().position(|name| *name == host);
        for (_, end) in &self.ends {
            match *end {
                End::Link(from, to) => impaired.extend(index(from).zip(index(to))),
                End::FastDisk(member) | End::EmptyDisk(member) => bad_disks.push(member),
                End::Sickness(sickness, member) => {
                    let others = sickness.parts_from(member, members);
                    bad_disks.extend(others.is_empty().then_some(member));
                    impaired.extend(others.into_iter().map(|other| (member, other)));
                }
                End::Start(_) | End::TrueClock(_) | End::NewestRots(..) => {}
                End::Deaf | End::AllSlow(_) => {}
            }
        }
        let is_healthy = |member| !bad_disks.contains(&member) && self.is_intact(member);
        let healthy = (0..members).map(is_healthy).collect();
        Condition { healthy, impaired, strikes: self.strikes }
    }

    /// Whether a member runs as a voter, and has all its data.
    fn is_intact(&self, member: usize) -> bool {
        let machine = &self.machines[member];
        let has_data = self.rotten != Some(member)
            && self.set_back.as_ref().is_none_or(|set_back| set_back.victim != member);
        has_data
            && self.excuses[member] == Excuse::None
            && machine.is_running()
            && machine.leaves() == Leaves::No
            && machine.votes()
    }
}
