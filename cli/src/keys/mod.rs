//! Commands that read, write and watch keys, and those for leases, locks and elections.

mod affected;
pub(crate) mod cas;
mod changes;
pub(crate) mod del;
pub(crate) mod diff;
pub(crate) mod du;
pub(crate) mod edit;
pub(crate) mod elect;
pub(crate) mod get;
mod guarded;
pub(crate) mod held;
mod hierarchy;
pub(crate) mod history;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod ls;
mod moment;
pub(crate) mod put;
pub(crate) mod tree;
pub(crate) mod txn;
pub(crate) mod undelete;
mod value;
pub(crate) mod watch;
mod words;
