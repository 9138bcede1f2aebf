//! The reasons for which a leader hands over.

use crate::health::Sickness::{self, CutOff, DiskFull, DiskSlow, DiskStalled, Unreachable};

/// Why a member should not lead. A later variant is graver than an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// An operator, or a member that repairs its log, has asked for another leader.
    Requested,
    /// It runs with `--avoid-leadership`.
    Avoided,
    /// Its disk or its network is worse than another voter's.
    Sick(Sickness),
    /// Its state differs from the majority's.
    Diverged,
    /// It is to be removed from the cluster.
    Removed,
    /// Its process stops.
    Stopping,
}

impl Reason {
    /// All reasons.
    pub const ALL: [Self; 10] = [
        Self::Requested,
        Self::Avoided,
        Self::Sick(DiskSlow),
        Self::Sick(DiskFull),
        Self::Sick(CutOff),
        Self::Sick(Unreachable),
        Self::Sick(DiskStalled),
        Self::Diverged,
        Self::Removed,
        Self::Stopping,
    ];

    /// Its name in the log, in metrics, and between members.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Avoided => "avoided",
            Self::Sick(DiskSlow) => "disk_slow",
            Self::Sick(DiskFull) => "disk_full",
            Self::Sick(CutOff) => "cut_off",
            Self::Sick(Unreachable) => "unreachable",
            Self::Sick(DiskStalled) => "disk_stalled",
            Self::Diverged => "diverged",
            Self::Removed => "removed",
            Self::Stopping => "stopping",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }

    /// Whether it is a fault of the member's disk or network, which may come and go.
    pub(crate) fn is_sickness(self) -> bool {
        matches!(self, Self::Sick(_))
    }
}
