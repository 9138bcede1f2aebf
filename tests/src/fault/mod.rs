//! Faults of real processes on real disks, and checks that no acknowledged write was lost.
//!
//! - [`caller`]: the API as blocking calls, for tests that cause faults.
//! - [`load`]: writers that continue through all faults.
//! - [`ledger`]: the outcome of each write, and whether a store agrees with it.
//! - [`refusal`]: a start that must end with one clear line.
//! - [`bulk`], [`lease`], [`metrics`]: calls for many keys, for leases and for metrics.
//! - [`rolling`]: orderly restarts under writers that never retry.

pub mod bulk;
pub mod caller;
pub mod lease;
pub mod ledger;
pub mod load;
pub mod metrics;
pub mod refusal;
pub mod rolling;

/// Flags with which a leader keeps its leadership while syncs stall for 3 s. They raise the shortest lease to 8 s.
pub fn steady() -> Vec<String> {
    vec!["--election-timeout=5000".to_owned()]
}

/// Flags with which members serve clients as on a large machine.
pub fn many_threads() -> Vec<String> {
    vec!["--client-threads=3".to_owned()]
}

/// Flags with which a member's log keeps only a few entries.
pub fn short_log() -> Vec<String> {
    ["--snapshot-count=10", "--snapshot-catchup-entries=5"].map(str::to_owned).into()
}
