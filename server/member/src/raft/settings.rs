//! openraft's settings, derived from the operator's.

use kvd_core::ids::MemberId;

/// How this member takes part in consensus.
#[derive(Clone, Debug)]
pub(crate) struct RaftConfig {
    /// This member.
    pub(crate) member_id: MemberId,
    /// Milliseconds between heartbeats.
    pub(crate) heartbeat_ms: u64,
    /// Milliseconds without a leader after which members stand for election; etcd's election timeout.
    pub(crate) election_ms: u64,
}

/// openraft's settings, derived from etcd's two flags: taken word by word, openraft would refuse them or elect slowly.
///
/// An openraft member first waits until the lease of the last leader has expired, which takes the greater of the two
/// timeouts, and then for a time between the two. With 0.3 and 0.7 × the flag's time, it stands for election after 1.0
/// to 1.4 × that time; an etcd member after 1 to 2 × that time.
///
/// openraft gives a heartbeat up after its `heartbeat_interval`, so a more distant follower would never confirm its
/// leader. Therefore `Raft::run` triggers the heartbeats, and that setting is only their timeout.
pub(super) fn openraft_config(
    config: &RaftConfig,
) -> Result<openraft::Config, openraft::ConfigError> {
    let election_min = (config.election_ms * 3 / 10).max(config.heartbeat_ms + 1);
    let election_max = (config.election_ms * 7 / 10).max(election_min + 1);
    let heartbeat = config.heartbeat_ms;
    let config = openraft::Config {
        cluster_name: "kvd".to_owned(),
        heartbeat_interval: heartbeat,
        election_timeout_min: election_min,
        election_timeout_max: election_max,
        enable_heartbeat: false,
        // Less than an interval, or a late heartbeat would suppress the next one.
        heartbeat_min_interval: Some(if heartbeat * 5 / 2 + 1 < election_min {
            heartbeat / 2
        } else {
            0
        }),
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: Some(config.election_ms * 5 / 2),
        enable_leader_restore: Some(false),
        // A member whose disk was set back is sent the missing entries again. It takes part in no election until then.
        allow_log_reversion: Some(true),
        max_payload_entries: 1024,
        max_append_entries: Some(4096),
        api_batch_capacity: 4096,
        api_batch_linger_ms: 0,
        api_channel_size: Some(4096),
        notification_channel_size: Some(65_536),
        state_machine_channel_size: Some(65_536),
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX / 2,
        purge_batch_size: 1024,
        install_snapshot_timeout: 600_000,
        backoff: "10ms 20ms ...500ms".to_owned(),
        ..openraft::Config::default()
    };
    // openraft checks its election timer every fifth of this time, which must not exceed a heartbeat.
    let timeout = (election_min - 1).min(4 * heartbeat);
    // The validation is about the time between heartbeats.
    Ok(openraft::Config { heartbeat_interval: timeout, ..config.validate()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_the_flags_allow_is_a_setting() {
        for heartbeat_ms in [1, 2, 3, 10, 99, 100, 1_000, 10_000] {
            for election_ms in [5 * heartbeat_ms, 10 * heartbeat_ms, 50_000] {
                let config = RaftConfig { member_id: MemberId(1), heartbeat_ms, election_ms };
                let settings = openraft_config(&config);
                assert!(settings.is_ok(), "{config:?}: {settings:?}");
                let Ok(settings) = settings else { continue };
                let (least, most) = (settings.election_timeout_min, settings.election_timeout_max);
                assert!(least + most >= election_ms - 1, "{config:?}: too soon");
                assert!(2 * most <= election_ms * 7 / 5 + 2, "{config:?}: too late");
            }
        }
    }
}
