//! Reads of users and roles.

use super::{Query, QueryResult};
use crate::auth::{AuthError, Need, Permission};
use crate::outcome::Rejection;
use crate::view::{Access, View};

/// Whether authentication is on, and the revision of users and roles.
#[derive(Clone, Copy, Debug)]
pub struct AuthNow;

/// The names of all users.
#[derive(Clone, Copy, Debug)]
pub struct UserNames;

/// The names of all roles.
#[derive(Clone, Copy, Debug)]
pub struct RoleNames;

/// The roles of the user with this name.
#[derive(Clone, Debug)]
pub struct UserNamed(pub String);

/// The permissions of the role with this name.
#[derive(Clone, Debug)]
pub struct RoleNamed(pub String);

impl Query for AuthNow {
    type Answer = (bool, u64);

    /// Clients ask this before they know whether they need a user.
    fn needs(&self) -> Vec<Need> {
        Vec::new()
    }

    fn read(&self, view: &View, _access: Access) -> QueryResult<(bool, u64)> {
        Ok(Ok((view.auth().enabled, view.auth().revision)))
    }
}

impl Query for UserNames {
    type Answer = Vec<String>;

    fn needs(&self) -> Vec<Need> {
        vec![Need::Root]
    }

    fn read(&self, view: &View, _access: Access) -> QueryResult<Vec<String>> {
        Ok(Ok(view.auth().users().map(str::to_owned).collect()))
    }
}

impl Query for RoleNames {
    type Answer = Vec<String>;

    fn needs(&self) -> Vec<Need> {
        vec![Need::Root]
    }

    fn read(&self, view: &View, _access: Access) -> QueryResult<Vec<String>> {
        Ok(Ok(view.auth().roles().map(str::to_owned).collect()))
    }
}

impl Query for UserNamed {
    type Answer = Vec<String>;

    fn needs(&self) -> Vec<Need> {
        vec![Need::Is(self.0.clone())]
    }

    fn read(&self, view: &View, _access: Access) -> QueryResult<Vec<String>> {
        let user = view.auth().user(&self.0).map(|user| user.roles.iter().cloned().collect());
        Ok(user.ok_or(Rejection::Auth(AuthError::UserNotFound)))
    }
}

impl Query for RoleNamed {
    type Answer = Vec<Permission>;

    fn needs(&self) -> Vec<Need> {
        vec![Need::Holds(self.0.clone())]
    }

    fn read(&self, view: &View, _access: Access) -> QueryResult<Vec<Permission>> {
        let role = view.auth().role(&self.0).map(|role| role.permissions.clone());
        Ok(role.ok_or(Rejection::Auth(AuthError::RoleNotFound)))
    }
}
