//! Figures from a member's metrics, and its work between two readings of them.

use crate::metrics::{buckets, label, least, means, pairs, value, whole};

/// The part of the syncs that are not slower than the shown time.
const SHARE: f64 = 0.99;

/// The steps of a backup, as the metrics name them.
pub const BACKUP_STEPS: [&str; 3] = ["journal", "snapshot", "cleanup"];

/// The figures in a member's metrics. etcd and kvd call them the same.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figures {
    /// Numbers of keys that were written and of reads, since the member started.
    puts: Option<f64>,
    reads: Option<f64>,
    /// How long syncs of the log took: limits in seconds, and how many were not above them.
    syncs: Vec<(f64, f64)>,
    /// The number of live keys.
    pub keys: Option<f64>,
    /// The number of open watches.
    pub watchers: Option<f64>,
    /// The limit of the database's size.
    pub quota_bytes: Option<f64>,
    /// When the process started, in seconds since 1970.
    pub started: Option<f64>,
    /// Time until the first of the member's certificates expires. Only kvd says it.
    pub certificate_seconds: Option<f64>,
    /// The weak certificates in use, each with its owner and its fault. Only kvd says it.
    pub weak_certificates: Vec<(String, String)>,
    /// What distinguishes members from clients at the peer port. Only kvd says it.
    pub peer_check: Option<String>,
    /// The term and the index of the last entry in its log. Only kvd says it.
    pub last_entry: Option<(u64, u64)>,
    /// The release of kvd.
    pub release: Option<String>,
    /// Whether an API server of Kubernetes compacts this store. Only kvd says it.
    pub is_compacted_by_kubernetes: bool,
    /// Whether the member says that too little space is left on its disk. Only kvd does.
    pub disk_is_nearly_full: bool,
    /// `None` unless the member has --backup-to.
    pub backups: Option<Backups>,
    /// The damage to its stored values.
    pub damage: Damage,
    /// The mean time that heartbeats to other members took, in seconds, by their ids in hexadecimal.
    pub round_trips: Vec<(String, f64)>,
    /// Sick members, and the last handover.
    pub leadership: Leadership,
}

/// A member's knowledge of sick members and handovers. Only kvd has it; ids are hexadecimal.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Leadership {
    /// Each sick member, with the cause.
    pub sick: Vec<(String, String)>,
    /// The last leader that handed over, its reason, and the seconds since.
    pub handover: Option<(String, String, f64)>,
    /// The members that do not respond to this one, or are too far away for its timeouts.
    pub unreached: Vec<String>,
    /// The members that respond to this one.
    pub reached: Vec<String>,
}

impl Leadership {
    /// Reads a member's metrics.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let sick = pairs(text, "kvd_member_sick").into_iter();
        let members = |end: &str| {
            let rests =
                text.lines().filter_map(|it| it.strip_prefix("kvd_member_reachable{member=\""));
            rests.filter_map(|rest| rest.strip_suffix(end)).map(str::to_owned).collect()
        };
        Self {
            unreached: members("\"} 0"),
            reached: members("\"} 1"),
            sick: sick.map(|(member, cause, _)| (member, cause)).collect(),
            handover: pairs(text, "kvd_leadership_handover_age_seconds").pop(),
        }
    }
}

/// The health of the backup, as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Backups {
    /// The age of the oldest write that the backup may lack.
    pub behind_seconds: f64,
    /// The number of times to which no restore can go back.
    pub gaps: f64,
    /// The steps whose last attempt failed.
    pub failing: Vec<&'static str>,
    /// The time up to which the backup has all writes, in seconds since 1970; `None` if the member knows of no backup.
    pub newest: Option<f64>,
}

/// The damage to a member's stored values.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Damage {
    /// Blocks that wait for a repair.
    pub blocks: f64,
    /// Blocks that were repaired since its start.
    pub repaired: f64,
    /// Values of which no copy is left.
    pub lost: f64,
    /// Bytes of a state that was set aside.
    pub aside_bytes: f64,
}

impl Damage {
    fn parse(text: &str) -> Self {
        let [blocks, repaired, lost, aside_bytes] =
            ["blocks", "repaired_blocks_total", "lost_values", "aside_bytes"]
                .map(|name| value(text, &format!("kvd_damage_{name}")).unwrap_or(0.0));
        Self { blocks, repaired, lost, aside_bytes }
    }
}

impl Backups {
    fn parse(text: &str) -> Option<Self> {
        value(text, "kvd_backup_enabled").filter(|enabled| *enabled > 0.0)?;
        let is_failing = |step: &&str| {
            value(text, &format!("kvd_backup_failing{{step=\"{step}\"}}"))
                .is_some_and(|it| it > 0.0)
        };
        Some(Self {
            behind_seconds: value(text, "kvd_backup_behind_seconds")?,
            gaps: value(text, "kvd_backup_gaps")?,
            failing: BACKUP_STEPS.into_iter().filter(is_failing).collect(),
            newest: value(text, "kvd_backup_newest_timestamp_seconds").filter(|time| *time > 0.0),
        })
    }
}

/// The work of a member between two readings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rates {
    /// Keys that were written.
    pub puts_per_second: Option<f64>,
    /// Ranges that were read.
    pub reads_per_second: Option<f64>,
    /// The time within which 99 % of the syncs ended.
    pub sync_p99_seconds: Option<f64>,
}

impl Figures {
    /// Reads a member's metrics.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        Self {
            puts: value(text, "etcd_mvcc_put_total"),
            reads: value(text, "etcd_mvcc_range_total"),
            syncs: buckets(text, "etcd_disk_wal_fsync_duration_seconds"),
            keys: value(text, "etcd_debugging_mvcc_keys_total"),
            watchers: value(text, "etcd_debugging_mvcc_watcher_total"),
            quota_bytes: value(text, "etcd_server_quota_backend_bytes"),
            started: value(text, "process_start_time_seconds"),
            certificate_seconds: least(text, "kvd_tls_certificate_expires_seconds"),
            weak_certificates: pairs(text, "kvd_tls_certificate_warning")
                .into_iter()
                .map(|(owner, fault, _)| (owner, fault))
                .collect(),
            last_entry: whole(text, "kvd_last_term").zip(whole(text, "kvd_last_index")),
            release: label(text, "kvd_release"),
            is_compacted_by_kubernetes: value(text, "kvd_compacted_by_kubernetes") == Some(1.0),
            peer_check: label(text, "kvd_tls_peer_check"),
            round_trips: means(text, "etcd_network_peer_round_trip_time_seconds"),
            backups: Backups::parse(text),
            damage: Damage::parse(text),
            leadership: Leadership::parse(text),
            disk_is_nearly_full: value(text, "kvd_disk_nearly_full").is_some_and(|it| it > 0.0),
        }
    }

    /// The time within which 99 % of all syncs since the member's start ended.
    #[must_use]
    pub fn sync_p99_seconds(&self) -> Option<f64> {
        let none: Vec<_> = self.syncs.iter().map(|(limit, _)| (*limit, 0.0)).collect();
        quantile(&none, &self.syncs)
    }

    /// The work since an earlier reading. A member that was restarted meanwhile counts from zero, so it has none yet.
    #[must_use]
    pub fn since(&self, before: &Self, seconds: f64) -> Rates {
        let rate = |now: Option<f64>, before: Option<f64>| {
            Some((now? - before?) / seconds).filter(|rate| rate.is_finite() && *rate >= 0.0)
        };
        Rates {
            puts_per_second: rate(self.puts, before.puts),
            reads_per_second: rate(self.reads, before.reads),
            sync_p99_seconds: quantile(&before.syncs, &self.syncs),
        }
    }
}

/// The time within which 99 % of the new values are, as Prometheus computes it: values are taken to be spread evenly
/// over their bucket. `None` if there are no new values.
fn quantile(before: &[(f64, f64)], now: &[(f64, f64)]) -> Option<f64> {
    if before.len() != now.len() {
        return None;
    }
    let new = now.iter().zip(before).map(|((limit, now), (_, before))| (*limit, now - before));
    let all = new.clone().next_back()?.1;
    let rank = all * SHARE;
    let (mut lower, mut below) = (0.0, 0.0);
    for (limit, count) in new {
        if all > 0.0 && count >= rank {
            // Nothing is known about values above the last limit.
            let is_open = limit.is_infinite() || count <= below;
            return Some(if is_open {
                lower
            } else {
                lower + (limit - lower) * (rank - below) / (count - below)
            });
        }
        (lower, below) = (limit, count);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(puts: u32, syncs: [u32; 3]) -> Figures {
        let [first, second, all] = syncs;
        let name = "etcd_disk_wal_fsync_duration_seconds_bucket";
        Figures::parse(&format!(
            "etcd_mvcc_put_total {puts}\n{name}{{le=\"0.001\"}} {first}\n{name}{{le=\"0.002\"}} {second}\n\
             {name}{{le=\"+Inf\"}} {all}\n"
        ))
    }

    #[test]
    fn a_backup_has_a_time_once_it_is_written() {
        let newest = |time: &str| {
            let text = format!(
                "kvd_backup_enabled 1\nkvd_backup_behind_seconds 3\nkvd_backup_gaps 0\n\
                 kvd_backup_newest_timestamp_seconds {time}\n"
            );
            Figures::parse(&text).backups.unwrap().newest
        };
        assert_eq!((newest("0.0"), newest("1700000000")), (None, Some(1.7e9)));
    }

    #[test]
    fn rates_are_differences() {
        let rates = figures(150, [10, 110, 110]).since(&figures(50, [10, 10, 10]), 2.0);
        assert_eq!((rates.puts_per_second, rates.reads_per_second), (Some(50.0), None));
        let p99 = rates.sync_p99_seconds.unwrap();
        assert!((p99 - 0.00199).abs() < 1e-9, "{p99}");
    }

    #[test]
    fn a_restarted_member_has_no_rates_yet() {
        let rates = figures(1, [1, 1, 1]).since(&figures(50, [9, 9, 9]), 2.0);
        assert_eq!(rates, Rates::default());
        let first = figures(1, [1, 1, 1]).since(&Figures::default(), 2.0);
        assert_eq!(first, Rates::default());
    }

    #[test]
    fn times_above_the_last_limit_are_shown_as_the_limit() {
        let slow = figures(0, [0, 0, 5]).since(&figures(0, [0, 0, 0]), 1.0);
        assert_eq!(slow.sync_p99_seconds, Some(0.002));
        let idle = figures(0, [3, 4, 5]).since(&figures(0, [3, 4, 5]), 1.0);
        assert_eq!(idle.sync_p99_seconds, None);
    }
}
