//! The types that readers receive: a key with its value, and the event of a watch.

use bytes::Bytes;

use crate::ids::{ChangeId, LeaseId, Revision};

/// A live key at one revision. After a delete, the next put starts a new life: `create_revision` and `version` begin
/// again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// The key; never empty.
    pub key: Bytes,
    /// Revision of the put that created the key.
    pub create_revision: Revision,
    /// Revision of the last put.
    pub mod_revision: Revision,
    /// Number of puts since the key was created; 1 after the first.
    pub version: i64,
    /// The value; may be empty.
    pub value: Bytes,
    /// Lease attached by the last put; zero if none.
    pub lease: LeaseId,
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// Created or overwritten.
    Put,
    /// Deleted, by a request or with its lease.
    Delete,
}

/// One change of one key, in the order of its [`ChangeId`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Put or delete.
    pub kind: EventKind,
    /// The key after the change. For a delete, only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// Position of the change in history.
    pub change: ChangeId,
    /// The change that this one replaced, if the key was live before.
    pub prev: Option<ChangeId>,
}

/// How much one entry has changed, and with how many operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Keys that were put.
    pub puts: u64,
    /// Bytes of their keys and values.
    pub put_bytes: u64,
    /// Keys that were deleted.
    pub deletes: u64,
    /// Deletes of a range or of a lease's key, however many keys each of them found.
    pub delete_ops: u64,
    /// Comparisons that were evaluated.
    pub compares: u64,
    /// Writes that asked for the previous keys, or kept a part of them.
    pub reads: u64,
}

impl Changed {
    /// Keys that were put or deleted.
    pub fn keys(self) -> u64 {
        self.puts + self.deletes
    }
}
