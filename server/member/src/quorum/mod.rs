//! Requests that need a quorum: proposals, read indexes and changes of the membership. Each goes to the leader, be it
//! this member or another one.

pub(crate) mod attempt;
pub(crate) mod forward;
pub(crate) mod members;
pub(crate) mod progress;
pub(crate) mod propose;
mod rates;
pub(crate) mod reads;
