//! The size of users and roles, and the limits for changes that add to it.

use super::{Auth, AuthChange, Role, User};
use crate::excess::{Excess, check_name, within};
use crate::ids::Index;
use crate::limits::{
    AUTH_BYTES_MAX, AUTH_GRANT_BYTES, AUTH_ITEM_BYTES, AUTH_ITEM_BYTES_MAX,
    PASSWORD_HASH_BYTES_MAX, PERMISSION_KEY_BYTES_MAX,
};

impl Auth {
    /// Refuses a change that adds something beyond a limit. Users and roles that an earlier release stored beyond the
    /// limits can be used, reduced and deleted.
    pub(crate) fn check_limits(&self, change: &AuthChange) -> Result<(), Excess> {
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
        let mut next = self.clone();
        // A change that fails adds nothing, and gets its error from the state machine.
        if next.change(change, Index(0)).is_err() || next.bytes <= self.bytes {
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
}

impl User {
    /// Each of its roles also has an entry with both names in [`Auth::holders`].
    pub(super) fn bytes(&self, name: &str) -> usize {
        let roles = self.roles.iter().map(|role| AUTH_GRANT_BYTES + name.len() + 2 * role.len());
        let password = self.password.as_ref().map_or(0, String::len);
        AUTH_ITEM_BYTES + name.len() + password + roles.sum::<usize>()
    }
}

impl Role {
    pub(super) fn bytes(&self, name: &str) -> usize {
        let permissions = self.permissions.iter();
        let permissions =
            permissions.map(|one| AUTH_GRANT_BYTES + one.key.len() + one.range_end.len());
        AUTH_ITEM_BYTES + name.len() + permissions.sum::<usize>()
    }
}
