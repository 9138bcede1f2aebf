//! The files of formats 4 and 5: shards, which are only read, and files of large values, which are also written while
//! a member of 0.3.0 is in the cluster.
//!
//! ```text
//! values/<number>   blocks in key order | outlines in id order | index in id order
//! index entry       main 8 | sub 4 | sequence 8 | offset of the block 4 | its length 4 | length of its outline 4
//! row               version 1 | outlines | index | one bit for each entry, set if its block is freed
//! outlines, index   offset 4 | length 4 | crc32c 4
//! ```

use bytes::{Buf as _, BufMut as _, Bytes};
use crc32c::{crc32c, crc32c_append};
use kvd_core::checkpoint::{BlockId, StoreError};
use kvd_core::mvcc::OutlinedBlock;

use super::write::{Placed, short};
use super::{BlockFile, Indexed, Layout, Place, SHARD, Section, Span, unreadable};
use crate::fs::Disk;
use crate::sled_store::{Shard, ShardRows, take_block_id};

pub(super) const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 32;

/// `None` if the keys are damaged.
type Entries = Result<Option<Vec<(BlockId, Place)>>, StoreError>;

#[derive(Clone, Copy)]
pub(super) struct Sections {
    outlines: Section,
    index: Section,
}

impl Sections {
    /// Takes 24 bytes.
    pub(super) fn decode(row: &mut &[u8]) -> Self {
        let [outlines, index] = [0; 2].map(|_| {
            let span = Span { offset: row.get_u32(), len: row.get_u32() };
            Section { span, crc: row.get_u32() }
        });
        Self { outlines, index }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let numbers = [self.outlines, self.index].map(|it| [it.span.offset, it.span.len, it.crc]);
        [VERSION]
            .into_iter()
            .chain(numbers.into_iter().flatten().flat_map(u32::to_be_bytes))
            .collect()
    }
}

/// The bytes before and after these large blocks, which are given in id order.
pub(super) fn surround(
    placed: &[Placed<'_>],
    block_bytes: usize,
) -> Result<(Vec<u8>, Vec<u8>, Layout), StoreError> {
    let (keys, entries) = encode(placed)?;
    let span = Span { offset: short(block_bytes)?, len: short(keys.len())? };
    let outlines = Section { span, crc: crc32c(&keys) };
    let index = Section { span: span.next(short(entries.len())?), crc: crc32c(&entries) };
    Ok((Vec::new(), [keys, entries].concat(), Layout::Older(Sections { outlines, index })))
}

/// The outlines and the index.
fn encode(placed: &[Placed<'_>]) -> Result<(Vec<u8>, Vec<u8>), StoreError> {
    let (mut outlines, mut index) = (Vec::new(), Vec::new());
    for (OutlinedBlock { id, outline, bytes, .. }, offset) in placed {
        outlines.extend_from_slice(outline);
        index.put_i64(id.first.main.0);
        index.put_u32(id.first.sub);
        index.put_u64(id.sequence);
        for number in [*offset, bytes.len(), outline.len()] {
            index.put_u32(short(number)?);
        }
    }
    Ok((outlines, index))
}

impl BlockFile {
    /// Opens the shards that these rows name.
    pub(in crate::split_store) fn open_shards(
        disk: &dyn Disk,
        rows: &[(Bytes, Bytes)],
    ) -> Result<Vec<Indexed>, StoreError> {
        let open = |(number, rows): (u64, ShardRows)| {
            let file =
                Self::new(disk, number | SHARD, |it| Shard::scan(it, &rows).map(Layout::Shard))?;
            let entries = file.entries()?;
            Ok(Indexed { marks: rows.marks(entries.len()), file, entries })
        };
        ShardRows::decode(rows)?.into_iter().map(open).collect()
    }

    /// The offsets are positions of items.
    pub(super) fn shard_entries(&self, shard: &Shard) -> Entries {
        let entries = shard.entries(&*self.handle).map_err(|it| unreadable(self.number, &it))?;
        let place = |(entry, (id, offset, len))| {
            let (block, outline) = (Span { offset, len }, Span::default());
            let small_records = shard.small_records(offset);
            (id, Place { file: self.number, entry, block, outline, small_records })
        };
        Ok(entries.map(|entries| (0..).zip(entries).map(place).collect()))
    }

    pub(super) fn older_entries(&self, Sections { outlines, index }: Sections) -> Entries {
        let has_outlines = self.section(outlines)?.is_some();
        let index =
            self.section(index)?.map_or_else(|| self.derive_index(outlines), |it| Ok(Some(it)))?;
        let mut outline = Span { len: 0, ..outlines.span };
        let entry = |(entry, mut bytes): (u32, &[u8])| {
            let id = take_block_id(&mut bytes);
            let block = Span { offset: bytes.get_u32(), len: bytes.get_u32() };
            outline = outline.next(if has_outlines { bytes.get_u32() } else { 0 });
            (id, Place { file: self.number, entry, block, outline, small_records: 0 })
        };
        Ok(index.map(|index| (0..).zip(index.chunks_exact(ENTRY_BYTES)).map(entry).collect()))
    }

    fn section(&self, Section { span, crc }: Section) -> Result<Option<Bytes>, StoreError> {
        let bytes = Some(self.read(span)?).filter(|bytes| crc32c(bytes) == crc);
        if bytes.is_none() {
            self.note_damage();
        }
        Ok(bytes)
    }

    /// `None` if a block is damaged too. The checksum of the outlines proves that these are the file's blocks.
    ///
    /// A block does not name its checkpoint. That only tells blocks with the same first change apart, so any earlier one
    /// will do.
    fn derive_index(&self, outlines: Section) -> Result<Option<Bytes>, StoreError> {
        let all = self.read(Span { offset: 0, len: outlines.span.offset })?;
        let (mut found, mut end) = (Vec::new(), 0);
        while let Some(block) = OutlinedBlock::read_first(&all.slice(end..)) {
            let next = end + block.bytes.len();
            found.push((block, std::mem::replace(&mut end, next)));
        }
        found.sort_unstable_by_key(|(block, _)| block.id);
        let crc = found.iter().fold(0, |crc, (block, _)| crc32c_append(crc, &block.outline));
        let (_, index) = encode(&Vec::from_iter(found.iter().map(|(block, at)| (block, *at))))?;
        Ok((crc == outlines.crc).then(|| index.into()))
    }
}
