//! Which block is in which file, and how a checkpoint changes that. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use kvd_core::checkpoint::{BlockId, Checkpoint, Meta, StoreError, Table};
use kvd_core::mutants::{Mutant, active};

use super::file::{Dead, Entry, Indexed, Span, ValueFile};
use super::outlines::Outlines;

/// The space that large blocks take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of all files that rows name.
    pub file_bytes: u64,
    /// Bytes of the live blocks in them.
    pub live_bytes: u64,
    /// Bytes of the dead ones.
    pub dead_bytes: u64,
    /// Number of large blocks that are still in the inner store.
    pub unconverted: usize,
}

/// The large blocks as of the last commit.
#[derive(Default)]
pub(super) struct Catalog {
    /// It counts the blocks in files, but not the rows that name files. The inner store's meta does the opposite.
    pub(super) meta: Option<Meta>,
    pub(super) files: BTreeMap<u64, Named>,
    places: BTreeMap<BlockId, Place>,
    /// The large blocks in the inner store, with their bytes.
    pub(super) inside: BTreeMap<BlockId, u64>,
    /// A merged file for the next commit.
    pub(super) staged: Option<Indexed>,
    /// Files to delete, once no read uses them.
    pub(super) unnamed: BTreeMap<u64, Weak<ValueFile>>,
}

/// A file that a row names.
#[derive(Clone)]
pub(super) struct Named {
    pub(super) file: Arc<ValueFile>,
    pub(super) dead: Dead,
    pub(super) live_bytes: u64,
    /// No block in it is older.
    first: Option<BlockId>,
}

impl Named {
    fn of(indexed: &Indexed) -> Self {
        Self {
            file: Arc::clone(&indexed.file),
            dead: indexed.dead.clone(),
            live_bytes: places(indexed).map(|(_, place)| u64::from(place.span.len)).sum(),
            first: places(indexed).next().map(|(id, _)| id),
        }
    }

    fn free(&mut self, place: Place) {
        self.dead.insert(place.entry);
        self.live_bytes -= u64::from(place.span.len);
    }
}

#[derive(Clone, Copy)]
struct Place {
    file: u64,
    /// Position in the file's index.
    entry: usize,
    span: Span,
}

/// The live blocks of a file.
fn places(indexed: &Indexed) -> impl Iterator<Item = (BlockId, Place)> {
    let live = indexed.entries.iter().enumerate().filter(|(at, _)| !indexed.dead.contains(*at));
    live.map(|(entry, Entry { id, span, .. })| {
        (*id, Place { file: indexed.file.number, entry, span: *span })
    })
}

/// The effect of a commit on the catalog.
pub(super) struct Change {
    meta: Meta,
    /// New files, and those that lose blocks.
    files: BTreeMap<u64, Named>,
    freed: BTreeSet<BlockId>,
    placed: Vec<(BlockId, Place)>,
    inside: Vec<(BlockId, u64)>,
}

impl Change {
    /// The files without a live block.
    pub(super) fn emptied(&self) -> impl Iterator<Item = u64> {
        self.files.iter().filter(|(_, named)| named.live_bytes == 0).map(|(number, _)| *number)
    }

    fn free(&mut self, catalog: &Catalog, place: Place) {
        self.files
            .entry(place.file)
            .or_insert_with(|| catalog.files[&place.file].clone())
            .free(place);
    }
}

impl Catalog {
    /// From the inner store's meta, the files that it names, and the numbers of all files in the directory.
    pub(super) fn new(inner: Option<Meta>, named: Vec<Indexed>, present: Vec<u64>) -> Self {
        let (mut catalog, mut all) = (Self::default(), Vec::new());
        for indexed in named {
            catalog.files.insert(indexed.file.number, Named::of(&indexed));
            all.extend(places(&indexed));
        }
        catalog.meta = inner.map(|meta| Meta {
            blocks: meta.blocks + all.len() as u64,
            rows: meta.rows.saturating_sub(catalog.files.len() as u64),
            ..meta
        });
        catalog.places = all.into_iter().collect();
        let unnamed = present.into_iter().filter(|number| !catalog.files.contains_key(number));
        catalog.unnamed = unnamed.map(|number| (number, Weak::new())).collect();
        catalog
    }

    /// The place of a live block in a file.
    pub(super) fn locate(&self, id: BlockId) -> Option<(&Arc<ValueFile>, Span)> {
        if let Some(place) = self.places.get(&id) {
            return Some((&self.files[&place.file].file, place.span));
        }
        // The inner store drops a converted block before its commit returns.
        let staged = self.staged.as_ref().filter(|_| self.inside.contains_key(&id))?;
        let at = staged.entries.binary_search_by_key(&id, |entry| entry.id).ok()?;
        Some((&staged.file, staged.entries[at].span))
    }

    /// The live blocks of these files, in order.
    pub(super) fn blocks_in(&self, files: &[u64]) -> Vec<BlockId> {
        let places = self.places.iter().filter(|(_, place)| files.contains(&place.file));
        places.map(|(id, _)| *id).collect()
    }

    pub(super) fn in_use(&self) -> impl Iterator<Item = &Arc<ValueFile>> {
        self.files.values().map(|named| &named.file).chain(self.staged.iter().map(|it| &it.file))
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            file_bytes: self.files.values().map(|named| named.file.bytes()).sum(),
            live_bytes: self.files.values().map(|named| named.live_bytes).sum(),
            dead_bytes: self.files.values().map(|it| it.file.block_bytes() - it.live_bytes).sum(),
            unconverted: self.inside.len(),
        }
    }

    pub(super) fn outlines(&self) -> Outlines {
        let files = self.files.values().cloned();
        Outlines::new(files.filter_map(|named| Some((named.first?, named.file, named.dead))))
    }

    /// Divides a checkpoint into one for the inner store and the change of the files. `fresh` has all its large blocks;
    /// without it, they go to the inner store.
    pub(super) fn plan(
        &self,
        checkpoint: &Checkpoint,
        fresh: Option<&Indexed>,
    ) -> Result<(Checkpoint, Change), StoreError> {
        let mut inner = checkpoint.clone();
        let is_large = |id: &BlockId| self.places.contains_key(id) || self.inside.contains_key(id);
        let new = self.staged.iter().chain(fresh);
        let mut change = Change {
            meta: checkpoint.meta.clone(),
            files: new.map(|indexed| (indexed.file.number, Named::of(indexed))).collect(),
            freed: checkpoint.freed.iter().flatten().copied().filter(is_large).collect(),
            placed: fresh.into_iter().flat_map(places).collect(),
            inside: Vec::new(),
        };
        inner.blocks.retain(|(_, block)| fresh.is_none() || block.large().is_none());
        let inside = inner.blocks.iter().filter(|(_, block)| block.large().is_some());
        change.inside = inside.map(|(id, block)| (*id, block.encoded_len() as u64)).collect();

        let freed: Vec<Place> =
            change.freed.iter().filter_map(|id| self.places.get(id).copied()).collect();
        let mut in_files = self.places.len() + change.placed.len() - freed.len();
        freed.into_iter().for_each(|place| change.free(self, place));
        inner.freed.iter_mut().for_each(|run| run.retain(|id| !self.places.contains_key(id)));

        for (id, place) in self.staged.iter().flat_map(places) {
            // A merge does not stop commits, so it may have copied blocks that are dead by now.
            if change.freed.contains(&id) || !is_large(&id) {
                if !active(Mutant::MergeRevivesBlocks) {
                    change.free(self, place);
                }
                continue;
            }
            change.placed.push((id, place));
            if let Some(old) = self.places.get(&id) {
                change.free(self, *old);
            } else {
                inner.freed.push(vec![id]);
                in_files += 1;
            }
        }

        for Named { file, dead, live_bytes, .. } in change.files.values() {
            inner.rows.push((
                Table::ValueFile,
                file.row_id(),
                (*live_bytes > 0).then(|| file.row(dead)),
            ));
        }
        let files = self.in_use().count() + usize::from(fresh.is_some()) - change.emptied().count();
        inner.meta = inner_meta(&checkpoint.meta, in_files, files)?;
        Ok((inner, change))
    }

    /// Follows a commit that is durable.
    pub(super) fn apply(&mut self, change: Change) {
        (self.meta, self.staged) = (Some(change.meta), None);
        for id in &change.freed {
            self.places.remove(id);
            self.inside.remove(id);
        }
        for (id, place) in change.placed {
            self.places.insert(id, place);
            self.inside.remove(&id);
        }
        self.inside.extend(change.inside);
        for (number, named) in change.files {
            if named.live_bytes > 0 {
                self.files.insert(number, named);
            } else {
                self.files.remove(&number);
                self.unnamed.insert(number, Arc::downgrade(&named.file));
            }
        }
    }
}

/// The inner store's meta, if so many blocks are in so many files. That store verifies the rest of the counts.
pub(super) fn inner_meta(meta: &Meta, blocks: usize, files: usize) -> Result<Meta, StoreError> {
    let blocks = meta.blocks.checked_sub(blocks as u64).ok_or_else(|| {
        StoreError::Corrupt(format!(
            "checkpoint {} claims fewer blocks than its files have",
            meta.sequence
        ))
    })?;
    Ok(Meta { blocks, rows: meta.rows + files as u64, ..meta.clone() })
}
