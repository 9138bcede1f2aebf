//! Limits for users, roles, quotas, members and alarms, so that everything that is accepted can be stored, exported and shown.
//!
//! A member checks them before it proposes a change. The state machine does not, so entries of earlier releases keep
//! their results. Changes that are proposed at the same time can therefore exceed a total by their own size.

use thiserror::Error;

use crate::auth::Auth;
use crate::command::{AuthChange, Command, QuotaChange, Scope};
use crate::ids::{Index, MemberId};
use crate::limits::{
    ALARMS_MAX, AUTH_BYTES_MAX, AUTH_ITEM_BYTES_MAX, MEMBER_URL_BYTES_MAX, MEMBER_URLS_MAX,
    MEMBERS_MAX, NAME_BYTES_MAX, PASSWORD_HASH_BYTES_MAX, PERMISSION_KEY_BYTES_MAX,
    QUOTA_PREFIX_BYTES_MAX,
};
use crate::members::MemberChange;
use crate::view::View;

/// The limit that a request exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Excess {
    /// See [`NAME_BYTES_MAX`].
    #[error("the name is longer than {NAME_BYTES_MAX} bytes")]
    Name,
    /// See [`PASSWORD_HASH_BYTES_MAX`].
    #[error("the password's hash is longer than {PASSWORD_HASH_BYTES_MAX} bytes")]
    Password,
    /// See [`PERMISSION_KEY_BYTES_MAX`].
    #[error("the permission's key or range end is longer than {PERMISSION_KEY_BYTES_MAX} bytes")]
    PermissionKey,
    /// See [`AUTH_ITEM_BYTES_MAX`].
    #[error("the user has too many roles: they would take more than {} MiB", AUTH_ITEM_BYTES_MAX >> 20)]
    User,
    /// See [`AUTH_ITEM_BYTES_MAX`].
    #[error("the role has too many permissions: they would take more than {} MiB", AUTH_ITEM_BYTES_MAX >> 20)]
    Role,
    /// See [`AUTH_BYTES_MAX`].
    #[error("there are too many users and roles: they would take more than {} MiB", AUTH_BYTES_MAX >> 20)]
    Auth,
    /// See [`QUOTA_PREFIX_BYTES_MAX`].
    #[error("the prefix is longer than {QUOTA_PREFIX_BYTES_MAX} bytes")]
    Prefix,
    /// Such a rate would refuse deletes for ever, and is easily taken for no limit.
    #[error("a rate limit must allow at least one write a second")]
    Rate,
    /// See [`MEMBER_URLS_MAX`].
    #[error(
        "a member can have {MEMBER_URLS_MAX} URLs of each kind, with {MEMBER_URL_BYTES_MAX} bytes each"
    )]
    Urls,
    /// See [`MEMBERS_MAX`].
    #[error("a cluster can have {MEMBERS_MAX} members")]
    Members,
    /// See [`ALARMS_MAX`].
    #[error("{ALARMS_MAX} alarms are raised, and this one names no member: disarm some first")]
    Alarms,
    /// A member must store the tombstones before it can compact them.
    #[error(
        "the disk has no room to delete so many keys at once: delete a part of them, compact, and repeat"
    )]
    Tombstones,
}

/// Refuses a command that would exceed a limit in this state.
pub fn check_command(view: &View, command: &Command) -> Result<(), Excess> {
    match command {
        Command::Auth(change) => check_auth(view.auth(), change),
        Command::Quota(QuotaChange::Set(_, limits)) if limits.rate == Some(0) => Err(Excess::Rate),
        Command::Quota(QuotaChange::Set(Scope::Prefix(prefix), _)) => {
            within(prefix.len(), QUOTA_PREFIX_BYTES_MAX, Excess::Prefix)
        }
        Command::Alarm(alarm) if alarm.raise => {
            // Members must always be able to raise their own alarms, and the one for the whole cluster.
            let is_real =
                alarm.member == MemberId(0) || view.members().present.contains_key(&alarm.member);
            if is_real || view.alarms().contains(&(alarm.member, alarm.kind)) {
                return Ok(());
            }
            within(view.alarms().len() + 1, ALARMS_MAX, Excess::Alarms)
        }
        _ => Ok(()),
    }
}

/// Refuses a change that adds something beyond a limit. Users and roles that an earlier release stored beyond the
/// limits can be used, reduced and deleted.
pub(crate) fn check_auth(auth: &Auth, change: &AuthChange) -> Result<(), Excess> {
    let check_hash = |hash: &str| within(hash.len(), PASSWORD_HASH_BYTES_MAX, Excess::Password);
    match change {
        AuthChange::UserAdd { name, password } => {
            check_name(name)?;
            password.as_deref().map_or(Ok(()), check_hash)?;
        }
        // A leaked password can be replaced even if there is no room.
        AuthChange::UserPassword { password, .. } => return check_hash(password),
        AuthChange::RoleAdd { name } => check_name(name)?,
        AuthChange::RoleGrant { permission, .. } => {
            let longer = permission.key.len().max(permission.range_end.len());
            within(longer, PERMISSION_KEY_BYTES_MAX, Excess::PermissionKey)?;
        }
        AuthChange::UserGrant { .. } => {}
        _ => return Ok(()),
    }
    let mut next = auth.clone();
    // A change that fails adds nothing, and gets its error from the state machine.
    if next.change(change, Index(0)).is_err() || next.bytes <= auth.bytes {
        return Ok(());
    }
    match change {
        AuthChange::UserGrant { user: name, .. } => {
            let bytes = next.user(name).map_or(0, |user| user.bytes(name));
            within(bytes, AUTH_ITEM_BYTES_MAX, Excess::User)?;
        }
        AuthChange::RoleGrant { role: name, .. } => {
            let bytes = next.role(name).map_or(0, |role| role.bytes(name));
            within(bytes, AUTH_ITEM_BYTES_MAX, Excess::Role)?;
        }
        _ => {}
    }
    within(next.bytes, AUTH_BYTES_MAX, Excess::Auth)
}

/// Refuses a change of the membership that would exceed a limit in this state.
pub fn check_members(view: &View, change: &MemberChange) -> Result<(), Excess> {
    match change {
        MemberChange::Add { peer_urls, .. } => {
            within(view.members().present.len() + 1, MEMBERS_MAX, Excess::Members)?;
            check_urls(peer_urls)
        }
        MemberChange::Update { peer_urls, .. } => check_urls(peer_urls),
        MemberChange::Remove(_) | MemberChange::Promote(_) | MemberChange::Seat(_) => Ok(()),
    }
}

/// Refuses a name of a user, a role or a member that is too long.
pub fn check_name(name: &str) -> Result<(), Excess> {
    within(name.len(), NAME_BYTES_MAX, Excess::Name)
}

/// Refuses a member's peer URLs or client URLs if they are too many or too long.
pub fn check_urls(urls: &[String]) -> Result<(), Excess> {
    within(urls.len(), MEMBER_URLS_MAX, Excess::Urls)?;
    urls.iter().try_for_each(|url| within(url.len(), MEMBER_URL_BYTES_MAX, Excess::Urls))
}

fn within(found: usize, limit: usize, excess: Excess) -> Result<(), Excess> {
    if found <= limit { Ok(()) } else { Err(excess) }
}
