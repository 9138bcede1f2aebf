//! The names of quotas.

use kvd_client::proto::quota::Scope;
use kvd_client::proto::quota::scope::Of;

use super::shell::word;

/// `prefix` with the prefix, or `user` with the user's name.
pub(crate) fn name(scope: &Scope) -> (&'static str, &[u8]) {
    match &scope.of {
        Some(Of::Prefix(prefix)) => ("prefix", prefix),
        Some(Of::User(name)) => ("user", name.as_bytes()),
        // A later release may have other kinds.
        None => ("unknown", &[]),
    }
}

/// The same for people, with the quotes that a shell needs.
pub(crate) fn named(scope: &Scope) -> String {
    let (kind, name) = name(scope);
    format!("{kind} {}", word(name))
}
