//! Prepares changes of users, roles, quotas and alarms for the log.

use kvd_core::auth::{Auth, AuthChange};
use kvd_core::command::Command;
use kvd_core::excess::check_command;

use super::Reader;
use crate::cluster::{Cluster, has_started};
use crate::error::{RequestError, Unavailable};
use crate::peer::identity::{AUTH_SINCE, BOUNDS_SINCE, QUOTAS_SINCE};

/// Something that earlier releases cannot read in the log.
struct Feature {
    name: &'static str,
    /// The first minor version of the protocol that has it.
    since: u32,
    /// The error while a member runs an earlier one.
    refusal: Unavailable,
}

const USERS: Feature =
    Feature { name: "users and roles", since: AUTH_SINCE, refusal: Unavailable::NotCapable };

const QUOTAS: Feature =
    Feature { name: "quotas", since: QUOTAS_SINCE, refusal: Unavailable::QuotasUnknown };

/// Refuses a command that exceeds a limit or that a member could not read, and chooses its form in the log.
pub(super) async fn prepare(
    cluster: &Cluster,
    reader: &Reader,
    command: &mut Command,
) -> Result<(), RequestError> {
    if check_command(&cluster.view(), command).is_err() {
        // A client may have made room a moment ago, through another member.
        check_command(&reader.barrier().await?, command)?;
    }
    // Once the state has users or quotas, every member knows them.
    match command {
        Command::Auth(change) => {
            if **cluster.view().auth() == Auth::default() {
                ensure_known(cluster, &USERS).await?;
            }
            keep_token_key_private(cluster, change).await;
        }
        Command::Quota(_) if cluster.view().quotas().is_empty() => {
            ensure_known(cluster, &QUOTAS).await?;
        }
        _ => {}
    }
    Ok(())
}

/// Refuses unless all members support a feature.
async fn ensure_known(cluster: &Cluster, feature: &Feature) -> Result<(), RequestError> {
    let (view, what) = (cluster.view(), feature.name);
    for (member, version) in cluster.ask_versions().await {
        let name = cluster.name_of(member);
        match version {
            Some(version) if version >= feature.since => {}
            Some(_) => {
                tracing::warn!(%member, name, "this member's release does not support {what}");
                return Err(feature.refusal.into());
            }
            // It has no data yet. If it starts with an earlier release, it stops at what it cannot read.
            None if !has_started(&view, member) => {}
            None => {
                tracing::warn!(%member, name, "this member does not respond, so it may not support {what}");
                return Err(Unavailable::MemberSilent.into());
            }
        }
    }
    Ok(())
}

/// Marks the secret of a change that turns authentication on as private, if no member writes it into files.
async fn keep_token_key_private(cluster: &Cluster, change: &mut AuthChange) {
    let AuthChange::Enable { token_key } = change else { return };
    if !cluster.members_know(BOUNDS_SINCE) {
        // Otherwise a member that has just started would cause the first tokens to become invalid a moment later.
        cluster.ask_versions().await;
    }
    if cluster.members_know(BOUNDS_SINCE) {
        *change = AuthChange::EnablePrivately { token_key: token_key.clone() };
    }
}
