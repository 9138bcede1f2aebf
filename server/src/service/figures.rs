//! Updates the figures of the node and the process, then writes all metrics: for `/metrics`, and for a survey.

use std::time::Duration;
use std::{fmt, fs};

use kvd_core::command::{Limits, UNLIMITED};
use kvd_core::ids::MemberId;
use kvd_core::quota::Quota;
use kvd_member::error::Unavailable;
use kvd_member::handover::{Reason, Record};
use kvd_member::node::{Node, Status};
use kvd_member::refusals::Refused;
use kvd_proto::members::ProgressReply;
use kvd_telemetry::metrics::{Figures, Follower, MemberFigures, Metrics, QuotaRow};
use parking_lot::Mutex;

use super::convert::maintenance::quota_bytes;

/// Some series are removed and set anew for each answer, so an answer on another thread could lack them.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// The metrics of a node with this status, in Prometheus' text format.
pub(crate) fn text(node: &Node, metrics: &Metrics, status: &Status) -> Result<String, fmt::Error> {
    let _turn = ONE_AT_A_TIME.lock();
    set_node(metrics.figures(), status);
    let differ = status.state_differs.iter().map(|(id, odd)| (id.to_string(), *odd));
    metrics.members().set_state_differs(differ);
    metrics
        .members()
        .set_reachable(node.reachable().into_iter().map(|(id, it)| (id.to_string(), it)));
    let seen = node.members().progress_seen_here().unwrap_or_default();
    metrics.members().set_followers(followers(&seen));
    metrics.quotas().set(node.writer().quotas().into_iter().map(quota_row));
    set_handovers(metrics.members(), &node.handovers());
    set_process(metrics.figures());
    metrics.figures().compacted_by_kubernetes.set(node.is_compacted_by_kubernetes().into());
    let alarms = status.alarms.iter().map(|(member, kind)| (member.to_string(), kind.name()));
    metrics.members().set_alarms(alarms);
    metrics.figures().compacted.set(status.compacted.map_or(0, |revision| revision.0));
    metrics.figures().keys.set(signed(status.keys));
    let version = status.cluster_version;
    metrics.set_cluster_version(version.map(|it| format!("{}.{}", it.major, it.minor)));
    metrics.prometheus_text()
}

/// The other members as the leader sees them.
fn followers(seen: &ProgressReply) -> impl Iterator<Item = Follower> {
    let others = seen.members.iter().filter(|member| member.member_id != seen.leader);
    others.map(|member| Follower {
        member: MemberId(member.member_id).to_string(),
        lag: signed(seen.last.saturating_sub(member.matched)),
        silent_seconds: member.silent_ms.map(|ms| Duration::from_millis(ms).as_secs_f64()),
        snapshot_bytes: member.snapshot.map(|snapshot| signed(snapshot.sent_bytes)),
    })
}

fn quota_row((quota, refused): (Quota, Refused)) -> QuotaRow {
    let Limits { bytes, keys, rate } = quota.limits;
    let limits = [("bytes", bytes), ("keys", keys), ("rate", rate)];
    QuotaRow {
        scope: quota.scope.kind(),
        // A prefix need not be text, and two prefixes must not get the same label.
        name: quota.scope.name().escape_ascii().to_string(),
        used: [("bytes", quota.usage.bytes), ("keys", quota.usage.keys)],
        limits: limits.map(|(resource, limit)| (resource, (limit != UNLIMITED).then_some(limit))),
        refused: [("full", refused.full), ("rate", refused.rate)],
    }
}

fn set_handovers(figures: &MemberFigures, record: &Record) {
    figures.set_sick(record.sick.iter().map(|(member, cause)| (member.to_string(), cause.name())));
    // Counters begin at zero, or a rate would miss the first handover.
    let count = |reason: Reason| (reason.name(), record.counts.get(&reason).copied().unwrap_or(0));
    let last = record.last.map(|it| (it.from.to_string(), it.reason.name(), it.at.elapsed()));
    figures.set_handovers(Reason::ALL.into_iter().map(count), last);
}

fn set_node(figures: &Figures, status: &Status) {
    let leads = status.leader == Some(status.header.member_id);
    figures.has_leader.set(i64::from(status.leader.is_some()));
    figures.is_leader.set(i64::from(leads));
    figures.is_learner.set(i64::from(status.is_learner));
    figures.proposals_committed.set(signed(status.committed.0));
    figures.proposals_applied.set(signed(status.applied.0));
    figures.proposals_pending.set(signed(status.proposals_pending));
    figures.set_proposals_failed(status.proposals_failed);
    figures.set_leader_changes(status.leader_changes);
    figures.set_snapshot_sent_bytes(status.snapshot_sent_bytes);
    figures.quota_bytes.set(quota_bytes(status.quota_bytes));
    figures.quota_nearly_used.set(i64::from(status.is_quota_nearly_used));
    figures.disk_nearly_full.set(i64::from(status.is_disk_nearly_full));
    figures.sick.set(i64::from(matches!(status.hindrance, Some(Unavailable::Sick(_)))));
    figures.disk_stalled_seconds.set(status.disk_stalled.as_secs_f64());
    figures.disk_used_bytes.set(signed(status.disk_used_bytes));
    figures.db_bytes.set(signed(status.db_size));
    figures.watch_streams.set(signed(status.watches.streams as u64));
    figures.watchers.set(signed(status.watches.watchers as u64));
    figures.slow_watchers.set(signed(status.watches.lagging as u64));
    figures.pending_events.set(signed(status.pending_events as u64));
    figures.watch_lag_revisions.set(status.watches.lag_revisions);
    figures.revision.set(status.revision.0);
    figures.last_index.set(signed(status.last.0));
    figures.last_term.set(signed(status.last_term.0));
    figures.purged.set(signed(status.purged.0));
    figures.checkpoint.set(signed(status.checkpoint.0));
    figures.compaction_blocked_seconds.set(signed(status.compaction_waited.as_secs()));
    figures.damaged_blocks.set(signed(status.damaged_blocks));
    figures.set_repaired_blocks(status.repaired_blocks);
    figures.lost_values.set(signed(status.lost_values));
    figures.request_sessions.set(signed(status.requests.sessions as u64));
    figures.request_answers.set(signed(status.requests.answers as u64));
    figures.db_in_use_bytes.set(signed(status.db_size_in_use));
}

/// Reads the figures of the process from `/proc`. Those that cannot be read keep their last value.
fn set_process(figures: &Figures) {
    if let Ok(stat) = fs::read_to_string("/proc/self/stat")
        && let Some(usage) = Usage::parse(&stat)
    {
        figures.set_cpu_seconds(usage.cpu_seconds);
        figures.virtual_bytes.set(usage.virtual_bytes);
        figures.resident_bytes.set(usage.resident_bytes);
        if let Some(booted) = booted_at() {
            figures.start_seconds.set(booted + usage.started_after_boot);
        }
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // Reading the directory opens one more descriptor.
        figures.open_fds.set(signed(open.count() as u64).saturating_sub(1));
    }
    figures.max_fds.set(descriptors_max());
}

/// The limit of open descriptors of the process.
pub(crate) fn descriptors_max() -> i64 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.map_or(i64::MAX, signed)
}

/// Resource usage of the process.
#[derive(Debug, PartialEq)]
struct Usage {
    cpu_seconds: f64,
    started_after_boot: f64,
    virtual_bytes: i64,
    resident_bytes: i64,
}

impl Usage {
    /// Parses `/proc/self/stat`. The name in brackets may contain any character, so fields are counted from its end.
    #[expect(clippy::cast_precision_loss, reason = "ticks of a process stay far below 2^52")]
    fn parse(stat: &str) -> Option<Self> {
        let (_, fields) = stat.rsplit_once(") ")?;
        let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
        let number = |place: usize| fields.get(place).and_then(|field| field.parse::<u64>().ok());
        let ticks = rustix::param::clock_ticks_per_second() as f64;
        let resident_pages = number(21)?;
        Some(Self {
            cpu_seconds: (number(11)? + number(12)?) as f64 / ticks,
            started_after_boot: number(19)? as f64 / ticks,
            virtual_bytes: signed(number(20)?),
            resident_bytes: signed(resident_pages * rustix::param::page_size() as u64),
        })
    }
}

/// The boot time of the machine, in seconds since 1970.
fn booted_at() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse().ok())
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_line_is_read_behind_any_name() {
        let stat = "7 (a) b) c) S 1 7 7 0 -1 0 1 2 3 4 150 50 5 6 20 0 3 0 1000 4096 2 0";
        let usage = Usage::parse(stat).unwrap();
        let ticks = rustix::param::clock_ticks_per_second() as f64;
        assert_eq!(usage.cpu_seconds, 200.0 / ticks);
        assert_eq!(usage.started_after_boot, 1000.0 / ticks);
        assert_eq!(usage.virtual_bytes, 4096);
        assert_eq!(usage.resident_bytes, 2 * rustix::param::page_size() as i64);
        assert_eq!(Usage::parse("nonsense"), None);
    }

    #[test]
    fn the_own_process_is_measured() {
        let figures = Figures::default();
        set_process(&figures);
        assert!(figures.resident_bytes.get() > 0);
        assert!(figures.open_fds.get() > 0);
        assert!(figures.start_seconds.get() > 1e9);
    }
}
