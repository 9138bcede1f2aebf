//! One file of blocks, and the row that names it.
//!
//! ```text
//! values/<number>   index | blocks | zeros up to the next sector | index | outlines
//! index             for each block in id order, in varints: main - the one before | sub | sequence | its offset among
//!                   the blocks | its length | length of its outline | number of its small records
//! blocks            small ones in id order, then large ones in key order
//! outlines          in id order, each followed by a crc32c 4 that continues the index's plus the block's position in it
//! row               version 1 | length of the index 4 | its crc32c 4 | offset of its copy 4 | one bit for each block,
//!                   set if it is freed | one bit for each, set if it has dead records | for each of those, their mask 2
//! ```
//! Numbers of fixed length are big-endian. The row has the checksum, so another file cannot pass for this one. Each block
//! has a checksum of its own. Each half of a file has all keys and ids, and the halves share no sector.

mod older;
mod write;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf as _, BufMut as _, Bytes};
use crc32c::{crc32c, crc32c_append};
use kvd_core::checkpoint::{BlockId, StoreError, Table};
use kvd_core::codec::take_varint;
use kvd_core::ids::{ChangeId, Revision};

use super::failed;
use crate::fs::{Disk, DiskFile, SECTOR_BYTES};
use crate::sled_store::Shard;

/// The directory of these files, in the state's directory.
pub const FOLDER: &str = "values";

/// The same for the shards of format 5. Their numbers have the bit [`SHARD`] here.
pub(crate) const SHARDS: &str = "shards";
const SHARD: u64 = 1 << 63;

const VERSION: u8 = 2;

/// The marks of a freed block. A live block has a live record.
pub(super) const FREED: u16 = u16::MAX;

/// Large blocks with at most this many bytes between them are read together.
const GAP_BYTES: u64 = 4 << 10;

/// Bytes that are read ahead: of outlines, and after the large blocks of a list, where the next keys' values lie.
const AHEAD_BYTES: u32 = 64 << 10;

/// A row of the inner store.
pub(super) type Row = (Table, Bytes, Bytes);

/// Bytes of a file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Span {
    offset: u32,
    pub(super) len: u32,
}

impl Span {
    fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }

    /// So many bytes after these.
    fn next(self, len: u32) -> Self {
        Self { offset: self.offset.saturating_add(self.len), len }
    }
}

/// A part of a file with its checksum.
#[derive(Clone, Copy, Debug)]
struct Section {
    span: Span,
    crc: u32,
}

/// Where a block is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) file: u64,
    /// Position in the file's index.
    pub(super) entry: u32,
    pub(super) block: Span,
    /// Empty if it has none.
    pub(super) outline: Span,
    /// Zero for a large block.
    pub(super) small_records: u8,
}

/// A file with its index.
pub(super) struct Indexed {
    pub(super) file: Arc<BlockFile>,
    pub(super) entries: Vec<(BlockId, Place)>,
    /// For each entry, its dead records or [`FREED`].
    pub(super) marks: Vec<u16>,
}

enum Layout {
    /// Locates the index's second copy.
    Current(Section),
    Older(older::Sections),
    Shard(Shard),
}

/// An open file.
pub(super) struct BlockFile {
    pub(super) number: u64,
    /// Its length.
    pub(super) bytes: u64,
    handle: Arc<dyn DiskFile>,
    layout: Layout,
    /// Whether its live blocks should move to another file.
    is_damaged: AtomicBool,
    is_uncached: AtomicBool,
}

/// The bytes of a file from an offset on, which an earlier read has left.
#[derive(Default)]
pub(super) struct Window(u32, Bytes);

impl BlockFile {
    /// Opens the file that a row names, and verifies its index.
    pub(super) fn open(disk: &dyn Disk, id: &[u8], row: &[u8]) -> Result<Indexed, StoreError> {
        let unknown = || StoreError::Corrupt("a file of blocks has an unknown row".to_owned());
        let number = id.try_into().map(u64::from_be_bytes).map_err(|_| unknown())?;
        let (version, mut rest) = row.split_first().ok_or_else(unknown)?;
        let layout = match (*version, rest.len()) {
            (VERSION, 12..) => {
                let (len, crc) = (rest.get_u32(), rest.get_u32());
                Layout::Current(Section { span: Span { offset: rest.get_u32(), len }, crc })
            }
            (older::VERSION, 24..) => Layout::Older(older::Sections::decode(&mut rest)),
            _ => return Err(unknown()),
        };
        let file = Self::new(disk, number, |_| Ok(layout))?;
        let entries = file.entries()?;
        let marks = decode_marks(rest, entries.len()).ok_or_else(unknown)?;
        Ok(Indexed { file, entries, marks })
    }

    fn new(
        disk: &dyn Disk,
        number: u64,
        layout: impl FnOnce(&dyn DiskFile) -> io::Result<Layout>,
    ) -> Result<Arc<Self>, StoreError> {
        let open = || {
            let handle = disk.open_immutable(&path(number))?;
            let (bytes, layout) = (handle.len()?, layout(&*handle)?);
            let (is_damaged, is_uncached) = Default::default();
            Ok(Arc::new(Self { number, bytes, handle, layout, is_damaged, is_uncached }))
        };
        open().map_err(|error| unreadable(number, &error))
    }

    /// The rows that name it, with these marks.
    pub(super) fn rows(&self, marks: &[u16]) -> Vec<Row> {
        let freed = bits(marks, |marks| marks == FREED);
        let row = match &self.layout {
            Layout::Shard(shard) => return shard.rows(self.number ^ SHARD, marks),
            Layout::Older(sections) => [sections.encode(), freed].concat(),
            Layout::Current(Section { span, crc }) => {
                let (mut row, is_marked) = (vec![VERSION], |marks| ![0, FREED].contains(&marks));
                [span.len, *crc, span.offset].into_iter().for_each(|number| row.put_u32(number));
                row.extend(freed.into_iter().chain(bits(marks, is_marked)));
                marks.iter().filter(|it| is_marked(**it)).for_each(|marks| row.put_u16(*marks));
                row
            }
        };
        vec![(Table::ValueFile, Bytes::copy_from_slice(&self.number.to_be_bytes()), row.into())]
    }

    /// Whether it has a layout from before format 6.
    pub(super) fn is_outdated(&self) -> bool {
        !matches!(self.layout, Layout::Current(_))
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub(super) fn note_damage(&self) {
        if !self.is_damaged.swap(true, Ordering::Relaxed) {
            tracing::warn!(file = %path(self.number).display(), "a file of blocks is damaged");
        }
    }

    /// Drops it from the system's cache, once. Data that is read later is cached again and stays.
    pub(super) fn uncache(&self) {
        if !self.is_uncached.swap(true, Ordering::Relaxed) {
            self.handle.uncache();
        }
    }

    /// Reads its index.
    pub(super) fn entries(&self) -> Result<Vec<(BlockId, Place)>, StoreError> {
        let entries = match &self.layout {
            Layout::Shard(shard) => self.shard_entries(shard)?,
            Layout::Older(sections) => self.older_entries(*sections)?,
            Layout::Current(Section { span, crc }) => {
                let copies = [self.read(Span { offset: 0, ..*span })?, self.read(*span)?];
                if copies[0] != copies[1] {
                    self.note_damage();
                }
                intact(&copies, *crc).and_then(|index| self.decode_index(&index, *span))
            }
        };
        entries.ok_or_else(|| corrupt(self.number, "has damaged keys"))
    }

    fn decode_index(&self, mut index: &[u8], span: Span) -> Option<Vec<(BlockId, Place)>> {
        let (mut entries, mut main, mut outline) = (Vec::new(), 0_i64, span);
        let short = |index: &mut &[u8]| u32::try_from(take_varint(index)?).ok();
        while let index @ [_, ..] = &mut index {
            main = main.wrapping_add_unsigned(take_varint(index)?);
            let first = ChangeId { main: Revision(main), sub: short(index)? };
            let id = BlockId { first, sequence: take_varint(index)? };
            let block = Span { offset: span.len.checked_add(short(index)?)?, len: short(index)? };
            outline = outline.next(short(index)?.checked_add(4)?);
            let (entry, small_records) = (entries.len().try_into().ok()?, index.try_get_u8().ok()?);
            entries.push((id, Place { file: self.number, entry, block, outline, small_records }));
        }
        Some(entries)
    }

    /// The outline of a block, verified; `None` if it has none or that is damaged.
    pub(super) fn outline(
        &self,
        place: Place,
        window: &mut Window,
    ) -> Result<Option<Bytes>, StoreError> {
        let span @ Span { offset, len: len @ 1.. } = place.outline else { return Ok(None) };
        if offset < window.0 || span.end() > u64::from(window.0) + window.1.len() as u64 {
            let left = u32::try_from(self.bytes.saturating_sub(offset.into())).unwrap_or(u32::MAX);
            *window =
                Window(offset, self.read(Span { offset, len: len.max(left.min(AHEAD_BYTES)) })?);
        }
        let at = (offset - window.0) as usize;
        let mut outline = window.1.slice(at..at + len as usize);
        // The outlines of an older file were verified together with its index.
        if let Layout::Current(index) = self.layout {
            let end = outline.len() - 4;
            if outline[end..] != outline_crc(index.crc, place.entry, &outline[..end]) {
                self.note_damage();
                return Ok(None);
            }
            outline.truncate(end);
        }
        Ok(Some(outline))
    }

    /// Reads without verifying. Bytes that are cut off read as zeros.
    pub(super) fn read(&self, span: Span) -> Result<Bytes, StoreError> {
        let mut bytes = vec![0; span.len as usize];
        let read = match &self.layout {
            Layout::Shard(shard) => shard.read(&*self.handle, span.offset, &mut bytes),
            _ => self.handle.read_at(&mut bytes, span.offset.into()).map(drop),
        };
        read.map(|()| bytes.into()).map_err(|error| unreadable(self.number, &error))
    }
}

fn outline_crc(index_crc: u32, entry: u32, outline: &[u8]) -> [u8; 4] {
    crc32c_append(index_crc.wrapping_add(entry), outline).to_be_bytes()
}

/// The bytes with this checksum: one of two copies, or the beginning of one and the end of the other.
fn intact([one, other]: &[Bytes; 2], crc: u32) -> Option<Vec<u8>> {
    let cuts = (0..one.len()).step_by(SECTOR_BYTES);
    let joined = cuts.flat_map(|at| [[&one[..at], &other[at..]], [&other[..at], &one[at..]]]);
    joined.map(|parts| parts.concat()).find(|bytes| crc32c(bytes) == crc)
}

fn bits(marks: &[u16], is_set: impl Fn(u16) -> bool) -> Vec<u8> {
    let byte = |eight: &[u16]| eight.iter().rfold(0, |byte, it| byte << 1 | u8::from(is_set(*it)));
    marks.chunks(8).map(byte).collect()
}

/// The row of an older file ends after the freed blocks.
fn decode_marks(row: &[u8], count: usize) -> Option<Vec<u16>> {
    let (freed, rest) = row.split_at_checked(count.div_ceil(8))?;
    let (marked, mut masks) = rest.split_at_checked(freed.len()).unwrap_or((&[], rest));
    let has = |bits: &[u8], at: usize| bits.get(at / 8).is_some_and(|it| it >> (at % 8) & 1 == 1);
    let marks = (0..count).map(|at| match has(marked, at) {
        true => masks.try_get_u16().ok(),
        false => Some(if has(freed, at) { FREED } else { 0 }),
    });
    marks.collect::<Option<_>>().filter(|_| masks.is_empty())
}

/// Reads blocks, each with a tag of the caller. Neighbours take one read, and the device gets all reads at once.
pub(super) fn read_all<T: Copy>(
    mut wanted: Vec<(Arc<BlockFile>, Place, T)>,
    mut found: impl FnMut(T, Bytes),
) -> Result<(), StoreError> {
    wanted.sort_unstable_by_key(|(_, place, _)| (place.file, place.block.offset));
    let if_large = |place: &Place, bytes| if place.small_records == 0 { bytes } else { 0 };
    let groups = || {
        let near = wanted.chunk_by(|(_, before, _), (_, after, _)| {
            let reach = before.block.end() + if_large(before, GAP_BYTES);
            before.file == after.file
                && !is_shard(after.file)
                && u64::from(after.block.offset) <= reach
        });
        near.map(|group| {
            let (first, last) = (group[0].1.block, group[group.len() - 1].1.block);
            let len = (last.offset - first.offset).saturating_add(last.len);
            (&group[0].0, Span { len, ..first }, group)
        })
    };
    for (file, whole, group) in groups().filter(|it| wanted.len() > 1 && !is_shard(it.0.number)) {
        let len = u64::from(whole.len) + if_large(&group[0].1, AHEAD_BYTES.into());
        file.handle.read_soon(whole.offset.into(), len);
    }
    for (file, whole, group) in groups() {
        let bytes = file.read(whole)?;
        if let [(_, _, tag)] = group {
            found(*tag, bytes);
            continue;
        }
        for (_, Place { block: span, .. }, tag) in group {
            let block = bytes[(span.offset - whole.offset) as usize..].get(..span.len as usize);
            let block = block.ok_or_else(|| corrupt(file.number, "has overlapping blocks"))?;
            // A slice would keep its neighbours in memory.
            found(*tag, Bytes::copy_from_slice(block));
        }
    }
    Ok(())
}

pub(super) fn is_shard(number: u64) -> bool {
    number & SHARD != 0
}

pub(super) fn path(number: u64) -> PathBuf {
    match is_shard(number) {
        true => Path::new(SHARDS).join((number ^ SHARD).to_string()).join("db"),
        false => Path::new(FOLDER).join(number.to_string()),
    }
}

/// The numbers of all files in the directory, whether a row names them or not.
pub(super) fn numbers(disk: &dyn Disk) -> Result<Vec<u64>, StoreError> {
    let mut numbers = Vec::new();
    for (folder, bit) in [(FOLDER, 0), (SHARDS, SHARD)] {
        let names = match disk.list(Path::new(folder)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            names => names.map_err(failed)?,
        };
        numbers.extend(names.iter().filter_map(|name| Some(name.parse::<u64>().ok()? | bit)));
    }
    Ok(numbers)
}

pub(super) fn corrupt(number: u64, what: &str) -> StoreError {
    StoreError::Corrupt(format!("file {} {what}", path(number).display()))
}

fn unreadable(number: u64, error: &io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::NotFound => corrupt(number, "is missing"),
        _ => StoreError::Failed(format!("cannot read file {}: {error}", path(number).display())),
    }
}
