//! REMOVED: marks a member that was removed from its cluster for good. A member may learn of its removal only by asking
//! the other members, and they may be absent when it starts again.

use std::io;

use super::REMOVED;
use super::files::{has_mark, remove_mark, set_mark};
use crate::fs::Disk;

/// Whether the directory's member is known to have been removed.
pub fn is_removed(disk: &dyn Disk) -> io::Result<bool> {
    has_mark(disk, REMOVED)
}

/// Writes the mark durably.
pub fn note_removed(disk: &dyn Disk) -> io::Result<()> {
    set_mark(disk, REMOVED)
}

/// Removes the mark, because the member continues as the only one of its cluster.
pub fn forget_removal(disk: &dyn Disk) -> io::Result<()> {
    remove_mark(disk, REMOVED)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::MEMBER;
    use super::*;
    use crate::fs::SimDisk;

    #[test]
    fn the_note_survives_a_power_cut() -> io::Result<()> {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new(MEMBER))?;
        disk.sync_dir(Path::new(""))?;
        assert!(!is_removed(&disk)?);
        note_removed(&disk)?;
        note_removed(&disk)?;
        for seed in 0..8 {
            assert!(is_removed(&disk.crash(seed))?);
        }
        forget_removal(&disk)?;
        forget_removal(&disk)?;
        assert!(!is_removed(&disk.crash(0))?);
        Ok(())
    }
}
