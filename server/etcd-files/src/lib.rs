//! etcd's files: its database, which is also the format of snapshots, and its write-ahead log. kvd writes them for
//! operators, and reads them to restore a cluster or to take over from etcd. No other crate knows these formats.
//!
//! ```text
//!   bbolt              pages <-> buckets of keys and values
//!   message            etcd's protobuf in buckets and log
//!   buckets            a state of kvd <-> the content of the buckets
//!   wal                the log's segments -> entries -> commands -> a state
//!   database, overlay  a whole database as a state, and as the store below a replay
//!   data_dir, file     the data directory of a stopped etcd, or a snapshot file: opened, checked and read
//!   lease_times        copies a snapshot for a migration, with one more lease and the time that the others have left
//!   storage_version    rewrites a stopped etcd's database for another minor version
//! ```
//!
//! Files are not trusted: damage gives an error, and memory grows only with what a file really contains.

pub mod bbolt;
pub mod buckets;
mod data_dir;
pub mod database;
mod error;
mod file;
mod lease_times;
mod message;
mod overlay;
mod storage_version;
pub mod wal;

pub use self::buckets::{FileStream, Plan, names_left_out};
pub use self::data_dir::{EtcdMember, Position, Seat};
pub use self::error::FileError;
pub use self::file::{Checked, SnapshotFile};
pub use self::lease_times::note_lease_times;
pub use self::storage_version::{EtcdDatabase, StorageVersion};
