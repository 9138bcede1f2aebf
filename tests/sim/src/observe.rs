//! Counts the cluster's reactions to faults, so that a batch can check that each kind occurred.

use std::collections::BTreeMap;

use crate::invariant::{Glance, Leadership};
use crate::report::Coverage;

/// Compares the members' values from one check to the next.
#[derive(Default)]
pub struct Observer {
    /// The last known leadership, and its member.
    leader: Option<(Leadership, usize)>,
    last: BTreeMap<usize, Glance>,
    /// Number of events of each kind.
    pub coverage: Coverage,
}

impl Observer {
    /// The member that was elected last.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        self.leader.map(|(_, member)| member)
    }

    /// Checks all running members.
    pub fn look(&mut self, members: &[Glance]) {
        for glance in members {
            let leadership = (glance.term, glance.id);
            if glance.leads && self.leader.is_none_or(|(last, _)| last < leadership) {
                let led_before = self.leader.replace((leadership, glance.member));
                if led_before.is_some_and(|(_, leader)| leader != glance.member) {
                    self.coverage.count("leader changes");
                }
            }
            let Some(before) = self.last.insert(glance.member, glance.clone()) else {
                // Ids of founders follow from their index.
                let joined = glance.id != crate::machine::id(glance.member).0;
                self.coverage.add("members that joined", u64::from(joined));
                continue;
            };
            if before.life != glance.life {
                continue;
            }
            if glance.snapshot_bytes > before.snapshot_bytes {
                self.coverage.count("snapshots sent");
            }
            self.coverage.add("snapshots installed", glance.installs - before.installs);
            if glance.compacted > before.compacted {
                self.coverage.count("compactions applied");
            }
        }
    }
}
