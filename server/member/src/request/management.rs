//! Prepares changes of users, roles and alarms for the log.

use kvd_core::auth::{Auth, AuthChange};
use kvd_core::command::Command;
use kvd_core::excess::check_command;

use super::Reader;
use crate::cluster::{Cluster, has_started};
use crate::error::{RequestError, Unavailable};
use crate::peer::identity::{AUTH_SINCE, BOUNDS_SINCE};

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
    if let Command::Auth(change) = command {
        ensure_auth_is_known(cluster).await?;
        keep_token_key_private(cluster, change).await;
    }
    Ok(())
}

/// Refuses unless all members know users and roles. Once there are some, every member does.
async fn ensure_auth_is_known(cluster: &Cluster) -> Result<(), RequestError> {
    let view = cluster.view();
    if **view.auth() != Auth::default() {
        return Ok(());
    }
    for (member, version) in cluster.ask_versions().await {
        let name = cluster.name_of(member);
        match version {
            Some(version) if version >= AUTH_SINCE => {}
            Some(_) => {
                tracing::warn!(%member, name, "this member's release does not support users and roles");
                return Err(Unavailable::NotCapable.into());
            }
            // It will get the users with its first state.
            None if !has_started(&view, member) => {}
            None => {
                tracing::warn!(%member, name, "this member does not respond, so it may not support users and roles");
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
