//! Reads a shard of format 5: a database of sled to which blocks were appended. sled never opens it, because its recovery
//! would erase what follows any damage, and its cache would keep most of the file.
//!
//! ```text
//! key      position 4: items are numbered from 0
//! items    for each commit its index, then its blocks; each begins with an item of its own
//! index    number of blocks 4 | for each: main 8 | sub 4 | sequence 8 | length 4
//! rows     number 8:           version 1 | items that count 4 | crc32c of all indexes 4
//!          number 8 | page 4:  for each of 256 blocks: its dead records 2, or all bits if it was freed; no row if all are 0
//! ```
//! All numbers are big-endian. No item was deleted, and leaves were split only while their values were empty. So the last
//! value for a key in sled's log is the right one.

use std::collections::BTreeMap;
use std::io;

use bytes::{Buf as _, Bytes};
use crc32c::crc32c_append;
use kvd_core::checkpoint::{BlockId, StoreError, Table};
use kvd_core::ids::{ChangeId, Revision};
use kvd_core::mvcc::OutlinedBlock;

use super::flips::{self, SEGMENT_BYTES, varint};
use crate::fs::DiskFile;

const VERSION: u8 = 1;
const ITEM_BYTES: usize = 6656;
const ENTRY_BYTES: usize = 24;
const PAGE_BLOCKS: usize = 256;

/// sled's kinds of messages with a whole page, and with a change of one.
const NODE: u8 = 8;
const LINK: u8 = 10;

/// A block's id, the position of its first item, and its length.
type Entry = (BlockId, u32, u32);

/// The content of a shard's rows.
#[derive(Default)]
pub(crate) struct ShardRows {
    items: u32,
    crc: u32,
    pages: BTreeMap<usize, Bytes>,
}

impl ShardRows {
    /// Groups rows by the numbers of their shards.
    pub(crate) fn decode(rows: &[(Bytes, Bytes)]) -> Result<BTreeMap<u64, Self>, StoreError> {
        let mut all = BTreeMap::<u64, Self>::new();
        for (mut id, row) in rows.iter().cloned() {
            let own = all.entry(id.try_get_u64().unwrap_or(0)).or_default();
            match (id.len(), row.strip_prefix(&[VERSION])) {
                (0, Some(mut end)) if end.len() == 8 => {
                    (own.items, own.crc) = (end.get_u32(), end.get_u32())
                }
                (4, _) if row.len() == 2 * PAGE_BLOCKS => {
                    drop(own.pages.insert(id.get_u32() as usize, row))
                }
                _ => return Err(StoreError::Corrupt("a shard has an unknown row".to_owned())),
            }
        }
        Ok(all)
    }

    /// The marks of so many blocks.
    pub(crate) fn marks(&self, count: usize) -> Vec<u16> {
        let of =
            |at| Some((&self.pages.get(&(at / PAGE_BLOCKS))?[2 * (at % PAGE_BLOCKS)..]).get_u16());
        (0..count).map(|at: usize| of(at).unwrap_or(0)).collect()
    }
}

/// Where the items of a shard are in its file.
pub(crate) struct Shard {
    /// The offset of each, and its number of small records if it begins a block.
    items: Vec<(u64, u8)>,
    crc: u32,
    /// The right values of bytes with a flipped bit, by their offsets.
    corrected: BTreeMap<u64, u8>,
}

impl Shard {
    /// Reads the whole file.
    pub(crate) fn scan(file: &dyn DiskFile, rows: &ShardRows) -> io::Result<Self> {
        let (items, corrected) = (vec![(0, 0); rows.items as usize], BTreeMap::new());
        let mut shard = Self { items, crc: rows.crc, corrected };
        let (mut segment, mut order) = (vec![0; SEGMENT_BYTES], Vec::new());
        for begin in (0..file.len()?).step_by(SEGMENT_BYTES) {
            let head = &mut segment[..flips::SEGMENT_HEAD_BYTES];
            file.read_at(head, begin)?;
            flips::correct(head);
            order.extend(flips::number_of(head).map(|number| (number, begin)));
        }
        order.sort_unstable();
        let mut lowest_keys = BTreeMap::new();
        for (_, begin) in order {
            let length = file.read_at(&mut segment, begin)?;
            let segment = &mut segment[..length];
            for at in flips::correct(segment) {
                shard.corrected.insert(begin + at as u64, segment[at]);
            }
            for (kind, page, body) in flips::messages(segment) {
                let (lowest, end) = (lowest_keys.entry(page).or_default(), begin + body.end as u64);
                shard.note(kind, lowest, &segment[body], end);
            }
        }
        Ok(shard)
    }

    /// Notes the values in a message that ends at this offset. Its keys lack what they share with the page's lowest key.
    fn note(&mut self, kind: u8, lowest: &mut Vec<u8>, mut body: &[u8], end: u64) -> Option<()> {
        let body = &mut body;
        if kind == NODE {
            // The next page, a merging child, two bytes, and the lowest and the highest key.
            varint(body).and_then(|_| varint(body)).and_then(|_| body.split_off(..2))?;
            *lowest = take_bytes(body)?.to_vec();
            take_bytes(body)?;
        }
        // Zero stands for a leaf, and for a change that sets a value.
        let count = match (kind, body.split_off_first()?) {
            (NODE, 0) => varint(body)?,
            (LINK, 0) => 1,
            _ => return None,
        };
        for key in (0..count).map(|_| take_bytes(body)).collect::<Option<Vec<_>>>()? {
            let (shared, value) =
                (lowest.get(..4_usize.checked_sub(key.len())?)?, take_bytes(body)?);
            let item = self.items.get_mut(shared.chain(key).get_u32() as usize);
            if let Some(item) = item.filter(|_| !value.is_empty()) {
                *item =
                    (end - (body.len() + value.len()) as u64, OutlinedBlock::small_records(value));
            }
        }
        Some(())
    }

    /// Fills a buffer with the items from a position on, unverified.
    pub(crate) fn read(
        &self,
        file: &dyn DiskFile,
        first: u32,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        let items = self.items.iter().skip(first as usize);
        for (part, (offset, _)) in buffer.chunks_mut(ITEM_BYTES).zip(items) {
            file.read_at(part, *offset)?;
            for (at, byte) in self.corrected.range(offset..&(offset + part.len() as u64)) {
                part[usize::try_from(at - offset).map_err(io::Error::other)?] = *byte;
            }
        }
        Ok(())
    }

    pub(crate) fn small_records(&self, first: u32) -> u8 {
        self.items.get(first as usize).map_or(0, |(_, records)| *records)
    }

    /// All blocks, dead or alive; `None` if an index is damaged.
    pub(crate) fn entries(&self, file: &dyn DiskFile) -> io::Result<Option<Vec<Entry>>> {
        let after = |item: u32, len: usize| {
            item.saturating_add(len.div_ceil(ITEM_BYTES).try_into().unwrap_or(u32::MAX))
        };
        let (mut entries, mut item, mut crc) = (Vec::new(), 0, 0);
        while (item as usize) < self.items.len() {
            let mut count = [0; 4];
            self.read(file, item, &mut count)?;
            let count = self.items.len().min(u32::from_be_bytes(count) as usize);
            let mut index = vec![0; 4 + ENTRY_BYTES * count];
            self.read(file, item, &mut index)?;
            (item, crc) = (after(item, index.len()), crc32c_append(crc, &index));
            for mut bytes in index[4..].chunks_exact(ENTRY_BYTES) {
                let (id, len) = (take_block_id(&mut bytes), bytes.get_u32());
                entries.push((id, item, len));
                item = after(item, len.max(1) as usize);
            }
        }
        Ok(((item as usize, crc) == (self.items.len(), self.crc)).then_some(entries))
    }

    /// The rows that name it, with these marks.
    pub(crate) fn rows(&self, number: u64, marks: &[u16]) -> Vec<(Table, Bytes, Bytes)> {
        let (id, items) = (number.to_be_bytes(), (self.items.len() as u64).to_be_bytes());
        let first = (id.to_vec(), [&[VERSION], &items[4..], &self.crc.to_be_bytes()].concat());
        let pages = (0_u32..).zip(marks.chunks(PAGE_BLOCKS));
        let pages = pages.filter(|(_, page)| page.iter().any(|it| *it != 0)).map(|(at, page)| {
            let mut row = Vec::from_iter(page.iter().flat_map(|marks| marks.to_be_bytes()));
            row.resize(2 * PAGE_BLOCKS, 0);
            ([&id[..], &at.to_be_bytes()].concat(), row)
        });
        [first]
            .into_iter()
            .chain(pages)
            .map(|(id, row)| (Table::Shard, id.into(), row.into()))
            .collect()
    }
}

fn take_bytes<'a>(body: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(varint(body)?).ok()?;
    body.split_off(..length)
}

/// Takes the first 20 bytes of an index's entry.
pub(crate) fn take_block_id(entry: &mut &[u8]) -> BlockId {
    let first = ChangeId { main: Revision(entry.get_i64()), sub: entry.get_u32() };
    BlockId { first, sequence: entry.get_u64() }
}
