//! The commands that change quotas.

use std::fmt;

use bytes::Bytes;

/// A limit that is never reached.
pub const UNLIMITED: u64 = u64::MAX;

/// A change of quotas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuotaChange {
    /// Adds a quota, or changes its limits. A limit that is `None` stays as it is; a new quota does not have it.
    Set(Scope, Limits<Option<u64>>),
    /// Removes a quota.
    Remove(Scope),
}

/// The keys and writes that a quota counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// All keys that begin with these bytes.
    Prefix(Bytes),
    /// Everything that this user has written since the quota was added.
    User(String),
}

/// The limits of a quota; each can be [`UNLIMITED`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits<T = u64> {
    /// Bytes of all versions that are not compacted.
    pub bytes: T,
    /// Live keys.
    pub keys: T,
    /// Writes a second, in the whole cluster.
    pub rate: T,
}

impl Scope {
    /// `prefix` or `user`.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Prefix(_) => "prefix",
            Self::User(_) => "user",
        }
    }

    /// The prefix, or the user's name.
    pub fn name(&self) -> &[u8] {
        match self {
            Self::Prefix(prefix) => prefix,
            Self::User(name) => name.as_bytes(),
        }
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} \"{}\"", self.kind(), self.name().escape_ascii())
    }
}

impl Limits {
    /// No limits: such a quota only measures.
    pub const NONE: Self = Self { bytes: UNLIMITED, keys: UNLIMITED, rate: UNLIMITED };

    /// The same limits, except for those that are given.
    #[must_use]
    pub fn with(self, given: Limits<Option<u64>>) -> Self {
        Self {
            bytes: given.bytes.unwrap_or(self.bytes),
            keys: given.keys.unwrap_or(self.keys),
            rate: given.rate.unwrap_or(self.rate),
        }
    }
}
