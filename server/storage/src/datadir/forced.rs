//! FORCED: marks a member whose last start had `--force-new-cluster`. The flag may stay in a manifest, and must not
//! remove the members that have joined since.

use std::io;

use super::FORCED;
use super::files::{has_mark, remove_mark, set_mark};
use crate::fs::Disk;

/// Whether the flag has had its effect.
pub fn was_forced(disk: &dyn Disk) -> io::Result<bool> {
    has_mark(disk, FORCED)
}

/// Writes the mark durably.
pub fn note_forced(disk: &dyn Disk) -> io::Result<()> {
    set_mark(disk, FORCED)
}

/// Removes the mark durably, so that the flag acts again.
pub fn forget_forced(disk: &dyn Disk) -> io::Result<()> {
    remove_mark(disk, FORCED)
}
