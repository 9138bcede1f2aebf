//! Commands that change the membership of a cluster and maintain its members.

pub(crate) mod alarm;
pub(crate) mod compaction;
pub(crate) mod defrag;
pub(crate) mod downgrade;
pub(crate) mod member;
pub(crate) mod move_leader;
pub(crate) mod restart;
