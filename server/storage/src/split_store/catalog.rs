//! Which block is in which file, and how a checkpoint changes that. Does no I/O.
//!
//! A file's row replaces the rows of `Table::Dead` of its blocks. sled writes 600 bytes for each row, so a compaction would
//! otherwise need a tenth of the store's size before it frees anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use kvd_core::checkpoint::{BlockId, Checkpoint, Meta, StoreError, Table};
use kvd_core::codec::Marks;
use kvd_core::mutants::{Mutant, active};
use kvd_core::mvcc::OutlinedBlock;

use super::file::{BlockFile, FREED, Indexed, Place, Row};

/// The space that blocks take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of all files that rows name.
    pub file_bytes: u64,
    /// Bytes of the dead records in them.
    pub dead_bytes: u64,
    /// Bytes of the live records in the inner store.
    pub inner_bytes: u64,
}

/// The blocks as of the last commit.
#[derive(Default)]
pub(super) struct Catalog {
    /// It counts the blocks in files and their marks, but not the rows that name files. The inner store's meta does the
    /// opposite.
    pub(super) meta: Option<Meta>,
    pub(super) files: BTreeMap<u64, Named>,
    pub(super) places: BTreeMap<BlockId, Place>,
    /// The blocks in the inner store.
    pub(super) inside: BTreeMap<BlockId, Inside>,
    /// A merged file for the next commit.
    pub(super) staged: Option<Indexed>,
    /// Files to delete, once no read uses them.
    pub(super) unnamed: BTreeMap<u64, Weak<BlockFile>>,
}

/// A block in the inner store.
pub(super) struct Inside {
    pub(super) bytes: u64,
    small_records: u8,
    marks: u16,
}

impl Inside {
    pub(super) fn new(block: &[u8]) -> Self {
        Self {
            bytes: block.len() as u64,
            small_records: OutlinedBlock::small_records(block),
            marks: 0,
        }
    }
}

/// The live part of a block's bytes, as if its records were of one size.
fn alive(bytes: u64, small_records: u8, marks: u16) -> u64 {
    let records = u64::from(small_records.max(1));
    if marks == 0 {
        bytes
    } else {
        bytes * records.saturating_sub(marks.count_ones().into()) / records
    }
}

/// A file that a row names.
#[derive(Clone)]
pub(super) struct Named {
    pub(super) file: Arc<BlockFile>,
    marks: Vec<u16>,
    /// Bytes of its blocks with their outlines, in all and alive.
    pub(super) bytes: u64,
    pub(super) live_bytes: u64,
    pub(super) live_blocks: u64,
    /// The live blocks with dead records.
    pub(super) marked_blocks: u64,
}

impl Named {
    fn of(Indexed { file, entries, marks }: &Indexed) -> Self {
        let (file, freed) = (Arc::clone(file), vec![FREED; marks.len()]);
        let bytes = entries.iter().map(|(_, place)| bytes_at(*place)).sum();
        let mut named =
            Self { file, marks: freed, bytes, live_bytes: 0, live_blocks: 0, marked_blocks: 0 };
        entries.iter().zip(marks).for_each(|((_, place), marks)| named.mark(*place, *marks));
        named
    }

    fn mark(&mut self, place: Place, marks: u16) {
        let shares = |marks| match marks {
            FREED => [0; 3],
            _ => [alive(bytes_at(place), place.small_records, marks), 1, u64::from(marks != 0)],
        };
        let before = shares(std::mem::replace(&mut self.marks[place.entry as usize], marks));
        let sums = [&mut self.live_bytes, &mut self.live_blocks, &mut self.marked_blocks];
        for ((sum, before), after) in sums.into_iter().zip(before).zip(shares(marks)) {
            *sum = *sum + after - before;
        }
    }

    fn rows(&self) -> BTreeSet<Row> {
        (self.live_blocks > 0).then(|| self.file.rows(&self.marks)).into_iter().flatten().collect()
    }
}

fn bytes_at(place: Place) -> u64 {
    u64::from(place.block.len) + u64::from(place.outline.len)
}

/// The effect of a commit on the catalog.
pub(super) struct Change {
    meta: Meta,
    /// New files, and those whose marks change.
    files: BTreeMap<u64, Named>,
    placed: BTreeMap<BlockId, Place>,
    freed: Vec<BlockId>,
    /// The blocks that enter the inner store, change their marks there, and leave it.
    entered: Vec<(BlockId, Inside)>,
    marked: Vec<Marks>,
    left: BTreeSet<BlockId>,
}

impl Change {
    /// The files without a live block.
    pub(super) fn emptied(&self) -> impl Iterator<Item = u64> {
        self.files.iter().filter(|(_, named)| named.live_blocks == 0).map(|(number, _)| *number)
    }

    /// Returns false if no file has the block.
    fn mark(&mut self, catalog: &Catalog, id: BlockId, marks: u16) -> bool {
        let place = self.placed.get(&id).or_else(|| catalog.places.get(&id)).copied();
        place.map(|place| self.mark_at(catalog, place, marks)).is_some()
    }

    fn mark_at(&mut self, catalog: &Catalog, place: Place, marks: u16) {
        let named = self.files.entry(place.file);
        named.or_insert_with(|| catalog.files[&place.file].clone()).mark(place, marks);
    }
}

impl Catalog {
    /// From the inner store's meta, the files that it names, and the numbers of all files in the directory.
    pub(super) fn new(inner: Option<Meta>, named: Vec<Indexed>, present: Vec<u64>) -> Self {
        let (mut catalog, mut all) = (Self::default(), Vec::new());
        for indexed in named {
            catalog.files.insert(indexed.file.number, Named::of(&indexed));
            let live = indexed.entries.into_iter().zip(indexed.marks).filter(|it| it.1 != FREED);
            all.extend(live.map(|(entry, _)| entry));
        }
        let marked: u64 = catalog.files.values().map(|named| named.marked_blocks).sum();
        let rows: usize = catalog.files.values().map(|named| named.rows().len()).sum();
        catalog.meta = inner.map(|meta| Meta {
            blocks: meta.blocks + all.len() as u64,
            rows: (meta.rows + marked).saturating_sub(rows as u64),
            ..meta
        });
        catalog.places = all.into_iter().collect();
        let unnamed = present.into_iter().filter(|number| !catalog.files.contains_key(number));
        catalog.unnamed = unnamed.map(|number| (number, Weak::new())).collect();
        catalog
    }

    /// The place of a live block in a file.
    pub(super) fn locate(&self, id: BlockId) -> Option<(&Arc<BlockFile>, Place)> {
        if let Some(place) = self.places.get(&id) {
            return Some((&self.files[&place.file].file, *place));
        }
        // The inner store drops a moved block before its commit returns.
        let staged = self.staged.as_ref().filter(|_| self.inside.contains_key(&id))?;
        let at = staged.entries.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some((&staged.file, staged.entries[at].1))
    }

    /// The dead records of a block in a file.
    pub(super) fn marks_at(&self, place: Place) -> u16 {
        self.files[&place.file].marks[place.entry as usize]
    }

    /// Notes the dead records of a block in the inner store.
    pub(super) fn mark_inside(&mut self, Marks { block, dead }: Marks) {
        self.inside.entry(block).and_modify(|inside| inside.marks = dead);
    }

    /// Bytes of the blocks in the inner store.
    pub(super) fn inside_bytes(&self) -> u64 {
        self.inside.values().map(|inside| inside.bytes).sum()
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            file_bytes: self.files.values().map(|named| named.file.bytes).sum(),
            dead_bytes: self.files.values().map(|named| named.bytes - named.live_bytes).sum(),
            inner_bytes: self
                .inside
                .values()
                .map(|it| alive(it.bytes, it.small_records, it.marks))
                .sum(),
        }
    }

    /// Divides a checkpoint into one for the inner store, whose last meta this is, and the change of the files. The blocks
    /// that no fresh file has go to the inner store.
    pub(super) fn plan(
        &self,
        checkpoint: &Checkpoint,
        fresh: &[Indexed],
        last: Option<Meta>,
    ) -> Result<(Checkpoint, Change), StoreError> {
        let placed = BTreeMap::from_iter(fresh.iter().flat_map(|it| &it.entries).copied());
        let blocks = checkpoint.blocks.iter().filter(|(id, _)| !placed.contains_key(id));
        let (blocks, mut rows) = (Vec::from_iter(blocks.cloned()), Vec::new());
        let new = self.staged.iter().chain(fresh);
        let mut change = Change {
            meta: checkpoint.meta.clone(),
            files: new.map(|indexed| (indexed.file.number, Named::of(indexed))).collect(),
            placed,
            freed: Vec::new(),
            entered: blocks.iter().map(|(id, it)| (*id, Inside::new(&it.encode()))).collect(),
            marked: Vec::new(),
            left: BTreeSet::new(),
        };
        for &(block, place) in self.staged.iter().flat_map(|staged| &staged.entries) {
            let dead = if let Some(&old) = self.places.get(&block) {
                change.mark_at(self, old, FREED);
                self.marks_at(old)
            } else if let Some(&Inside { marks: dead, .. }) = self.inside.get(&block) {
                change.left.insert(block);
                rows.extend(
                    (dead != 0).then(|| (Table::Dead, Marks { block, dead }.encode().0, None)),
                );
                dead
            } else if active(Mutant::MergeRevivesBlocks) {
                0
            } else {
                // A merge does not stop commits, so it may have copied blocks that are dead by now.
                change.freed.push(block);
                FREED
            };
            change.placed.insert(block, place);
            change.mark_at(self, place, dead);
        }
        for whole @ (table, id, row) in &checkpoint.rows {
            let marks =
                (*table == Table::Dead).then(|| Marks::decode(id, row.as_ref())).transpose()?;
            if !marks.is_some_and(|marks| change.mark(self, marks.block, marks.dead)) {
                change.marked.extend(marks);
                rows.push(whole.clone());
            }
        }
        for &id in checkpoint.freed.iter().flatten() {
            match change.mark(self, id, FREED) {
                true => change.freed.push(id),
                false => drop(change.left.insert(id)),
            }
        }

        // The inner store's counts change like the state's, except for the changes in files. That store verifies them.
        let counts = |meta: &Option<Meta>| meta.as_ref().map_or([0; 2], |it| [it.blocks, it.rows]);
        let (mut gained, mut lost) = (counts(&last), counts(&self.meta));
        for (number, after) in &change.files {
            let before = self.files.get(number);
            let (old, new) = (before.map(Named::rows).unwrap_or_default(), after.rows());
            gained[0] += before.map_or(0, |it| it.live_blocks);
            gained[1] += before.map_or(0, |it| it.marked_blocks) + new.len() as u64;
            lost[0] += after.live_blocks;
            lost[1] += after.marked_blocks + old.len() as u64;
            // Of two changes of one id, the last counts.
            rows.extend(old.difference(&new).map(|(table, id, _)| (*table, id.clone(), None)));
            rows.extend(
                new.difference(&old).cloned().map(|(table, id, row)| (table, id, Some(row))),
            );
        }
        let meta = inner_meta(&checkpoint.meta, gained, lost)?;
        let are_next = |a: &BlockId, b: &BlockId| self.inside.range(a..b).take(2).count() == 1;
        let left = Vec::from_iter(change.left.iter().copied());
        let freed = left.chunk_by(are_next).map(<[_]>::to_vec).collect();
        Ok((Checkpoint { meta, blocks, rows, freed }, change))
    }

    /// Follows a commit that is durable.
    pub(super) fn apply(&mut self, change: Change) {
        (self.meta, self.staged) = (Some(change.meta), None);
        self.places.extend(change.placed);
        change.freed.iter().for_each(|id| _ = self.places.remove(id));
        self.inside.extend(change.entered);
        change.marked.into_iter().for_each(|marks| self.mark_inside(marks));
        change.left.iter().for_each(|id| _ = self.inside.remove(id));
        for (number, named) in change.files {
            if named.live_blocks > 0 {
                self.files.insert(number, named);
            } else {
                self.files.remove(&number);
                self.unnamed.insert(number, Arc::downgrade(&named.file));
            }
        }
    }
}

/// The meta with so many blocks and rows more and fewer.
pub(super) fn inner_meta(meta: &Meta, more: [u64; 2], fewer: [u64; 2]) -> Result<Meta, StoreError> {
    let blocks = (meta.blocks + more[0]).checked_sub(fewer[0]);
    let counts = blocks.zip((meta.rows + more[1]).checked_sub(fewer[1]));
    let less = || format!("checkpoint {} claims less than its files have", meta.sequence);
    let (blocks, rows) = counts.ok_or_else(|| StoreError::Corrupt(less()))?;
    Ok(Meta { blocks, rows, ..meta.clone() })
}
