//! Commands that change the membership of a cluster and maintain its members.

mod alarm;
mod compaction;
mod defrag;
mod downgrade;
mod member;
mod move_leader;
mod quota;
mod recover;
mod restart;

use crate::command::{Entry, Family};

pub(crate) const FAMILY: Family = Family {
    subject: "members and maintenance",
    commands: &[
        Entry::new::<member::Member>("member"),
        Entry::new::<restart::Cluster>("cluster"),
        Entry::new::<move_leader::MoveLeader>("move-leader"),
        Entry::new::<alarm::Alarm>("alarm"),
        Entry::new::<quota::Quota>("quota"),
        Entry::new::<compaction::Compaction>("compaction"),
        Entry::new::<defrag::Defrag>("defrag"),
        Entry::new::<downgrade::Downgrade>("downgrade"),
    ],
};
