//! A state as the content of etcd's database: buckets of keys and values. Clients save this as a snapshot, and etcd's
//! tools restore it.
//!
//! ```text
//!   alarm, auth, authRoles, authUsers, cluster, lease, members, members_removed    etcd's messages
//!   key                  each record under its change, as kvd stores it
//!   meta                 index, term, voters, compaction mark; kvd's history
//!   x-kvd                what only kvd knows: the header and all table rows, as members send them to each other
//! ```
//!
//! etcd ignores the last bucket and keeps it. So the bucket also has a digest of all others: if etcd has changed them,
//! they are the truth, and the last bucket is outdated.

mod export;
mod import;
pub(crate) mod records;
mod tables;

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use self::export::put_own;
pub use self::export::{FileStream, Plan};
pub(crate) use self::import::Own;
pub use self::import::{Import, Imported};
pub use self::tables::names_left_out;

/// The buckets that etcd expects, in order. It stops if one of them is missing.
const BUCKETS: [&str; 10] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    KEY,
    LEASE,
    "members",
    "members_removed",
    "meta",
];

/// The bucket of records.
pub(crate) const KEY: &str = "key";

/// The bucket of leases.
pub(crate) const LEASE: &str = "lease";

/// The bucket that only kvd reads. It is the last one, because it has a digest of all others.
pub const OWN: &str = "x-kvd";

/// The digest's key in [`OWN`]. All other keys there are numbers of four bytes.
const DIGEST: &[u8] = b"digest";

/// An entry's share of the digest, which is the sum of all shares.
pub(crate) fn share(bucket: &[u8], key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64_with_seed(key, xxh3_64_with_seed(bucket, 0)))
}
