//! The reasons for which a leader hands over.

/// Why a member should not lead. A later variant is graver than an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// An operator, or a member that repairs its log, has asked for another leader.
    Requested,
    /// It runs with `--avoid-leadership`.
    Avoided,
    /// Its syncs take ten times as long as another voter's.
    DiskSlow,
    /// Its disk is full, or nearly so.
    DiskFull,
    /// It cannot call other members, although their calls arrive.
    CutOff,
    /// Other members cannot call it, although its calls arrive.
    Unreachable,
    /// A write or a sync does not return.
    DiskStalled,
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
        Self::DiskSlow,
        Self::DiskFull,
        Self::CutOff,
        Self::Unreachable,
        Self::DiskStalled,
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
            Self::DiskSlow => "disk_slow",
            Self::DiskFull => "disk_full",
            Self::CutOff => "cut_off",
            Self::Unreachable => "unreachable",
            Self::DiskStalled => "disk_stalled",
            Self::Diverged => "diverged",
            Self::Removed => "removed",
            Self::Stopping => "stopping",
        }
    }

    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }

    /// Whether it is a fault of the member's disk or network, which may come and go.
    pub(crate) fn is_sickness(self) -> bool {
        (Self::DiskSlow..=Self::DiskStalled).contains(&self)
    }
}
