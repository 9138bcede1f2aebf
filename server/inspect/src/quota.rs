//! The names of quotas.

use kvd_proto::quota::Scope;
use kvd_proto::quota::scope::Of;

use crate::shell::{command, word};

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

/// The command that sets these limits, unless no shell can pass the quota's name.
#[must_use]
pub fn setting(of: &Of, limits: &str) -> Option<String> {
    match of {
        Of::Prefix(prefix) => command("kvctl quota set", prefix, limits),
        Of::User(name) => (!name.contains('\0'))
            .then(|| format!("kvctl quota set --for-user={} {limits}", word(name.as_bytes()))),
    }
}
