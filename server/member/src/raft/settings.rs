//! openraft's settings.

use crate::presence::millis;
use crate::timing::Timing;

/// Milliseconds that stand for no limit: a year.
const NEVER_MS: u64 = 365 * 24 * 3600 * 1000;

/// openraft's timers are off, because they are fixed at the start: they follow no measured round trip, and count this
/// process's own pauses. `lead.rs` and `election.rs` do their work.
///
/// The longest election timeout is also the lease of a leader, without which it takes no writes and its followers vote
/// for others. So it never ends by itself.
pub(super) fn openraft_config(timing: Timing) -> Result<openraft::Config, openraft::ConfigError> {
    let config = openraft::Config {
        cluster_name: "kvd".to_owned(),
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        election_timeout_max: NEVER_MS,
        install_snapshot_timeout: NEVER_MS,
        // A successor waits this long for its disk to have the last entries.
        election_timeout_min: millis(timing.election),
        // A heartbeat that takes longer is logged.
        heartbeat_interval: millis(timing.election / 2),
        // Less than an interval, or a late heartbeat would suppress the next one.
        heartbeat_min_interval: Some(millis(timing.heartbeat / 2)),
        enable_leader_restore: Some(false),
        // A member whose disk was set back is sent the missing entries again. It takes part in no election until then.
        allow_log_reversion: Some(true),
        max_payload_entries: 1024,
        max_append_entries: Some(4096),
        api_batch_capacity: Some(4096),
        api_channel_size: Some(4096),
        notification_channel_size: Some(65_536),
        state_machine_channel_size: Some(65_536),
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX / 2,
        purge_batch_size: 1024,
        backoff: Some(format!("10ms 20ms ...{}ms", millis(timing.stall()))),
        ..openraft::Config::default()
    };
    config.validate()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_the_flags_allow_is_a_setting() {
        for heartbeat_ms in [1, 2, 3, 10, 99, 100, 1_000, 10_000] {
            for election_ms in [5 * heartbeat_ms, 10 * heartbeat_ms, 50_000] {
                let settings = openraft_config(Timing::new(heartbeat_ms, election_ms));
                assert!(settings.is_ok(), "{heartbeat_ms}, {election_ms}: {settings:?}");
            }
        }
    }
}
