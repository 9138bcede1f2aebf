//! The result of a run: printed as JSON, and added up over a batch.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Number of events by name: faults, and the cluster's reactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    /// Adds one event.
    pub fn count(&mut self, what: &str) {
        self.add(what, 1);
    }

    /// Adds several events.
    pub fn add(&mut self, what: &str, times: u64) {
        *self.0.entry(what.to_owned()).or_default() += times;
    }

    /// Number of these events.
    #[must_use]
    pub fn of(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }

    /// Adds the counts of another.
    pub fn join(&mut self, other: &Self) {
        for (what, times) in &other.0 {
            self.add(what, *times);
        }
    }

    /// All counts, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(what, times)| (what.as_str(), *times))
    }
}

/// The result of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Members of the cluster.
    pub members: usize,
    /// Calls that clients made.
    pub calls: u64,
    /// Revisions that these calls made.
    pub revisions: u64,
    /// Number of checks of invariants.
    pub looks: u64,
    /// Simulated time of the whole run.
    pub simulated: Duration,
    /// Simulated time from the end of the faults until all members answered.
    pub converged_after: Duration,
    /// The longest time for which a member of a healthy quorum acknowledged no write, in percent of the limit.
    pub unserved_percent: u64,
    /// Faults and the cluster's reactions.
    pub coverage: Coverage,
}
