//! One file of large values, and the row that names it.
//!
//! ```text
//! values/<number>   blocks in key order | outlines in id order | index in id order
//! index entry       main 8 | sub 4 | sequence 8 | offset of the block 4 | its length 4 | length of its outline 4
//! row               version 1 | outlines | index | one bit for each entry, set if its block is dead
//! outlines, index   offset 4 | length 4 | crc32c 4
//! ```
//! All numbers are big-endian. The row has the checksums, so another file cannot pass for this one. Each block has a
//! checksum of its own. Outlines and index only repeat what the blocks say, so they can be derived again.

mod keys;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf as _, BufMut as _, Bytes};
use crc32c::crc32c;
use kvd_core::checkpoint::{BlockId, StoreError};
use kvd_core::ids::{ChangeId, Revision};
use kvd_core::mutants::{Mutant, active};
use kvd_core::mvcc::LargeBlock;

use super::failed;
use crate::fs::{Disk, DiskFile, OpenMode, is_full};

/// The directory of these files, in the state's directory.
pub const FOLDER: &str = "values";

/// Bytes between two syncs while a member serves; small, so that one sync does not delay those of the log for long.
pub(super) const SYNC_BYTES: usize = 1 << 20;

const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 32;

/// Blocks with at most this many bytes between them are read together.
const GAP_BYTES: u64 = 4 << 10;

/// Bytes after the blocks of a list that the system is asked to read too, because the next keys' values lie there.
const AHEAD_BYTES: u64 = 64 << 10;

/// Bytes of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    offset: u32,
    pub(super) len: u32,
}

impl Span {
    fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }
}

/// A part of a file with its checksum.
#[derive(Clone, Copy, Debug)]
struct Section {
    span: Span,
    crc: u32,
}

/// A block in a file's index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) id: BlockId,
    pub(super) span: Span,
    outline_len: u32,
}

/// Which entries of an index are dead.
#[derive(Clone, Debug)]
pub(super) struct Dead(Vec<u8>);

impl Dead {
    pub(super) fn contains(&self, entry: usize) -> bool {
        self.0[entry / 8] & 1 << (entry % 8) != 0
    }

    pub(super) fn insert(&mut self, entry: usize) {
        self.0[entry / 8] |= 1 << (entry % 8);
    }
}

/// A file with its index.
pub(super) struct Indexed {
    pub(super) file: Arc<ValueFile>,
    pub(super) entries: Vec<Entry>,
    pub(super) dead: Dead,
}

/// An open file.
pub(super) struct ValueFile {
    pub(super) number: u64,
    handle: Arc<dyn DiskFile>,
    outlines: Section,
    index: Section,
    /// Whether its live blocks should move to another file.
    is_damaged: AtomicBool,
}

impl ValueFile {
    /// Verifies large blocks and writes them into a new file, durably. If the disk is full, nothing is left of it.
    pub(super) fn write(
        disk: &dyn Disk,
        number: u64,
        blocks: Vec<(BlockId, Bytes)>,
        sync_bytes: usize,
    ) -> Result<Indexed, StoreError> {
        let blocks = blocks.into_iter().map(|(id, block)| LargeBlock::read(id, block));
        let blocks = blocks.collect::<Result<Vec<_>, _>>();
        let mut blocks = blocks.map_err(|error| StoreError::Corrupt(error.to_string()))?;
        blocks.sort_unstable_by(|a, b| (&a.key, a.id).cmp(&(&b.key, b.id)));
        disk.create_dir_all(Path::new(FOLDER)).map_err(refused)?;
        let handle = disk.open(&path(number), OpenMode::Create).map_err(refused)?;
        let output = Output { handle, buffer: Vec::new(), written: 0, sync_bytes };
        let written = output.fill(number, &blocks);
        if matches!(written, Err(StoreError::NoSpace)) {
            disk.remove_file(&path(number)).map_err(failed)?;
        }
        let written = written?;
        if !active(Mutant::ValueFileNameUnsynced) {
            disk.sync_dir(Path::new(FOLDER)).map_err(failed)?;
            disk.sync_dir(Path::new("")).map_err(failed)?;
        }
        Ok(written)
    }

    /// Opens the file that a row names, and verifies its index.
    pub(super) fn open(disk: &dyn Disk, number: u64, row: &[u8]) -> Result<Indexed, StoreError> {
        let (outlines, index, dead) =
            decode_row(row).ok_or_else(|| corrupt(number, "has an unknown row"))?;
        let handle =
            disk.open(&path(number), OpenMode::Read).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => corrupt(number, "is missing"),
                _ => unreadable(number, &error),
            })?;
        let file = Self { number, handle, outlines, index, is_damaged: AtomicBool::new(false) };
        Ok(Indexed { entries: file.entries()?, file: Arc::new(file), dead })
    }

    /// The id of its row.
    pub(super) fn row_id(&self) -> Bytes {
        Bytes::copy_from_slice(&self.number.to_be_bytes())
    }

    pub(super) fn row(&self, dead: &Dead) -> Bytes {
        let mut row = vec![VERSION];
        for Section { span, crc } in [self.outlines, self.index] {
            [span.offset, span.len, crc].into_iter().for_each(|number| row.put_u32(number));
        }
        row.extend_from_slice(&dead.0);
        row.into()
    }

    /// Bytes of the whole file.
    pub(super) fn bytes(&self) -> u64 {
        self.index.span.end()
    }

    /// Bytes of its blocks, dead or alive.
    pub(super) fn block_bytes(&self) -> u64 {
        self.outlines.span.offset.into()
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub(super) fn note_damage(&self) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    fn entries(&self) -> Result<Vec<Entry>, StoreError> {
        let index = match self.section(self.index) {
            Err(error @ StoreError::Corrupt(_)) => return self.derive_entries()?.ok_or(error),
            index => index?,
        };
        let entry = |mut bytes: &[u8]| {
            let first = ChangeId { main: Revision(bytes.get_i64()), sub: bytes.get_u32() };
            let id = BlockId { first, sequence: bytes.get_u64() };
            let span = Span { offset: bytes.get_u32(), len: bytes.get_u32() };
            Entry { id, span, outline_len: bytes.get_u32() }
        };
        Ok(index.chunks_exact(ENTRY_BYTES).map(entry).collect())
    }

    /// The outlines of the blocks that are alive, in order of their ids.
    pub(super) fn outlines(&self, dead: &Dead) -> Result<Vec<(BlockId, Bytes)>, StoreError> {
        let mut rest = match self.section(self.outlines) {
            Err(error @ StoreError::Corrupt(_)) => return self.derive_outlines(dead)?.ok_or(error),
            section => section?,
        };
        let mut outlines = Vec::new();
        for (at, entry) in self.entries()?.into_iter().enumerate() {
            let outline = rest.split_to(rest.len().min(entry.outline_len as usize));
            if !dead.contains(at) {
                outlines.push((entry.id, outline));
            }
        }
        Ok(outlines)
    }

    fn section(&self, Section { span, crc }: Section) -> Result<Bytes, StoreError> {
        let read = self.read(span).and_then(|bytes| match crc32c(&bytes) == crc {
            true => Ok(bytes.into()),
            false => Err(corrupt(self.number, "has damaged keys")),
        });
        read.inspect_err(|_| self.note_damage())
    }

    fn read(&self, span: Span) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; span.len as usize];
        match self.handle.read_at(&mut bytes, span.offset.into()) {
            Ok(read) if read == bytes.len() => Ok(bytes),
            Ok(_) => Err(corrupt(self.number, "is cut off")),
            Err(error) => Err(unreadable(self.number, &error)),
        }
    }
}

/// Reads blocks, each with a tag of the caller. Neighbours take one read, and the device gets all reads at once.
pub(super) fn read_all<T: Copy>(
    mut wanted: Vec<(Arc<ValueFile>, Span, T)>,
    mut found: impl FnMut(T, Bytes),
) -> Result<(), StoreError> {
    wanted.sort_unstable_by_key(|(file, span, _)| (file.number, span.offset));
    let groups = || {
        let near = wanted.chunk_by(|(a, before, _), (b, after, _)| {
            a.number == b.number && u64::from(after.offset) <= before.end() + GAP_BYTES
        });
        near.map(|group| {
            let (first, last) = (group[0].1, group[group.len() - 1].1);
            let len = (last.offset - first.offset).saturating_add(last.len);
            (&group[0].0, Span { len, ..first }, group)
        })
    };
    if wanted.len() > 1 {
        for (file, whole, _) in groups() {
            file.handle.read_soon(whole.offset.into(), u64::from(whole.len) + AHEAD_BYTES);
        }
    }
    for (file, whole, group) in groups() {
        let bytes = file.read(whole)?;
        if let [(_, _, tag)] = group {
            found(*tag, bytes.into());
            continue;
        }
        for (_, span, tag) in group {
            let block = bytes[(span.offset - whole.offset) as usize..].get(..span.len as usize);
            let block = block.ok_or_else(|| corrupt(file.number, "has overlapping blocks"))?;
            // A slice would keep its neighbours in memory.
            found(*tag, Bytes::copy_from_slice(block));
        }
    }
    Ok(())
}

/// A file that is being written.
struct Output {
    handle: Arc<dyn DiskFile>,
    buffer: Vec<u8>,
    written: u64,
    sync_bytes: usize,
}

impl Output {
    fn fill(mut self, number: u64, blocks: &[LargeBlock]) -> Result<Indexed, StoreError> {
        let mut placed = Vec::with_capacity(blocks.len());
        for block in blocks {
            placed.push((block.id, self.append(&block.bytes)?, &block.outline));
        }
        placed.sort_unstable_by_key(|(id, ..)| *id);
        let (mut outlines, mut index, mut entries) = (Vec::new(), Vec::new(), Vec::new());
        for (id, span, outline) in placed {
            let outline_len = short(outline.len() as u64)?;
            outlines.extend_from_slice(outline);
            index.put_i64(id.first.main.0);
            index.put_u32(id.first.sub);
            index.put_u64(id.sequence);
            [span.offset, span.len, outline_len]
                .into_iter()
                .for_each(|number| index.put_u32(number));
            entries.push(Entry { id, span, outline_len });
        }
        let outlines = Section { span: self.append(&outlines)?, crc: crc32c(&outlines) };
        let index = Section { span: self.append(&index)?, crc: crc32c(&index) };
        self.flush()?;
        let (handle, is_damaged) = (self.handle, AtomicBool::new(false));
        let file = Arc::new(ValueFile { number, handle, outlines, index, is_damaged });
        Ok(Indexed { file, dead: Dead(vec![0; entries.len().div_ceil(8)]), entries })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<Span, StoreError> {
        if self.buffer.len() >= self.sync_bytes {
            self.flush()?;
        }
        let offset = short(self.written + self.buffer.len() as u64)?;
        self.buffer.extend_from_slice(bytes);
        Ok(Span { offset, len: short(bytes.len() as u64)? })
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.handle.write_all_at(&self.buffer, self.written).map_err(refused)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        if active(Mutant::ValueFileUnsynced) {
            return Ok(());
        }
        self.handle.sync_data().map_err(failed)
    }
}

/// The limits on requests and on changes without a checkpoint keep a file far below 4 GiB.
fn short(bytes: u64) -> Result<u32, StoreError> {
    u32::try_from(bytes)
        .map_err(|_| StoreError::Failed("a file of values exceeds 4 GiB".to_owned()))
}

fn decode_row(row: &[u8]) -> Option<(Section, Section, Dead)> {
    let mut rest = row.strip_prefix(&[VERSION])?;
    let mut section = || {
        let span = Span { offset: rest.try_get_u32().ok()?, len: rest.try_get_u32().ok()? };
        Some(Section { span, crc: rest.try_get_u32().ok()? })
    };
    let (outlines, index) = (section()?, section()?);
    let entries = index.span.len as usize / ENTRY_BYTES;
    (rest.len() == entries.div_ceil(8)).then(|| (outlines, index, Dead(rest.to_vec())))
}

pub(super) fn path(number: u64) -> PathBuf {
    Path::new(FOLDER).join(number.to_string())
}

/// The number in the id of a row.
pub(super) fn number_of(id: &[u8]) -> Result<u64, StoreError> {
    let unknown = |_| StoreError::Corrupt("unknown name of a file of values".to_owned());
    id.try_into().map(u64::from_be_bytes).map_err(unknown)
}

/// The numbers of all files in the directory, whether a row names them or not.
pub(super) fn numbers(disk: &dyn Disk) -> Result<Vec<u64>, StoreError> {
    match disk.list(Path::new(FOLDER)) {
        Ok(names) => Ok(names.iter().filter_map(|name| name.parse().ok()).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(failed(error)),
    }
}

pub(super) fn corrupt(number: u64, what: &str) -> StoreError {
    StoreError::Corrupt(format!("file {} {what}", path(number).display()))
}

fn unreadable(number: u64, error: &io::Error) -> StoreError {
    StoreError::Failed(format!("cannot read file {}: {error}", path(number).display()))
}

/// The error of a write. Unlike a sync, it may be tried again once there is free space.
fn refused(error: io::Error) -> StoreError {
    if is_full(&error) { StoreError::NoSpace } else { failed(error) }
}
