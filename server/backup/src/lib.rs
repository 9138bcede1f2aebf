//! Backups that a cluster writes by itself: snapshots, and the log between them, in a folder or in an object store.
//!
//! ```text
//!   2026-12-24T04-43-18.250Z_r1207/   a chain, named by the moment and the revision of its snapshot
//!     snapshot.db                     a database of etcd with its SHA-256, as `kvctl snapshot save` writes it
//!     journal-00000000_2026-…Z.log    the entries that followed, up to this time
//!     journal-00000001_2026-…Z.log
//! ```
//!
//! A chain depends on no other one, so a new leader begins a new chain, and old chains can be removed one by one. Any
//! moment since a chain's snapshot comes back by applying the entries of its journal to the snapshot.

mod chain;
mod private;
mod repository;
mod seal;

pub use self::chain::{Chain, Part, choose, outdated};
pub use self::repository::{Repository, Upload};
pub use self::seal::Key;
