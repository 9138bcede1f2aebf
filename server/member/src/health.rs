//! This member's own health: what it knows of its disk and of its links, and whether clients should use another member.
//!
//! Any thread may ask, and no call waits for the disk. `health/disk.rs` measures, `health/verdict.rs` decides, and
//! `tasks/health.rs` connects the two.

pub(crate) mod disk;
pub(crate) mod verdict;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvd_proto::peer::HealthReport;
use kvd_storage::space::Level;
use tokio::sync::watch;

pub use self::disk::DiskHealth;
use self::disk::DiskWatch;
use crate::limits::STALL_MIN;

/// Why a member cannot do its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Sickness {
    /// A write or a sync does not return.
    #[error("this member's disk is stalled")]
    DiskStalled,
    /// The disk works, but does not keep up with the cluster's writes.
    #[error("this member's disk is too slow to keep up with the cluster")]
    DiskSlow,
    /// The log accepts no entries.
    #[error("this member's disk is full")]
    DiskFull,
    /// Its own calls arrive, but the other members' calls do not.
    #[error("the other members cannot reach this member")]
    Unreachable,
    /// The other members have a leader, but its calls to that leader do not arrive.
    #[error("this member cannot reach the leader")]
    CutOff,
}

/// Whether clients should use this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// They should.
    #[default]
    Healthy,
    /// Its health checks fail, but requests wait, because the other members cannot serve without it.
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
    stall_limit: Duration,
    link: Mutex<Option<Sickness>>,
    condition: watch::Sender<Condition>,
}

impl Health {
    /// The health of a member with this election timeout. Operators raise that timeout for slow disks, so the limit for
    /// a stall follows it.
    pub(crate) fn new(space: watch::Receiver<Level>, election: Duration) -> Self {
        let inner = SharedHealth {
            disk: DiskWatch::new(space),
            stall_limit: STALL_MIN.max(election / 2),
            link: Mutex::new(None),
            condition: watch::Sender::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The state of the disk at this moment.
    pub(crate) fn disk(&self) -> DiskHealth {
        self.inner.disk.read()
    }

    /// Where the threads that use the disk record their waits.
    pub(crate) fn disk_watch(&self) -> &DiskWatch {
        &self.inner.disk
    }

    /// The wait from which a disk counts as stalled.
    pub(crate) fn stall_limit(&self) -> Duration {
        self.inner.stall_limit
    }

    /// This member's health, as other members are told.
    pub(crate) fn report(&self) -> HealthReport {
        HealthReport { sick: self.condition() != Condition::Healthy, ..self.disk().into() }
    }

    /// Records a fault of the network, or its end. Set one only if the other members serve without this one.
    pub(crate) fn set_link(&self, fault: Option<Sickness>) {
        *self.inner.link.lock().unwrap_or_else(PoisonError::into_inner) = fault;
    }

    pub(crate) fn link(&self) -> Option<Sickness> {
        *self.inner.link.lock().unwrap_or_else(PoisonError::into_inner)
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
