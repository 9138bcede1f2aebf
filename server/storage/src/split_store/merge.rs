//! Upkeep of the files: merges them, moves blocks out of the inner store, and deletes files without a row.
//!
//! A file is copied for its garbage only if a fixed share of it is dead, so the cost of freeing a byte does not depend on
//! the size of the store. Small files are merged with their like, so that neighbouring keys come to lie together.
//! One thread at a time may call these functions.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, CheckpointStore as _, StoreError};
use kvd_core::codec::Format;
use kvd_core::mvcc::OutlinedBlock;

use super::{SplitStore, file};
use crate::fs::OpenMode;
use crate::sled_store::refused;
use crate::space::stored;

/// Number of small files of about the same size that are merged. A value is copied once for each such factor by which
/// its file grows.
const FAN_IN: u64 = 8;

/// Bytes of a file that are freed at once, because the log's next sync may have to wait for that.
const DELETE_BYTES: u64 = 2 << 20;

/// How hard a member tries to free space.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// The most bytes of a copy.
    pub room_bytes: u64,
    /// A file is copied if one in so many of its bytes is dead.
    pub dead_one_in: u64,
    /// Garbage counts only in files below this [number](SplitStore::next_number), so that the work has an end.
    pub files_below: u64,
    /// Free bytes above the reserve. A copy that frees nothing must not take the last of them from the clients.
    pub growth_bytes: u64,
}

impl Effort {
    /// For a large volume. Freeing a byte copies at most three.
    pub const USUAL: Self = Self {
        room_bytes: u64::MAX,
        dead_one_in: 4,
        files_below: u64::MAX,
        growth_bytes: u64::MAX,
    };
}

/// The result of [`SplitStore::merge`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Merged {
    /// No copy is worth it.
    #[default]
    Nothing,
    /// A file waits for the next commit.
    Staged,
    /// The state must first pack the blocks of these files anew that [`SplitStore::needs_packing`] names, because only
    /// it can leave out single records.
    Pack(Vec<u64>),
}

impl SplitStore {
    /// The number of the next file.
    pub fn next_number(&self) -> u64 {
        self.next_number.load(Ordering::Relaxed)
    }

    /// Writes one merged file, if that is worth it.
    pub fn merge(&self, effort: Effort) -> Result<Merged, StoreError> {
        if self.catalog().staged.is_some() {
            return Ok(Merged::Staged);
        }
        let (sizes, inside_bytes) = (self.sizes(), self.catalog().inside_bytes());
        let is_crowded = inside_bytes > (self.options.plan)().newest_bytes() / 2;
        let converts = effort.growth_bytes > 0
            && (is_crowded || sizes.iter().any(|file| file.is_outdated))
            && (self.options.raise)(Format::Sixth)? >= Format::Sixth;
        let file_bytes = self.options.file_bytes();
        let ids = match choose(sizes, effort, file_bytes, converts)? {
            Choice::Pack(files) => return Ok(Merged::Pack(files)),
            Choice::Copy(files) => {
                let places = &self.catalog().places;
                places.iter().filter(|it| files.contains(&it.1.file)).map(|it| *it.0).collect()
            }
            Choice::None if converts && is_crowded => fitting(
                self.catalog().inside.iter().map(|(id, it)| (*id, it.bytes)),
                effort,
                file_bytes,
            ),
            Choice::None => return Ok(Merged::Nothing),
        };
        let merged = match self.read_whole(&ids).and_then(|blocks| self.write(blocks)) {
            Err(StoreError::Corrupt(_)) => self.write(self.read_intact(&ids)?),
            merged => merged,
        };
        let Some(merged) = merged? else { return Ok(Merged::Nothing) };
        let _writer = self.writer();
        self.catalog_mut().staged = Some(merged);
        Ok(Merged::Staged)
    }

    /// See [`Merged::Pack`].
    pub fn needs_packing(&self, id: BlockId, files: &[u64]) -> bool {
        let place = self.catalog().places.get(&id).copied().filter(|it| files.contains(&it.file));
        place.is_some_and(|place| place.small_records > 0 || file::is_shard(place.file))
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
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(refused(error)),
            _ => {
                if let Some(folder) = path.parent().filter(|_| file::is_shard(number)) {
                    // Files of other programs may keep it.
                    let _removed = disk.remove_dir_all(folder);
                }
                self.catalog_mut().unnamed.remove(&number);
            }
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
                Ok(Some(block)) if OutlinedBlock::read(id, block.clone()).is_ok() => {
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

    fn sizes(&self) -> Vec<Size> {
        let files = &self.catalog().files;
        let sizes = files.iter().map(|(&number, named)| Size {
            number,
            bytes: named.bytes,
            live: named.live_bytes,
            is_damaged: named.file.is_damaged(),
            is_outdated: named.file.is_outdated(),
            // A shard would not fit into memory.
            needs_packing: named.marked_blocks > 0 || file::is_shard(number),
        });
        sizes.collect()
    }
}

/// The bytes of a file, and of its live part.
#[derive(Clone, Copy, Default)]
struct Size {
    number: u64,
    bytes: u64,
    live: u64,
    is_damaged: bool,
    is_outdated: bool,
    needs_packing: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Choice {
    None,
    Copy(Vec<u64>),
    Pack(Vec<u64>),
}

/// The files to rewrite next.
fn choose(
    mut files: Vec<Size>,
    effort: Effort,
    file_bytes: u64,
    converts: bool,
) -> Result<Choice, StoreError> {
    // If space is short, the cheapest copies make room for the others.
    files.sort_by_key(|file| file.live);
    let is_due = |it: &&Size| {
        let is_sparse = effort.dead_one_in.saturating_mul(it.bytes - it.live) >= it.bytes;
        let is_old = it.number < effort.files_below || file::is_shard(it.number);
        it.is_damaged || is_sparse && is_old
    };
    let mut due = (Vec::from_iter(files.iter().filter(is_due)), effort);
    if due.0.is_empty() && converts {
        // With their outlines, long keys take twice the space.
        let room_bytes = effort.growth_bytes.min(effort.room_bytes / 2);
        let outdated = files.iter().filter(|it| it.is_outdated && stored(it.live) <= room_bytes);
        due = (outdated.collect(), Effort { room_bytes, ..effort });
    }
    if let (Some(&&Size { needs_packing, .. }), effort) = (due.0.first(), due.1) {
        let alike = due.0.iter().filter(|it| it.needs_packing == needs_packing);
        return match fitting(alike.map(|file| (file.number, file.live)), effort, file_bytes) {
            due if due.is_empty() => Err(StoreError::NoSpace),
            due => Ok(if needs_packing { Choice::Pack(due) } else { Choice::Copy(due) }),
        };
    }
    // A full checkpoint of values that do not compress has more, and is never copied for its size.
    let small_bytes = file_bytes / FAN_IN;
    let mut classes: BTreeMap<u32, Vec<(u64, u64)>> = BTreeMap::new();
    for file in files.iter().filter(|it| it.bytes < small_bytes && !file::is_shard(it.number)) {
        let class = (small_bytes / file.live.max(1)).ilog(FAN_IN);
        classes.entry(class).or_default().push((file.number, file.bytes));
    }
    let mut merges = classes.into_values().rev().map(|class| fitting(class, effort, file_bytes));
    Ok(merges.find(|merge| merge.len() as u64 >= FAN_IN).map_or(Choice::None, Choice::Copy))
}

/// The first of these items, each with its bytes, that fit into one file and into the free space.
fn fitting<T>(
    items: impl IntoIterator<Item = (T, u64)>,
    effort: Effort,
    file_bytes: u64,
) -> Vec<T> {
    let mut sum = 0;
    let fits = |(_, bytes): &(T, u64)| {
        sum += bytes;
        stored(sum) <= effort.room_bytes && (sum <= file_bytes || sum == *bytes)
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
            ..Size::default()
        };
        let effort = Effort { room_bytes: room_kib << 10, ..Effort::USUAL };
        match choose((0..).zip(files).map(size).collect(), effort, 32 << 20, false).unwrap() {
            Choice::Copy(files) | Choice::Pack(files) => files,
            Choice::None => Vec::new(),
        }
    }

    #[test]
    fn only_files_with_much_garbage_are_copied() {
        let files = [(8000, 8000), (8000, 6000), (8000, 6001), (8000, 10)];
        assert_eq!(chosen(&files, 1 << 30), [3, 1]);
        assert_eq!(chosen(&files, 100), [3], "the emptiest goes first if space is short");
        assert_eq!(chosen(&[(90_000, 40_000); 2], 1 << 30), [0], "a large one goes alone");
    }

    #[test]
    fn a_conversion_leaves_room_for_writes() {
        let old = Size { bytes: 1 << 20, live: 1 << 20, is_outdated: true, ..Size::default() };
        let with = |growth_bytes| {
            choose(vec![old; 3], Effort { growth_bytes, ..Effort::USUAL }, 9 << 20, true).unwrap()
        };
        assert_eq!([with(900 << 10), with(1500 << 10)], [Choice::None, Choice::Copy(vec![0])]);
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
