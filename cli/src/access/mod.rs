//! Commands for authentication, users and roles.

mod auth;
mod reply;
mod role;
mod user;

use crate::command::{Entry, Family};

pub(crate) const FAMILY: Family = Family {
    subject: "users and permissions",
    commands: &[
        Entry::new::<auth::Auth>("auth"),
        Entry::new::<user::User>("user"),
        Entry::new::<role::Role>("role"),
    ],
};
