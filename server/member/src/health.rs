//! This member's own health: what it knows of its disk and of its links, and whether clients should use another member.
//!
//! Any thread may ask, and no call waits for the disk. `health/disk.rs` measures, and `verdict` decides.

pub(crate) mod disk;

use std::sync::Arc;

use kvd_proto::peer::HealthReport;
use kvd_storage::space::SpaceWatch;
use tokio::sync::watch;

pub use self::disk::DiskHealth;
use self::disk::DiskWatch;
use crate::presence::Presence;
use crate::timing::Timing;

/// Why a member cannot do its job. A later variant is graver than an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Sickness {
    /// Its syncs take ten times as long as another voter's.
    #[error("this member's disk is too slow to keep up with the cluster")]
    DiskSlow,
    /// Its disk is full, or nearly so.
    #[error("this member's disk is full")]
    DiskFull,
    /// It cannot call other members, although their calls arrive.
    #[error("this member cannot reach the leader")]
    CutOff,
    /// Other members cannot call it, although its calls arrive.
    #[error("the other members cannot reach this member")]
    Unreachable,
    /// A write or a sync does not return.
    #[error("this member's disk is stalled")]
    DiskStalled,
}

/// Whether clients should use this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// They should.
    #[default]
    Healthy,
    /// Its health checks fail, but it serves as well as it can.
    Unready(Sickness),
    /// Its health checks fail, and it refuses requests, because the other members can serve them.
    Sick(Sickness),
}

impl Condition {
    /// Why health checks fail, if they do.
    #[must_use]
    pub fn cause(self) -> Option<Sickness> {
        match self {
            Self::Healthy => None,
            Self::Unready(cause) | Self::Sick(cause) => Some(cause),
        }
    }

    /// Why requests are refused, if they are.
    #[must_use]
    pub fn sickness(self) -> Option<Sickness> {
        if let Self::Sick(cause) = self { Some(cause) } else { None }
    }
}

/// A handle to the member's health; clones share it.
#[derive(Clone)]
pub(crate) struct Health {
    inner: Arc<SharedHealth>,
}

struct SharedHealth {
    disk: DiskWatch,
    condition: watch::Sender<Condition>,
}

impl Health {
    pub(crate) fn new(volume: Arc<SpaceWatch>, timing: Timing, presence: Presence) -> Self {
        let (disk, condition) =
            (DiskWatch::new(volume, timing, presence), watch::Sender::default());
        Self { inner: Arc::new(SharedHealth { disk, condition }) }
    }

    /// The state of the disk at this moment.
    pub(crate) fn disk(&self) -> DiskHealth {
        self.inner.disk.read()
    }

    /// Where the threads that use the disk record their waits.
    pub(crate) fn disk_watch(&self) -> &DiskWatch {
        &self.inner.disk
    }

    /// The limits for waits for the disk.
    pub(crate) fn timing(&self) -> Timing {
        self.inner.disk.timing
    }

    /// This member's health, as other members are told.
    pub(crate) fn report(&self) -> HealthReport {
        HealthReport { sick: self.condition() != Condition::Healthy, ..self.disk().into() }
    }

    pub(crate) fn condition(&self) -> Condition {
        *self.inner.condition.borrow()
    }

    pub(crate) fn conditions(&self) -> watch::Receiver<Condition> {
        self.inner.condition.subscribe()
    }

    pub(crate) fn set_condition(&self, condition: Condition) {
        self.inner.condition.send_replace(condition);
    }

    /// Why this member refuses requests, if it does.
    pub(crate) fn sickness(&self) -> Option<Sickness> {
        self.condition().sickness()
    }

    /// Returns once this member refuses requests.
    pub(crate) async fn sick(&self) -> Sickness {
        let mut conditions = self.conditions();
        loop {
            if let Some(cause) = conditions.borrow_and_update().sickness() {
                return cause;
            }
            // The sender lives in `self`, so waiting can only end with a change.
            let _changed = conditions.changed().await;
        }
    }
}
