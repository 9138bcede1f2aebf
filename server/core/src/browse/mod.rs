//! Reads that show people what the store holds: the tree of keys with its sizes, a key's changes, and leases with their
//! locks. They visit the key index one page at a time, and read almost no records.

mod leases;
mod tree;

pub use self::leases::{Claim, LeasePage, Leases, Queue, ShownLease};
pub use self::tree::{Change, Changes, Child, Children, Level, Size, Sizes, SizesFound};

use bytes::Bytes;

use crate::range::KeyRange;

/// The bytes of keys after which a page ends early. A single key can have more than a megabyte.
const PAGE_KEY_BYTES: usize = 1 << 20;

/// The keys that begin with a prefix, as a client of etcd names them, so that the same permissions apply.
fn with_prefix(prefix: &Bytes) -> KeyRange {
    match prefix.iter().rposition(|byte| *byte < 0xff) {
        Some(last) => {
            let end = [&prefix[..last], &[prefix[last] + 1]].concat().into();
            KeyRange::Between { start: prefix.clone(), end }
        }
        None if prefix.is_empty() => KeyRange::From(Bytes::from_static(b"\0")),
        None => KeyRange::From(prefix.clone()),
    }
}
