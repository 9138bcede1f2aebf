//! The commands that copy another cluster's history into this one.

use super::Txn;
use crate::ids::{LeaseId, Revision};

/// While a cluster has this lease, it takes imports, and no other lease expires there: the old cluster of a migration
/// decides when they end.
pub const HOLD: LeaseId = LeaseId(i64::from_be_bytes(*b"migrate!"));

/// A part of another cluster's history. That cluster has accepted it, so no quota and no limit on work applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Import {
    /// Makes this revision, if it is the next one. Keys may occur more than once.
    Changes(Revision, Txn),
    /// The same by ending a lease, whose keys may be too many to name.
    LeaseEnd(Revision, LeaseId),
    /// Grants leases, or replaces their times. They keep their keys.
    Leases(Vec<LeaseTimes>),
}

/// The times of a lease in the other cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTimes {
    /// Which lease.
    pub id: LeaseId,
    /// Its time to live.
    pub ttl_seconds: i64,
    /// The seconds that it has left: at least one, at most the time to live.
    pub left_seconds: i64,
}
