//! The kinds of workloads, and their names.

use clap::ValueEnum;

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Workload {
    Register,
    Large,
    Set,
    Append,
    Wr,
    Lock,
    LockUnfenced,
    Watch,
    Lease,
    RequestId,
    Kubernetes,
    Backup,
}

impl Workload {
    /// The workloads that a word names. `all` leaves out the lock without fencing, which no store passes.
    pub(crate) fn named(word: &str) -> Option<Vec<Self>> {
        let all = Self::value_variants().iter().copied().filter(|it| *it != Self::LockUnfenced);
        let one = Self::from_str(word, false).ok().map(|workload| vec![workload]);
        if word == "all" { Some(all.collect()) } else { one }
    }
}
