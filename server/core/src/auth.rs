//! Users, roles and what they may do. One evaluator decides about every request, so no service can have rules of its
//! own: a request becomes a list of [`Need`]s, and [`Auth::permits`] says yes or no.
//!
//! The rules and their order are etcd's.
//!
//! ```text
//!   1 grpc/interceptor   the user, by token or certificate; the permission that every call of the method needs
//!   2 request/read       reads: the permissions for all keys of the request, by the View that is then read
//!   3 core/state         writes: the same when the entry is applied, so an earlier change in the log counts
//! ```
//!
//! - Users and roles are part of the state, so checkpoints, snapshots and hashes contain them. A change copies only
//!   what it changes, because the maps share their nodes.
//! - The user of a token carries the revision of its password. The member compares it with the View by which it judges,
//!   and the entry carries it too, because the proposing member may be behind.
//! - The check of a lease's keys visits one key for each permitted range (`admission.rs`), however many keys the lease
//!   has.

mod change;
mod derived;
mod needs;
mod rights;
mod token_key;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use thiserror::Error;

pub(crate) use self::change::Touched;
use self::derived::{Derived, Unions};
pub use self::needs::{Need, of_command, of_range, of_txn};
use self::rights::{Rights, first_forbidden};
use crate::command::Actor;
pub use crate::command::{AuthChange, Permission, PermissionKind};
use crate::ids::Index;
use crate::limits::{AUTH_GRANT_BYTES, AUTH_ITEM_BYTES};

/// The user that always exists while authentication is on, and the role that may do everything.
pub const ROOT: &str = "root";

/// A request of a user with at most this many roles is checked against each role. So users share the memory of their
/// roles' rights, and the change of a role does not visit its holders.
const FEW_ROLES: usize = 16;

/// All users and roles. Each change makes a copy, which shares all that the change does not touch.
#[derive(Clone, PartialEq, Eq)]
pub struct Auth {
    /// Whether requests need a user.
    pub enabled: bool,
    /// Grows with every change.
    pub revision: u64,
    /// The entry that last turned authentication on or off.
    pub switched_at: Index,
    /// The secret with which members sign the tokens of logged-in users. A new one makes all tokens invalid. An
    /// empty one must neither sign nor accept any.
    pub token_key: Bytes,
    /// Whether no member that writes the secret into files has had it. Only while authentication is on.
    pub(crate) is_key_private: bool,
    users: RedBlackTreeMapSync<String, User>,
    roles: RedBlackTreeMapSync<String, Role>,
    /// The name of a role with the name of a user, for each role of each user.
    holders: RedBlackTreeSetSync<(String, String)>,
    /// The size of all users and roles.
    pub(crate) bytes: usize,
    unions: Derived<Unions>,
}

/// A user.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct User {
    /// The hash of the password; `None` for a user that can only be identified by a certificate.
    pub password: Option<String>,
    /// Names of the user's roles.
    pub roles: BTreeSet<String>,
    /// [`Auth::revision`] when the password was set. Older tokens of the user are invalid.
    pub password_set: u64,
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Its permissions, ordered by key.
    pub permissions: Vec<Permission>,
    rights: Derived<OnceLock<Rights>>,
}

/// Why a request about users, roles or rights is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AuthError {
    /// The request needs a user, or a user needs a name.
    #[error("user name is empty")]
    UserEmpty,
    /// There is such a user.
    #[error("user name already exists")]
    UserExists,
    /// There is no such user.
    #[error("user name not found")]
    UserNotFound,
    /// A role needs a name.
    #[error("role name is empty")]
    RoleEmpty,
    /// There is such a role.
    #[error("role name already exists")]
    RoleExists,
    /// There is no such role.
    #[error("role name not found")]
    RoleNotFound,
    /// The user does not have the role.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// The request names no permission.
    #[error("permission not given")]
    PermissionNotGiven,
    /// The user may not do this.
    #[error("permission denied")]
    PermissionDenied,
    /// The change would lock everybody out, or the range is invalid.
    #[error("invalid auth management")]
    InvalidManagement,
    /// Users or roles have changed since the caller was identified.
    #[error("revision of auth store is old")]
    OldRevision,
    /// Authentication needs a user `root`.
    #[error("root user does not exist")]
    RootUserMissing,
    /// The user `root` needs the role `root`.
    #[error("root user does not have root role")]
    RootRoleMissing,
}

/// Leaves out the secret.
impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Auth");
        shown.field("enabled", &self.enabled).field("revision", &self.revision);
        shown.field("users", &self.users).field("roles", &self.roles).finish_non_exhaustive()
    }
}

/// Leaves out the hash.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("roles", &self.roles).finish_non_exhaustive()
    }
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: 1,
            switched_at: Index(0),
            token_key: Bytes::new(),
            is_key_private: false,
            users: RedBlackTreeMapSync::new_sync(),
            roles: RedBlackTreeMapSync::new_sync(),
            holders: RedBlackTreeSetSync::new_sync(),
            bytes: 0,
            unions: Derived::default(),
        }
    }
}

impl Auth {
    /// A user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// All users by name.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// A role.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }

    /// All roles by name.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(String::as_str)
    }

    /// Refuses a token from this revision if its user's password was set later: the token belongs to an earlier password,
    /// or to an earlier user of the same name.
    pub fn check_token(&self, actor: &Actor, password_at: u64) -> Result<(), AuthError> {
        let is_old = self.user(&actor.user).is_some_and(|user| user.password_set > password_at);
        if self.enabled && is_old { Err(AuthError::OldRevision) } else { Ok(()) }
    }

    /// Whether the actor may do something that needs all of this.
    pub fn permits(&self, actor: &Actor, needs: &[Need]) -> Result<(), AuthError> {
        if !self.enabled || needs.is_empty() {
            return Ok(());
        }
        if actor.user.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        let is_management = |need: &Need| matches!(need, Need::Root | Need::Is(_) | Need::Holds(_));
        let user = self.users.get(&actor.user);
        // As in etcd, management asks for the user first, and not for the age of the identification.
        let user = if needs.iter().any(is_management) {
            user.ok_or(AuthError::UserNotFound)?
        } else if actor.auth_revision < self.revision {
            return Err(AuthError::OldRevision);
        } else {
            user.ok_or(AuthError::PermissionDenied)?
        };
        let is_met = |need: &Need| match need {
            Need::Root => false,
            Need::User => true,
            Need::Is(name) => *name == actor.user,
            Need::Holds(role) => user.roles.contains(role),
            Need::Read(_) | Need::Write(_) => self.first_forbidden(&actor.user, need).is_none(),
        };
        if user.is_root() || needs.iter().all(is_met) {
            Ok(())
        } else {
            Err(AuthError::PermissionDenied)
        }
    }

    /// The first key of a need to which a user lacks the right; `None` if there is none, or no such user, whom
    /// [`Auth::permits`] refuses anyway.
    pub(crate) fn first_forbidden(&self, name: &str, need: &Need) -> Option<Bytes> {
        let user = self.users.get(name).filter(|user| !user.is_root())?;
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        if user.roles.len() <= FEW_ROLES {
            return first_forbidden(roles.map(Role::rights), need);
        }
        let union = self.unions.0.of(name, || Rights::of(roles.flat_map(|role| &role.permissions)));
        first_forbidden([&*union].into_iter(), need)
    }

    /// Adds, replaces or deletes a user.
    pub(crate) fn set_user(&mut self, name: &str, user: Option<User>) -> Touched {
        let (old, new, none) = (self.users.get(name), user.as_ref(), BTreeSet::new());
        let [before, after] = [old, new].map(|user| user.map_or(&none, |user| &user.roles));
        for role in before.difference(after) {
            self.holders.remove_mut(&(role.clone(), name.to_owned()));
        }
        for role in after.difference(before) {
            self.holders.insert_mut((role.clone(), name.to_owned()));
        }
        let [before, after] = [old, new].map(|user| user.map_or(0, |user| user.bytes(name)));
        self.bytes = self.bytes - before + after;
        self.unions = Derived::default();
        match user {
            Some(user) => self.users.insert_mut(name.to_owned(), user),
            None => _ = self.users.remove_mut(name),
        }
        Touched::User(name.to_owned())
    }

    /// Adds, replaces or deletes a role. Its holders stay as they are.
    pub(crate) fn set_role(&mut self, name: &str, role: Option<Role>) -> Touched {
        let both = [self.roles.get(name), role.as_ref()];
        let [before, after] = both.map(|role| role.map_or(0, |role| role.bytes(name)));
        self.bytes = self.bytes - before + after;
        self.unions = Derived::default();
        match role {
            Some(role) => self.roles.insert_mut(name.to_owned(), role),
            None => _ = self.roles.remove_mut(name),
        }
        Touched::Role(name.to_owned())
    }
}

/// Whether these permissions together allow to read or to write a range. This is how members decide, too.
pub fn allows(permissions: &[Permission], need: &Need) -> bool {
    matches!(need, Need::Read(_) | Need::Write(_))
        && first_forbidden([&Rights::of(permissions.iter())].into_iter(), need).is_none()
}

impl User {
    /// Whether the user may do everything.
    pub fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }

    /// Each of its roles also has an entry with both names in [`Auth::holders`].
    pub(crate) fn bytes(&self, name: &str) -> usize {
        let roles = self.roles.iter().map(|role| AUTH_GRANT_BYTES + name.len() + 2 * role.len());
        let password = self.password.as_ref().map_or(0, String::len);
        AUTH_ITEM_BYTES + name.len() + password + roles.sum::<usize>()
    }
}

impl Role {
    /// A role with these permissions, ordered by key.
    pub fn new(permissions: Vec<Permission>) -> Self {
        Self { permissions, rights: Derived::default() }
    }

    pub(crate) fn bytes(&self, name: &str) -> usize {
        let permissions = self.permissions.iter();
        let permissions =
            permissions.map(|one| AUTH_GRANT_BYTES + one.key.len() + one.range_end.len());
        AUTH_ITEM_BYTES + name.len() + permissions.sum::<usize>()
    }

    fn rights(&self) -> &Rights {
        self.rights.0.get_or_init(|| Rights::of(self.permissions.iter()))
    }
}

#[cfg(test)]
mod tests;
