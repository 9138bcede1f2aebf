//! The names of quotas.

use kvd_proto::quota::Scope;
use kvd_proto::quota::scope::Of;

use crate::shell::word;

/// `prefix` with the prefix, or `user` with the user's name.
#[must_use]
pub fn name(scope: &Scope) -> (&'static str, &[u8]) {
    match &scope.of {
        Some(Of::Prefix(prefix)) => ("prefix", prefix),
        Some(Of::User(name)) => ("user", name.as_bytes()),
        // A later release may have other kinds.
        None => ("unknown", &[]),
    }
}

/// The same for people, with the quotes that a shell needs.
#[must_use]
pub fn named(scope: &Scope) -> String {
    let (kind, name) = name(scope);
    format!("{kind} {}", word(name))
}
