//! Writes a file of blocks.

use std::path::Path;

use bytes::Bytes;
use crc32c::crc32c;
use kvd_core::checkpoint::{BlockId, StoreError};
use kvd_core::codec::{Format, put_varint};
use kvd_core::mutants::{Mutant, active};
use kvd_core::mvcc::OutlinedBlock;

use super::{BlockFile, FOLDER, Indexed, Layout, Section, Span, older, outline_crc, path};
use crate::fs::{Disk, DiskFile, OpenMode, SECTOR_BYTES};
use crate::sled_store::{StoreOptions, refused};
use crate::split_store::failed;

/// A block with its offset among the blocks.
pub(super) type Placed<'a> = (&'a OutlinedBlock, usize);

impl BlockFile {
    /// Verifies blocks and writes them into a new file, durably, with a sync after so many bytes. If the disk is full,
    /// nothing is left of it.
    pub(in crate::split_store) fn write(
        disk: &dyn Disk,
        options: &StoreOptions,
        number: u64,
        blocks: Vec<(BlockId, Bytes)>,
        sync_bytes: u64,
    ) -> Result<Indexed, StoreError> {
        let blocks = blocks.into_iter().map(|(id, block)| OutlinedBlock::read(id, block));
        let mut blocks = blocks.collect::<Result<Vec<_>, _>>()?;
        blocks.sort_unstable_by(|a, b| (&a.key, a.id).cmp(&(&b.key, b.id)));
        let (mut placed, mut block_bytes) = (Vec::with_capacity(blocks.len()), 0);
        for block in &blocks {
            placed.push((block, block_bytes));
            block_bytes += block.bytes.len();
        }
        placed.sort_unstable_by_key(|(block, _)| block.id);
        let (before, after, layout) = match (options.raise)(Format::Sixth)? {
            Format::Sixth => surround(&placed, block_bytes)?,
            _ => older::surround(&placed, block_bytes)?,
        };
        if !(options.room)(short(before.len() + block_bytes + after.len())?.into()) {
            return Err(StoreError::NoSpace);
        }
        disk.create_dir_all(Path::new(FOLDER)).map_err(refused)?;
        let handle = disk.open(&path(number), OpenMode::Create).map_err(refused)?;
        let parts = blocks.iter().map(|block| &block.bytes[..]);
        let parts = [&before[..]].into_iter().chain(parts).chain(after.chunks(SECTOR_BYTES));
        let written = fill(&*handle, parts, sync_bytes);
        drop(handle);
        if matches!(written, Err(StoreError::NoSpace)) {
            disk.remove_file(&path(number)).map_err(failed)?;
        }
        written?;
        if !active(Mutant::ValueFileNameUnsynced) {
            disk.sync_dir(Path::new(FOLDER)).map_err(failed)?;
            disk.sync_dir(Path::new("")).map_err(failed)?;
        }
        let file = Self::new(disk, number, |_| Ok(layout))?;
        Ok(Indexed { entries: file.entries()?, file, marks: vec![0; blocks.len()] })
    }
}

/// The bytes before and after these blocks, which are given in id order.
fn surround(
    placed: &[Placed<'_>],
    block_bytes: usize,
) -> Result<(Vec<u8>, Vec<u8>, Layout), StoreError> {
    let (mut index, mut main) = (Vec::new(), 0);
    for (OutlinedBlock { id, outline, bytes, .. }, offset) in placed {
        let step = id.first.main.0.wrapping_sub(std::mem::replace(&mut main, id.first.main.0));
        let name = [step.cast_unsigned(), id.first.sub.into(), id.sequence];
        let place = [*offset, bytes.len(), outline.len()].map(|number| number as u64);
        name.into_iter().chain(place).for_each(|number| put_varint(&mut index, number));
        index.push(OutlinedBlock::small_records(bytes));
    }
    let (end, crc) = (index.len() + block_bytes, crc32c(&index));
    let mut after = vec![0; end.next_multiple_of(SECTOR_BYTES) - end];
    let span = Span { offset: short(end + after.len())?, len: short(index.len())? };
    after.reserve_exact(placed.iter().fold(index.len(), |sum, it| sum + it.0.outline.len() + 4));
    after.extend_from_slice(&index);
    for (entry, (block, _)) in (0..).zip(placed) {
        after.extend_from_slice(&block.outline);
        after.extend(outline_crc(crc, entry, &block.outline));
    }
    Ok((index, after, Layout::Current(Section { span, crc })))
}

fn fill<'a>(
    file: &dyn DiskFile,
    parts: impl Iterator<Item = &'a [u8]>,
    sync_bytes: u64,
) -> Result<(), StoreError> {
    let (mut parts, mut buffer, mut written) = (parts.peekable(), Vec::new(), 0);
    while parts.peek().is_some() {
        buffer.clear();
        while let Some(part) = parts.next_if(|_| (buffer.len() as u64) < sync_bytes) {
            buffer.extend_from_slice(part);
        }
        file.write_all_at(&buffer, written).map_err(refused)?;
        written += buffer.len() as u64;
        if !active(Mutant::ValueFileUnsynced) {
            file.sync_data().map_err(failed)?;
        }
    }
    Ok(())
}

/// The plan and the limit on requests keep a file far below 4 GiB.
pub(super) fn short(bytes: usize) -> Result<u32, StoreError> {
    u32::try_from(bytes)
        .map_err(|_| StoreError::Failed("a file of blocks exceeds 4 GiB".to_owned()))
}
