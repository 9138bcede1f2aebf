//! Checks and restores snapshots without a running member, and reads the data directories of stopped etcds. kvctl's
//! commands call this.
//!
//! A restore parses the member's flags like the member itself, so that the restored member starts with the same flags.

mod file;
mod lease_times;
mod restore;
mod storage_version;

pub use self::file::{Checked, EtcdMember, FileError, Position, Seat, SnapshotFile};
pub use self::lease_times::note_lease_times;
pub use self::restore::{Restore, Restored, begin_log, restore, restore_from, write_first_state};
pub use self::storage_version::{EtcdDatabase, StorageVersion};
