//! What endangers a cluster, and the command that helps.

mod backups;
mod damage;
mod incidents;
mod leadership;
mod members;
mod outage;
mod quotas;
mod releases;

pub use self::incidents::{Told, incidents};
pub use self::members::{ROTATION, findings};
pub use self::outage::{answering, lost_quorum, moved, refusal, survivors};
pub use self::quotas::quotas;

/// A finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Whether it needs attention soon. The rest is advice.
    pub is_problem: bool,
    /// What was found, as a phrase.
    pub what: String,
    /// What helps. Commands stand in backticks.
    pub remedy: String,
}

/// A finding that needs attention soon.
pub fn problem(what: String, remedy: impl Into<String>) -> Finding {
    Finding { is_problem: true, what, remedy: remedy.into() }
}

/// A finding that can wait.
pub fn advice(what: String, remedy: impl Into<String>) -> Finding {
    Finding { is_problem: false, what, remedy: remedy.into() }
}
