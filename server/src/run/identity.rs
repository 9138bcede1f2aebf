//! Determines the ids of the member and its cluster, and the members to start with. An existing data directory stores
//! the ids; for a new one they come from the flags or the running cluster. As in etcd, a member with data ignores the
//! `--initial-…` flags.
//!
//! A data directory whose cluster was never formed counts as new. So after a start with wrong flags, a start with the
//! right ones works.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::anyhow;
use kvd_config::{ClusterState, Config};
use kvd_core::ids::{ClusterId, Incarnation, MemberId};
use kvd_core::member_id;
use kvd_member::Dialer;
use kvd_member::lifecycle::{self, Joined};
use kvd_storage::datadir::{DataDir, FoundLog, Identity};

use super::random_number;
use super::world::SEGMENT_BYTES;

/// Peer URLs of each member.
type Members = BTreeMap<MemberId, Vec<String>>;

/// The identity in the data directory, which is created if it is new, and the members to start with. `log` is the
/// directory of the log, if it is outside the data directory.
pub(super) async fn identity(
    config: &Config,
    data_dir: &mut DataDir,
    log: Option<&Path>,
    dialer: &Dialer,
) -> anyhow::Result<(Identity, Members)> {
    let log = log.unwrap_or_else(|| data_dir.wal()).to_owned();
    if let Some(identity) = data_dir.identity()
        && was_used(data_dir, &log, identity.member)?
    {
        return Ok((identity, members_of(config, identity.cluster, dialer).await));
    }
    config.verify_bootstrap(|url| dialer.place(url))?;
    let Joined { cluster_id, member_id, members } = match config.initial_cluster_state {
        ClusterState::New => found(config, dialer).await?,
        ClusterState::Existing => {
            lifecycle::join(dialer, &config.initial_cluster, config.listed_peer_urls()).await?
        }
    };
    match data_dir.identity() {
        Some(known) if (known.cluster, known.member) == (cluster_id, member_id) => {
            return Ok((known, members));
        }
        Some(known) => {
            tracing::info!(cluster = %known.cluster, "the cluster of this data directory was never formed; the directory is created anew");
            data_dir.abandon(&log)?;
        }
        None => {}
    }
    let incarnation = Incarnation(random_number()?.max(1));
    data_dir.create(Identity { cluster: cluster_id, member: member_id, incarnation })?;
    let identity = data_dir.identity();
    let identity = identity.ok_or_else(|| anyhow!("a new data directory lost its identity"))?;
    Ok((identity, members))
}

/// Whether the directory's member has taken part in its cluster. A missing log is reported later, with a remedy.
fn was_used(data_dir: &DataDir, log: &Path, member: MemberId) -> anyhow::Result<bool> {
    if !data_dir.may_be_unused()? {
        return Ok(true);
    }
    Ok(match data_dir.find_log(log)? {
        FoundLog::Nothing => false,
        FoundLog::NotOurs => true,
        FoundLog::Own(_held) => lifecycle::took_part(data_dir.disk(), log, SEGMENT_BYTES, member)?,
    })
}

/// The members of the directory's cluster. They are only used while the log is empty.
async fn members_of(config: &Config, cluster: ClusterId, dialer: &Dialer) -> Members {
    let founders = founders(config);
    let described = member_id::cluster(founders.keys());
    match config.initial_cluster_state {
        ClusterState::New => {
            if cluster != described {
                tracing::info!(
                    %cluster, %described,
                    "the --initial-… flags describe another cluster; they are ignored, as this member has data"
                );
            }
            founders
        }
        ClusterState::Existing => {
            let known = lifecycle::members_now(dialer, &config.initial_cluster, cluster).await;
            known.unwrap_or(founders)
        }
    }
}

/// The identity of a founder of the cluster that the flags describe. Fails if the named members already belong to
/// another cluster.
async fn found(config: &Config, dialer: &Dialer) -> anyhow::Result<Joined> {
    let members = founders(config);
    let cluster_id = member_id::cluster(members.keys());
    let own = config.listed_peer_urls();
    lifecycle::ensure_not_founded(dialer, &config.initial_cluster, own, cluster_id).await?;
    let member_id = member_id::founding_member(own, &config.initial_cluster_token);
    Ok(Joined { cluster_id, member_id, members })
}

fn founders(config: &Config) -> Members {
    member_id::founders(&config.initial_cluster, &config.initial_cluster_token)
}
