//! The commands that change users and roles.

use bytes::Bytes;

use crate::range::KeyRange;

/// A change of users and roles.
#[derive(Clone, PartialEq, Eq)]
pub enum AuthChange {
    /// Turns authentication on.
    Enable {
        /// See [`Auth::token_key`](crate::auth::Auth::token_key).
        token_key: Bytes,
    },
    /// Turns authentication on in a cluster whose members all keep the secret out of files.
    EnablePrivately {
        /// See [`Auth::token_key`](crate::auth::Auth::token_key).
        token_key: Bytes,
    },
    /// Replaces the secret, if [`Auth::needs_token_key`](crate::auth::Auth::needs_token_key).
    ReplaceTokenKey {
        /// The new one.
        token_key: Bytes,
    },
    /// Turns authentication off.
    Disable,
    /// Adds a user.
    UserAdd {
        /// The name.
        name: String,
        /// The password's hash; `None` for a user without password.
        password: Option<String>,
    },
    /// Deletes a user.
    UserDelete {
        /// The name.
        name: String,
    },
    /// Replaces a user's password.
    UserPassword {
        /// The name.
        name: String,
        /// The password's hash.
        password: String,
    },
    /// Gives a role to a user.
    UserGrant {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Takes a role from a user.
    UserRevoke {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Adds a role.
    RoleAdd {
        /// The name.
        name: String,
    },
    /// Deletes a role, and takes it from all users.
    RoleDelete {
        /// The name.
        name: String,
    },
    /// Gives a permission to a role.
    RoleGrant {
        /// The role.
        role: String,
        /// The permission.
        permission: Permission,
    },
    /// Takes a permission from a role.
    RoleRevoke {
        /// The role.
        role: String,
        /// The permission's first key.
        key: Bytes,
        /// Its end.
        range_end: Bytes,
    },
}

/// The right to read or write a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// Reading, writing or both.
    pub kind: PermissionKind,
    /// The first key.
    pub key: Bytes,
    /// The end in etcd's convention, see [`KeyRange::new`].
    pub range_end: Bytes,
}

/// The kind of a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermissionKind {
    /// Read and watch.
    Read,
    /// Put and delete.
    Write,
    /// Both.
    ReadWrite,
}

/// Passwords and secrets are left out.
impl std::fmt::Debug for AuthChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Enable { .. } | Self::EnablePrivately { .. } => f.write_str("Enable"),
            Self::ReplaceTokenKey { .. } => f.write_str("ReplaceTokenKey"),
            Self::Disable => f.write_str("Disable"),
            Self::UserAdd { name, .. } => write!(f, "UserAdd({name:?})"),
            Self::UserDelete { name } => write!(f, "UserDelete({name:?})"),
            Self::UserPassword { name, .. } => write!(f, "UserPassword({name:?})"),
            Self::UserGrant { user, role } => write!(f, "UserGrant({user:?}, {role:?})"),
            Self::UserRevoke { user, role } => write!(f, "UserRevoke({user:?}, {role:?})"),
            Self::RoleAdd { name } => write!(f, "RoleAdd({name:?})"),
            Self::RoleDelete { name } => write!(f, "RoleDelete({name:?})"),
            Self::RoleGrant { role, permission } => {
                write!(f, "RoleGrant({role:?}, {permission:?})")
            }
            Self::RoleRevoke { role, key, range_end } => {
                write!(f, "RoleRevoke({role:?}, {key:?}, {range_end:?})")
            }
        }
    }
}

impl Permission {
    /// The keys that it is for.
    pub fn range(&self) -> KeyRange {
        KeyRange::new(self.key.clone(), self.range_end.clone())
    }

    pub(crate) fn is_valid(&self) -> bool {
        let end = self.range_end.as_ref();
        !self.key.is_empty() && (end.is_empty() || end == [0] || self.key.as_ref() < end)
    }
}
