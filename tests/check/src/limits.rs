//! The settings of a check.

use crate::history::Nanos;

/// How much history is kept, and what is allowed.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Revisions of history that are kept for reads and watches of the past. Answers about older revisions count as
    /// unjudged.
    pub revisions_kept: usize,
    /// Serializable reads must not be older than what the same member told the same client before, by a read or by the
    /// answer to a write. If you set this, report members that restart ([`Checker::restarted`](crate::Checker::restarted)).
    pub serializable_monotone: bool,
    /// Nanoseconds that a lease may outlive its time while the store is healthy; `None` for no limit.
    pub lease_late: Option<Nanos>,
    /// The store's minimum time to live, to which it raises shorter ones, if known; in seconds.
    pub lease_ttl_least: Option<i64>,
    /// Nanoseconds after a renewal during which the store renews again without its log; 0 if it never does. Only
    /// matters if clocks gain ([`Checker::clocks_gained`](crate::Checker::clocks_gained)).
    pub lease_fresh: Nanos,
    /// Operations in a window that is searched; 0 disables the search.
    pub window_operations: usize,
    /// Revisions between the starts of two windows.
    pub window_every_revisions: usize,
    /// Steps after which a search gives up.
    pub search_steps: u64,
}

impl Limits {
    /// For a test of any length: 100,000 revisions of history, one window of 1,000 operations for every 20,000
    /// revisions, no limit on how late leases end.
    #[must_use]
    pub fn usual() -> Self {
        Self {
            revisions_kept: 100_000,
            serializable_monotone: false,
            lease_late: None,
            lease_ttl_least: None,
            lease_fresh: 0,
            window_operations: 1_000,
            window_every_revisions: 20_000,
            search_steps: 1_000_000,
        }
    }
}
