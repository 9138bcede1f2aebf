//! Upkeep of the files: merges them, moves large blocks out of the inner store, and deletes files without a row.
//!
//! A file is copied for its garbage only if a fixed share of it is dead, so the cost of freeing a byte does not depend on
//! the size of the store. Small files are merged with their like, so that neighbouring keys come to lie together.
//! One thread at a time may call these functions.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, CheckpointStore as _, StoreError};
use kvd_core::mvcc::LargeBlock;

use super::catalog::Named;
use super::{SplitStore, failed, file};
use crate::fs::OpenMode;
use crate::space::Plan;

/// Number of small files of about the same size that are merged. A value is copied once for each such factor by which
/// its file grows.
const FAN_IN: u64 = 8;

/// Bytes of a file that are freed at once, because the log's next sync may have to wait for that.
const DELETE_BYTES: u64 = 2 << 20;

/// How hard a member tries to free space.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// The sizes of files.
    pub plan: Plan,
    /// The most bytes of a copy.
    pub room_bytes: u64,
    /// A part is copied if one in so many of its bytes is dead.
    pub dead_one_in: u64,
}

impl Effort {
    /// For a large volume. Freeing a byte copies at most three.
    pub const USUAL: Self = Self { plan: Plan::AMPLE, room_bytes: u64::MAX, dead_one_in: 4 };

    /// Whether no dead byte may stay, because it may be part of a secret.
    #[must_use]
    pub fn is_complete(self) -> bool {
        self.dead_one_in == u64::MAX
    }

    /// Whether a part with so many bytes, in all and alive, has enough garbage.
    #[must_use]
    pub fn is_sparse(self, bytes: u64, live_bytes: u64) -> bool {
        self.dead_one_in.saturating_mul(bytes.saturating_sub(live_bytes)) >= bytes
    }
}

impl SplitStore {
    /// Writes one merged file, if that is worth it. Returns whether one waits for the next commit.
    pub fn merge(&self, effort: Effort) -> Result<bool, StoreError> {
        if self.catalog().staged.is_some() {
            return Ok(true);
        }
        let ids = self.blocks_to_merge(effort);
        let merged = match self.read_whole(&ids).and_then(|blocks| self.write(blocks)) {
            Err(StoreError::Corrupt(_)) => self.write(self.read_intact(&ids)?),
            merged => merged,
        };
        let Some(merged) = merged? else { return Ok(false) };
        let _writer = self.writer();
        self.catalog_mut().staged = Some(merged);
        Ok(true)
    }

    /// Deletes a part of a file that is no longer needed. Returns whether there was one.
    pub fn delete_some(&self) -> Result<bool, StoreError> {
        let unused = self
            .catalog()
            .unnamed
            .iter()
            .find(|(_, file)| file.strong_count() == 0)
            .map(|(number, _)| *number);
        let Some(number) = unused else { return Ok(false) };
        let (disk, path) = (&self.disk, file::path(number));
        let shorten = || {
            let file = disk.open(&path, OpenMode::Write)?;
            match file.len()?.saturating_sub(DELETE_BYTES) {
                0 => disk.remove_file(&path).map(|()| 0),
                left => file.set_len(left).and_then(|()| file.sync_data()).map(|()| left),
            }
        };
        match shorten() {
            Ok(1..) => {}
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => drop(self.catalog_mut().unnamed.remove(&number)),
        }
        Ok(true)
    }

    /// The blocks that are still there, unverified.
    fn read_whole(&self, ids: &[BlockId]) -> Result<Vec<(BlockId, Bytes)>, StoreError> {
        let read = ids.iter().zip(self.some_blocks(ids)?);
        Ok(read.filter_map(|(id, block)| Some((*id, block?))).collect())
    }

    /// The same without the damaged blocks, which are noted. They stay where they are until they are replaced.
    fn read_intact(&self, ids: &[BlockId]) -> Result<Vec<(BlockId, Bytes)>, StoreError> {
        let mut blocks = Vec::new();
        for &id in ids {
            match self.block(id) {
                Ok(Some(block)) if LargeBlock::read(id, block.clone()).is_ok() => {
                    blocks.push((id, block));
                }
                Ok(None) => {}
                Ok(Some(_)) | Err(StoreError::Corrupt(_)) => {
                    self.damaged.lock().push(id);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(blocks)
    }

    fn blocks_to_merge(&self, effort: Effort) -> Vec<BlockId> {
        let catalog = self.catalog();
        // Outlines can take nearly as much space as blocks that compress well, so they count in proportion.
        let sizes = catalog.files.iter().map(|(number, Named { file, live_bytes, .. })| Size {
            number: *number,
            bytes: file.bytes(),
            live: file.bytes() * live_bytes / file.block_bytes().max(1),
            is_damaged: file.is_damaged(),
        });
        let chosen = choose(sizes.collect(), effort);
        if !chosen.is_empty() {
            return catalog.blocks_in(&chosen);
        }
        let inside = catalog.inside.iter().map(|(id, bytes)| (*id, *bytes));
        if self.converts.load(Ordering::Relaxed) { fitting(inside, effort) } else { Vec::new() }
    }
}

/// The bytes of a file, and of its live part.
#[derive(Clone, Copy)]
struct Size {
    number: u64,
    bytes: u64,
    live: u64,
    is_damaged: bool,
}

/// The files to merge next.
fn choose(mut files: Vec<Size>, effort: Effort) -> Vec<u64> {
    // If space is short, the cheapest copies make room for the others.
    files.sort_by_key(|file| file.live);
    let sparse = files.iter().filter(|it| it.is_damaged || effort.is_sparse(it.bytes, it.live));
    let sparse = fitting(sparse.map(|file| (file.number, file.live)), effort);
    if !sparse.is_empty() {
        return sparse;
    }
    // A full checkpoint of values that do not compress has more, and is never copied for its size.
    let small_bytes = effort.plan.value_file_bytes() / FAN_IN;
    let mut classes: BTreeMap<u32, Vec<(u64, u64)>> = BTreeMap::new();
    for file in files.iter().filter(|file| file.live < small_bytes) {
        let class = (small_bytes / file.live.max(1)).ilog(FAN_IN);
        classes.entry(class).or_default().push((file.number, file.live));
    }
    let mut merges = classes.into_values().rev().map(|class| fitting(class, effort));
    merges.find(|merge| merge.len() as u64 >= FAN_IN).unwrap_or_default()
}

/// The first of these items, each with its bytes, that fit into one file and into the free space.
fn fitting<T>(items: impl IntoIterator<Item = (T, u64)>, effort: Effort) -> Vec<T> {
    let mut sum = 0;
    let fits = |(_, bytes): &(T, u64)| {
        sum += bytes;
        sum <= effort.room_bytes && (sum <= effort.plan.value_file_bytes() || sum == *bytes)
    };
    items.into_iter().take_while(fits).map(|(item, _)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Chooses among files with these KiB, in all and alive.
    fn chosen(files: &[(u64, u64)], room_kib: u64) -> Vec<u64> {
        let size = |(number, (bytes, live)): (u64, &(u64, u64))| Size {
            number,
            bytes: bytes << 10,
            live: live << 10,
            is_damaged: false,
        };
        choose(
            (0..).zip(files).map(size).collect(),
            Effort { room_bytes: room_kib << 10, ..Effort::USUAL },
        )
    }

    #[test]
    fn only_files_with_much_garbage_are_copied() {
        let files = [(8000, 8000), (8000, 6000), (8000, 6001), (8000, 10)];
        assert_eq!(chosen(&files, 1 << 30), [3, 1]);
        assert_eq!(chosen(&files, 100), [3], "the emptiest goes first if space is short");
        assert_eq!(chosen(&[(90_000, 40_000); 2], 1 << 30), [0], "a large one goes alone");
    }

    #[test]
    fn small_files_are_merged_with_their_like() {
        let mut files = vec![(200, 200); 7];
        files.extend([(3000, 3000); 7].iter().chain(&[(8000, 8000); 100]));
        assert!(chosen(&files, 1 << 30).is_empty());
        files.push((300, 300));
        assert_eq!(chosen(&files, 1 << 30), [0, 1, 2, 3, 4, 5, 6, 114]);
        assert!(chosen(&files, 250).is_empty(), "copying one file would gain nothing");
    }
}
