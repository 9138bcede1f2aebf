//! Figures of the backups that the cluster writes by itself.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Figures of the backups that the cluster writes by itself. Only the leader writes them; the others show zeros.
#[derive(Clone, Debug, Default)]
pub struct BackupMeters {
    enabled: Gauge,
    newest: Gauge,
    behind: Gauge,
    checked: Gauge,
    gaps: Gauge,
    failing: Family<[(&'static str, &'static str); 1], Gauge>,
    failures: Counter<u64, AtomicU64>,
}

impl BackupMeters {
    /// Notes that this member writes backups whenever it leads.
    pub fn enable(&self) {
        self.enabled.set(1);
    }

    /// Shows the time up to which the backup has all writes and its age, when the last snapshot was read back whole,
    /// and the number of gaps.
    pub fn show(
        &self,
        reaches: Option<SystemTime>,
        behind: Duration,
        checked: Option<SystemTime>,
        gaps: usize,
    ) {
        self.newest.set(reaches.map_or(0, seconds));
        self.behind.set(i64::try_from(behind.as_secs()).unwrap_or(i64::MAX));
        self.checked.set(checked.map_or(0, seconds));
        self.gaps.set(i64::try_from(gaps).unwrap_or(i64::MAX));
    }

    /// Shows whether the last attempt of a step failed.
    pub fn failing(&self, step: &'static str, is_failing: bool) {
        self.failing.get_or_create(&[("step", step)]).set(is_failing.into());
    }

    /// Notes that writing or checking a backup failed.
    pub fn failed(&self) {
        self.failures.inc();
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Time up to which the backup has all writes, in seconds since 1970; 0 if this member writes none";
        registry.register("kvd_backup_newest_timestamp_seconds", help, self.newest.clone());
        let help = "Time when the last snapshot of the backup was read back and found to be whole, in seconds since 1970";
        registry.register("kvd_backup_checked_timestamp_seconds", help, self.checked.clone());
        let help = "Age of the time up to which the backup has all writes, or else the time for which this member has led";
        registry.register("kvd_backup_behind_seconds", help, self.behind.clone());
        let help = "Periods within the retention to which the backup cannot go back";
        registry.register("kvd_backup_gaps", help, self.gaps.clone());
        let help = "1 if the last attempt of this step of the backup failed";
        registry.register("kvd_backup_failing", help, self.failing.clone());
        let help = "1 if this member writes backups whenever it leads";
        registry.register("kvd_backup_enabled", help, self.enabled.clone());
        let help = "Backups that could not be written or checked";
        registry.register("kvd_backup_failures", help, self.failures.clone());
    }
}

fn seconds(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
