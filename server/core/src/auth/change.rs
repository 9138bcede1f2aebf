//! Changes of users and roles.

use bytes::Bytes;

use super::{Auth, AuthChange, AuthError, Permission, ROOT, Role, User};
use crate::ids::Index;

/// A part of users and roles that a change has modified.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Touched {
    /// The fields of [`Auth`] itself.
    Auth,
    /// A user.
    User(String),
    /// A role.
    Role(String),
}

impl Auth {
    /// Makes a change, and returns what it touched; nothing if all is as before.
    pub(crate) fn change(
        &mut self,
        change: &AuthChange,
        index: Index,
    ) -> Result<Vec<Touched>, AuthError> {
        let mut touched = match change {
            AuthChange::Enable { token_key } => return self.enable(token_key, false, index),
            AuthChange::EnablePrivately { token_key } => {
                return self.enable(token_key, true, index);
            }
            AuthChange::ReplaceTokenKey { token_key } => {
                return Ok(self.replace_token_key(token_key));
            }
            AuthChange::Disable if !self.enabled => return Ok(Vec::new()),
            AuthChange::Disable => {
                (self.enabled, self.is_key_private, self.switched_at) = (false, false, index);
                Vec::new()
            }
            AuthChange::UserAdd { name, password } => vec![self.add_user(name, password.as_ref())?],
            AuthChange::UserDelete { name } => {
                self.keep_root(name == ROOT)?;
                self.user(name).ok_or(AuthError::UserNotFound)?;
                vec![self.set_user(name, None)]
            }
            AuthChange::UserPassword { name, password } => vec![self.set_password(name, password)?],
            AuthChange::UserGrant { user, role } => {
                let mut found = self.copy_of_user(user)?;
                if role != ROOT && !self.roles.contains_key(role) {
                    return Err(AuthError::RoleNotFound);
                }
                if !found.roles.insert(role.clone()) {
                    return Ok(Vec::new());
                }
                vec![self.set_user(user, Some(found))]
            }
            AuthChange::UserRevoke { user, role } => {
                self.keep_root(user == ROOT && role == ROOT)?;
                vec![self.revoke_role(user, role)?]
            }
            AuthChange::RoleAdd { name } => vec![self.add_role(name)?],
            AuthChange::RoleDelete { name } => self.delete_role(name)?,
            AuthChange::RoleGrant { role, permission } => vec![self.grant(role, permission)?],
            AuthChange::RoleRevoke { role, key, range_end } => {
                vec![self.revoke(role, key, range_end)?]
            }
        };
        self.revision += 1;
        touched.push(Touched::Auth);
        Ok(touched)
    }

    /// As in etcd, this changes no revision.
    fn enable(
        &mut self,
        token_key: &Bytes,
        is_private: bool,
        index: Index,
    ) -> Result<Vec<Touched>, AuthError> {
        if self.enabled {
            return Ok(Vec::new());
        }
        let root = self.users.get(ROOT).ok_or(AuthError::RootUserMissing)?;
        if !root.is_root() {
            return Err(AuthError::RootRoleMissing);
        }
        (self.enabled, self.switched_at) = (true, index);
        (self.token_key, self.is_key_private) = (token_key.clone(), is_private);
        Ok(vec![Touched::Auth])
    }

    fn copy_of_user(&self, name: &str) -> Result<User, AuthError> {
        self.user(name).cloned().ok_or(AuthError::UserNotFound)
    }

    fn copy_of_role(&self, name: &str) -> Result<Role, AuthError> {
        self.role(name).cloned().ok_or(AuthError::RoleNotFound)
    }

    fn add_user(&mut self, name: &str, password: Option<&String>) -> Result<Touched, AuthError> {
        if name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthError::UserExists);
        }
        let password_set = self.revision + 1;
        let user = User { password: password.cloned(), password_set, ..User::default() };
        Ok(self.set_user(name, Some(user)))
    }

    fn set_password(&mut self, name: &str, password: &str) -> Result<Touched, AuthError> {
        let mut user = self.copy_of_user(name)?;
        // As in etcd, a user without password stays one.
        user.password = user.password.map(|_| password.to_owned());
        user.password_set = self.revision + 1;
        Ok(self.set_user(name, Some(user)))
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<Touched, AuthError> {
        let mut user = self.copy_of_user(name)?;
        if !user.roles.remove(role) {
            return Err(AuthError::RoleNotGranted);
        }
        Ok(self.set_user(name, Some(user)))
    }

    fn add_role(&mut self, name: &str) -> Result<Touched, AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleExists);
        }
        Ok(self.set_role(name, Some(Role::default())))
    }

    fn revoke(&mut self, name: &str, key: &Bytes, range_end: &Bytes) -> Result<Touched, AuthError> {
        let mut role = self.copy_of_role(name)?;
        let before = role.permissions.len();
        role.permissions.retain(|one| one.key != key || one.range_end != range_end);
        if role.permissions.len() == before {
            return Err(AuthError::PermissionNotGranted);
        }
        Ok(self.set_role(name, Some(role)))
    }

    /// Refuses a change after which nobody could manage users.
    fn keep_root(&self, takes_it_away: bool) -> Result<(), AuthError> {
        if self.enabled && takes_it_away { Err(AuthError::InvalidManagement) } else { Ok(()) }
    }

    fn delete_role(&mut self, name: &str) -> Result<Vec<Touched>, AuthError> {
        self.keep_root(name == ROOT)?;
        self.role(name).ok_or(AuthError::RoleNotFound)?;
        let mut touched = vec![self.set_role(name, None)];
        let holders = self.holders.clone();
        let from_first = holders.range((name.to_owned(), String::new())..);
        for (_, user) in from_first.take_while(|(role, _)| role == name) {
            touched.push(self.revoke_role(user, name)?);
        }
        Ok(touched)
    }

    fn grant(&mut self, name: &str, permission: &Permission) -> Result<Touched, AuthError> {
        if !permission.is_valid() {
            return Err(AuthError::InvalidManagement);
        }
        let mut role = self.copy_of_role(name)?;
        let is_same = |one: &&mut Permission| {
            one.key == permission.key && one.range_end == permission.range_end
        };
        match role.permissions.iter_mut().find(is_same) {
            Some(known) => known.kind = permission.kind,
            None => {
                let at = role.permissions.partition_point(|one| one.key <= permission.key);
                // Copies, because a slice of the entry would keep the whole buffer of the log in memory.
                let [key, range_end] = [&permission.key, &permission.range_end]
                    .map(|bytes| Bytes::copy_from_slice(bytes));
                role.permissions.reserve_exact(1);
                role.permissions.insert(at, Permission { kind: permission.kind, key, range_end });
            }
        }
        Ok(self.set_role(name, Some(role)))
    }
}
