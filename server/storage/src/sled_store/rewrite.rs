//! Rewrites a store into an empty one while it is in use. sled never returns disk space, but a new file contains only
//! live records.
//!
//! ```text
//!   copy       copy all live records as of the last commit, in order
//!   read back  read every item of the copy, to detect faults of the new file before it is needed
//!   follow     copy the records that were committed meanwhile, by name
//!   finish     copy the rest while no commit runs; then write the meta, the same as the old one's
//! ```
//!
//! Records keep their names, so users of the store notice nothing, and the digest in the meta shows that nothing is
//! missing. Until its meta is written, the new store does not count.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use kvd_core::checkpoint::StoreError;

use super::batch::Batch;
use super::dead_ranges::DeadRanges;
use super::keys::{self, Name};
use super::meta::digest;
use super::verify::{Item, read};
use super::{SledStore, commit, failed, items};

/// Number of bytes written in one step; small, so that one flush does not delay the log's syncs for long.
const STEP_BYTES: u64 = 256 * 1024;

/// Number of bytes read in one step.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// Number of changed records copied in one step.
const STEP_RECORDS: usize = 256;

/// Limit on remembered changes, about 50 bytes each. If the copy falls behind by more, it must start again.
const CHANGES_MAX: usize = 1_000_000;

/// A record that a commit wrote or made garbage.
struct Change {
    name: Vec<u8>,
    is_dead: bool,
}

/// The changes by commits since a rewrite began; `None` if there is no rewrite.
#[derive(Default)]
pub(super) struct Changes(Option<Vec<Change>>);

impl Changes {
    /// Whether the changes are being recorded.
    pub(super) fn are_followed(&self) -> bool {
        self.0.is_some()
    }

    /// Records what a durable commit changed.
    pub(super) fn note(
        &mut self,
        written: impl Iterator<Item = Vec<u8>>,
        dead: impl Iterator<Item = Vec<u8>>,
    ) {
        let Some(changes) = &mut self.0 else { return };
        changes.extend(written.map(|name| Change { name, is_dead: false }));
        changes.extend(dead.map(|name| Change { name, is_dead: true }));
        if changes.len() > CHANGES_MAX {
            self.0 = None;
        }
    }
}

/// The old store; its changes are recorded while this exists.
struct Followed(Arc<SledStore>);

impl Drop for Followed {
    fn drop(&mut self) {
        self.0.changes().0 = None;
    }
}

/// The progress of a rewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copied {
    /// There is more to copy.
    Partly,
    /// So little is left that the rewrite can be finished.
    Nearly,
    /// Commits are faster than the copy; start again at another time.
    Outrun,
}

/// A store that is being rewritten.
pub struct Rewrite {
    from: Followed,
    to: SledStore,
    /// The sequence of the last commit when it began.
    sequence: u64,
    /// Blocks that were garbage at that time.
    dead_ranges: DeadRanges,
    stage: Stage,
    /// The last item that was checked in this stage.
    after: Option<sled::IVec>,
    /// Whether the record of the last item is being copied.
    is_copied: bool,
    written: Sum,
    read_back: Sum,
    behind: VecDeque<Change>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Copy(u8),
    ReadBack(u8),
    Follow,
}

/// The records of a store that were counted so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum {
    items: u64,
    digest: u64,
}

impl Sum {
    fn add(&mut self, name: &[u8], chunk: u32) {
        self.items += 1;
        if chunk == 0 {
            self.digest = self.digest.wrapping_add(digest(name));
        }
    }
}

impl Rewrite {
    /// Begins with the last commit of a store. Until this is dropped, garbage is collected in neither store.
    pub fn begin(from: Arc<SledStore>, to: SledStore) -> Result<Self, StoreError> {
        let writer = from.writer.lock();
        if to.sequence() != 0 {
            return Err(StoreError::Corrupt("the new store is not empty".to_owned()));
        }
        from.changes().0 = Some(Vec::new());
        let (sequence, dead_ranges) = (from.sequence(), from.dead_ranges().clone());
        drop(writer);
        Ok(Self {
            from: Followed(from),
            to,
            sequence,
            dead_ranges,
            stage: Stage::Copy(keys::BLOCK),
            after: None,
            is_copied: false,
            written: Sum::default(),
            read_back: Sum::default(),
            behind: VecDeque::new(),
        })
    }

    /// The store that it copies.
    pub(super) fn source(&self) -> Arc<SledStore> {
        Arc::clone(&self.from.0)
    }

    /// Continues for some milliseconds.
    pub fn step(&mut self) -> Result<Copied, StoreError> {
        match self.stage {
            Stage::Copy(kind) => {
                if self.copy(kind)? {
                    self.next(if kind == keys::BLOCK {
                        Stage::Copy(keys::ROW)
                    } else {
                        Stage::ReadBack(keys::BLOCK)
                    });
                }
                Ok(Copied::Partly)
            }
            Stage::ReadBack(kind) => {
                if self.read_back(kind)? {
                    let is_last = kind == keys::ROW;
                    if is_last && self.read_back != self.written {
                        return Err(StoreError::Corrupt("the new store lost records".to_owned()));
                    }
                    self.next(if is_last { Stage::Follow } else { Stage::ReadBack(keys::ROW) });
                }
                Ok(Copied::Partly)
            }
            Stage::Follow => self.follow(),
        }
    }

    /// Copies the rest and writes the new store's meta. The old store must receive no more commits.
    pub fn finish(mut self) -> Result<SledStore, StoreError> {
        if self.stage != Stage::Follow {
            return Err(StoreError::Corrupt("a copy is finished before its time".to_owned()));
        }
        while self.follow()? == Copied::Partly {}
        let covered = self.from.0.covered.read().clone();
        let covered = covered.ok_or_else(|| StoreError::Corrupt("nothing to copy".to_owned()))?;
        if covered.digest != self.written.digest {
            return Err(StoreError::Corrupt("the copy is not what the meta covers".to_owned()));
        }
        commit::sync(&self.to)?;
        commit::seal(&self.to, covered)?;
        Ok(self.to)
    }

    fn next(&mut self, stage: Stage) {
        (self.stage, self.after) = (stage, None);
    }

    /// Copies the next items of one kind. Returns whether there are no more.
    fn copy(&mut self, kind: u8) -> Result<bool, StoreError> {
        let mut read = 0;
        let mut batch = Batch::new(STEP_BYTES);
        let mut items = items_after(&self.from.0, kind, self.after.as_ref());
        while !batch.is_full() && read < READ_BYTES {
            let Some(item) = items.next() else {
                batch.flush(&self.to)?;
                return Ok(true);
            };
            let (key, value) = item?;
            let (name, chunk) = parse(&key)?;
            read += key.len() + value.len();
            if let Name::Block(id) = &name
                && self.dead_ranges.hold(*id)
            {
                // Skips long ranges of garbage, which make up most of a store that is worth rewriting.
                self.after = Some(keys::block(self.dead_ranges.end_after(*id)).into());
                items = items_after(&self.from.0, kind, self.after.as_ref());
                continue;
            }
            let bytes = &key[..key.len() - 4];
            // This is decided not only at a record's first item, because of a dead record only the last items may be
            // left.
            let before = self.after.as_ref().and_then(|key| key.split_last_chunk::<4>());
            if before.is_none_or(|(before, _)| before != bytes) {
                let is_old = kind == keys::ROW && self.from.0.is_old_row(bytes, self.sequence)?;
                self.is_copied = name.sequence() <= self.sequence && !is_old;
            }
            if self.is_copied {
                items::check(&key, &value).map_err(StoreError::Corrupt)?;
                self.written.add(bytes, chunk);
                batch.item(key.clone(), value.clone());
            }
            self.after = Some(key);
        }
        batch.flush(&self.to)?;
        Ok(false)
    }

    /// Verifies the next items of the new store. Returns whether there are no more.
    fn read_back(&mut self, kind: u8) -> Result<bool, StoreError> {
        let mut read = 0;
        for item in items_after(&self.to, kind, self.after.as_ref()) {
            let (key, value) = item?;
            let (_, chunk) = parse(&key)?;
            items::check(&key, &value).map_err(StoreError::Corrupt)?;
            self.read_back.add(&key[..key.len() - 4], chunk);
            read += key.len() + value.len();
            self.after = Some(key);
            if read >= READ_BYTES {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Repeats the changes that commits have made since.
    fn follow(&mut self) -> Result<Copied, StoreError> {
        if self.behind.is_empty() {
            match &mut self.from.0.changes().0 {
                Some(changes) => self.behind.extend(changes.drain(..)),
                None => return Ok(Copied::Outrun),
            }
        }
        let (mut batch, mut records) = (Batch::new(STEP_BYTES), 0);
        while !batch.is_full() && records < STEP_RECORDS {
            let Some(Change { name, is_dead }) = self.behind.pop_front() else {
                batch.flush(&self.to)?;
                return Ok(if records == 0 { Copied::Nearly } else { Copied::Partly });
            };
            records += 1;
            if is_dead {
                // The record may still be in the batch.
                batch.flush(&self.to)?;
                commit::assert_room(&self.to, 0)?;
                self.written.digest = self.written.digest.wrapping_sub(digest(&name));
                for key in self.to.tree.scan_prefix(&name).keys() {
                    self.to.tree.remove(key.map_err(failed)?).map_err(failed)?;
                }
                continue;
            }
            for item in self.from.0.tree.scan_prefix(&name) {
                let (key, value) = item.map_err(failed)?;
                items::check(&key, &value).map_err(StoreError::Corrupt)?;
                self.written.add(&name, parse(&key)?.1);
                batch.item(key, value);
            }
        }
        batch.flush(&self.to)?;
        Ok(Copied::Partly)
    }
}

fn parse(key: &[u8]) -> Result<(Name, u32), StoreError> {
    let unknown = || StoreError::Corrupt(format!("unknown key {}", items::hex(key)));
    Name::parse(key).ok_or_else(unknown)
}

/// The items of one kind after a key, in order.
fn items_after<'a>(
    store: &'a SledStore,
    kind: u8,
    after: Option<&sled::IVec>,
) -> impl Iterator<Item = Item> + use<'a> {
    let begin = after.map_or_else(
        || Bound::Included(sled::IVec::from(&[kind])),
        |after| Bound::Excluded(after.clone()),
    );
    read(store, store.tree.range((begin, Bound::Excluded(sled::IVec::from(&[kind + 1])))))
}
