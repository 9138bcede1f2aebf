//! Opening and copying checkpoint directories in tests.

use std::fs;
use std::path::Path;

use kvd_storage::sled_store::{MirroredStore, OpenError, SledStore, StoreOptions};
use kvd_storage::space::Plan;

/// Options that never pause and never run out of space.
pub(crate) fn options() -> StoreOptions {
    StoreOptions::for_tests(Plan::AMPLE)
}

/// Opens a store without pauses.
pub(crate) fn open(dir: &Path) -> Result<SledStore, OpenError> {
    SledStore::open(dir, options())
}

/// The same with its mirror, as a member does.
pub(crate) fn open_mirrored(dir: &Path) -> Result<MirroredStore, OpenError> {
    MirroredStore::open_and_read(dir, options(), Ok)
}

/// Copies a directory, which gives the state that a killed process leaves.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
