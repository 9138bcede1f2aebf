//! Counters and ids that all parts of kvd use. Each has its own type, so the compiler finds mix-ups.
//!
//! Don't confuse the four counters: an [`Index`] is a position in the Raft log, a [`Term`] the period of one leader, a
//! [`Revision`] the store's counter, and a *version* (an `i64` beside a key) the number of puts of one key since its
//! creation.

use std::fmt;

/// Position in the Raft log, as etcd counts it: the first entry has 1, zero means "no entry yet".
///
/// openraft counts from 0, so kvd's index is openraft's + 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

/// A leader's term; zero means "before any election".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A member's id, never reused in the same cluster; zero means "no member".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

/// The cluster's id, fixed when the cluster is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

/// A lease's id. Clients can choose it, negative ids too; zero means "no lease".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

/// A quota's number. After a quota was removed, a new one can get its number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaId(pub u16);

/// The store's main revision. A new store has revision 1; the first write gets 2.
///
/// Signed because the protocol's field is; never negative inside the core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub i64);

/// One change of one key: its revision, and its position within that revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChangeId {
    /// The revision that all changes of one write share.
    pub main: Revision,
    /// Position within the revision: 0, 1, 2 and so on, without gaps.
    pub sub: u32,
}

/// Identifies one log entry. It includes the leader's id, because openraft can have two leaders in one term: without it
/// two different logs would look equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// Term of the leader that appended the entry.
    pub term: Term,
    /// The leader that appended the entry.
    pub node: MemberId,
    /// The entry's position.
    pub index: Index,
}

/// A random value, created once per data directory. It shows when a member lost its disk and starts again under its old
/// id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// A client's id for one request, by which the state machine recognises a repetition ([`crate::sessions`]).
///
/// `client` and `opened` identify the session, `sequence` the request in it. `settled` is the client's progress when it
/// sends the request, so it can differ when the same request is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId {
    /// The client's random id.
    pub client: u64,
    /// An index that was confirmed to the client before its first request.
    pub opened: Index,
    /// The request's number in its session, from 1.
    pub sequence: u64,
    /// The client will never repeat a request up to this number; zero until its first request is complete.
    pub settled: u64,
}

impl Revision {
    /// Revision of a store without any write.
    pub const FIRST: Self = Self(1);

    /// The revision after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Index {
    /// The position after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

macro_rules! decimal {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    )*};
}
decimal!(Index, Term, Revision);

/// Logs and URLs show ids as lower-case hexadecimal numbers without leading zeros, as etcd does.
macro_rules! hex {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:x}", self.0)
            }
        }
    )*};
}
hex!(MemberId, ClusterId, LeaseId, Incarnation);

impl fmt::Display for ChangeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.term, self.node, self.index)
    }
}
