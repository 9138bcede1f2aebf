//! A store on several databases of sled. sled never returns disk space, so each must be small enough to be replaced alone.
//!
//! ```text
//!   state-<n>/             the head: metas and table rows, and the blocks of a store that is small or of an older format
//!   state-<n>/shards/<k>/  blocks, in the order in which they were written; a row in the head names each shard
//!   state-<n>/copy/        the head without its garbage, until it takes the head's place
//!
//!   commit   appends the blocks to the newest shard, durably; then commits the rows of the shards that changed
//! ```
//! So the head's commit alone decides what a power cut leaves. Nothing is deleted inside a shard: its user writes the live
//! records again as new blocks, and a shard without a live block is deleted whole.
//!
//! Shards need format 5. A shard has about a sixteenth of the usable space, and at most 256 MiB. A store begins shards
//! once its head has a quarter of a shard's size or 16 MiB, whichever is less, and its member has known a leader.
//! Its older blocks then move like those of a sparse shard. Table rows, such as leases, stay in the head, which is
//! copied whole.
//!
//! One database that reuses its own space would not suffice. Its file does not shrink after deletes, so the log and
//! large values would never get that space, and nothing tells how much of it sled can still use.

mod loading;
mod writer;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table};
use kvd_core::codec::Marks;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

pub(crate) use self::loading::Loading;
use self::writer::Writer;
use super::opening::beside;
use super::pace::Pace;
use super::shard::Shard;
use super::shards::{Change, Counts, Named, Rows, ShardUse, Shards, age};
use super::{Rewrite, SledStore, device, failed};

const COPY: &str = "copy";

/// Number of blocks that the visitor's thread gets at a time, and number of such batches that are read ahead.
const READ_AHEAD: (usize, usize) = (32, 6);

/// Called before the first shard is written. Returns whether the data directory may have one, and has that format now.
pub type MayShard = Arc<dyn Fn() -> Result<bool, StoreError> + Send + Sync>;

/// Where a block is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// In the first database.
    Head,
    /// In the shard with this number.
    Shard(u64),
}

/// See the module.
pub struct ShardedStore {
    /// Never held during a call of the device.
    parts: RwLock<Parts>,
    /// Held during a commit, and while the head is replaced.
    writer: Mutex<Writer>,
    /// Parts that are no longer needed, until their last reader has ended.
    unnamed: Mutex<Vec<Unnamed>>,
    /// Declared last, because sled writes while it closes.
    folder: Folder,
}

struct Parts {
    head: Arc<SledStore>,
    shards: Shards,
    /// It counts the blocks in shards and their marks, but not the shards' own rows. The head's meta does the opposite.
    meta: Option<Meta>,
}

enum Unnamed {
    Shard(PathBuf, Weak<Shard>),
    /// Its file has no name any more.
    Head(fs::File, Weak<SledStore>),
}

/// The state's directory, which is deleted at the end if another store has become the live one.
struct Folder {
    dir: PathBuf,
    pace: Arc<Pace>,
    is_left: AtomicBool,
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.is_left.load(Ordering::Relaxed) {
            // The next start deletes every state that is not the live one.
            let _deleted_later = device::remove(&self.dir, &self.pace);
        }
    }
}

impl ShardedStore {
    /// Opens the shards that the head names. Those that it does not name are left to [`Self::delete_one`].
    pub fn open(head: Arc<SledStore>, may_shard: MayShard) -> Result<Self, StoreError> {
        let mut writer = Writer::new(&head, may_shard);
        let present = numbers(&writer.dir)?;
        let mut rows = BTreeMap::new();
        // A million leases are not read twice for nothing. If all shards are lost, `rows` finds that.
        if !present.is_empty() {
            head.rows(&mut |table, id, row| {
                if table == Table::Shard {
                    Rows::decode(&mut rows, &id, &row)?;
                }
                Ok(())
            })?;
        }
        let rows = Vec::from_iter(rows);
        let open = |(number, rows): &(u64, Rows)| {
            if !present.contains(number) {
                return Err(StoreError::Corrupt(format!("shard {number} is missing")));
            }
            let shard = Shard::open(&writer.dir.join(number.to_string()), &head.pace)?;
            let entries = shard.entries(rows.end)?;
            // sled writes when it opens, and XFS then allocates as much again as the file has.
            shard.close()?;
            Ok((*number, Named::new(Arc::new(shard), rows.clone()), entries))
        };
        // sled reads all that was written since its last start.
        let open_all = |rows: &[(u64, Rows)]| rows.iter().map(open).collect::<Result<Vec<_>, _>>();
        let (older, newer) = rows.split_at(rows.len() / 2);
        let (older, newer) = beside(|| open_all(older), || open_all(newer));
        let mut shards = Shards::default();
        for (number, named, entries) in older?.into_iter().chain(newer?) {
            shards.push(number, named, entries);
        }
        let unnamed = present.iter().filter(|it| rows.iter().all(|(named, _)| named != *it));
        let unnamed = unnamed.map(|number| writer.dir.join(number.to_string()));
        let unnamed = unnamed.chain(Some(head.dir.join(COPY)).filter(|copy| copy.exists()));
        let unnamed = unnamed.map(|dir| Unnamed::Shard(dir, Weak::new())).collect();
        writer.next_number = present.iter().max().map_or(1, |last| last.saturating_add(1));
        writer.is_sharded = !rows.is_empty();
        Self::of(head, shards, writer, unnamed)
    }

    fn of(
        head: Arc<SledStore>,
        shards: Shards,
        writer: Writer,
        unnamed: Vec<Unnamed>,
    ) -> Result<Self, StoreError> {
        let Counts { blocks, marked, rows } = shards.counts(&Change::default());
        let meta = head.meta()?.map(|meta| Meta {
            blocks: meta.blocks + blocks,
            rows: (meta.rows + marked).saturating_sub(rows),
            ..meta
        });
        let (dir, pace) = (head.dir.clone(), Arc::clone(&head.pace));
        Ok(Self {
            parts: RwLock::new(Parts { head, shards, meta }),
            writer: Mutex::new(writer),
            unnamed: Mutex::new(unnamed),
            folder: Folder { dir, pace, is_left: AtomicBool::new(false) },
        })
    }

    /// The state's directory.
    pub fn dir(&self) -> &Path {
        &self.folder.dir
    }

    /// Notes that another store is live, so this one is to be deleted once nothing reads from it any more.
    pub fn leave(&self) {
        self.folder.is_left.store(true, Ordering::Relaxed);
    }

    /// The space that each shard takes, from the oldest to the newest.
    pub fn shards(&self) -> Vec<ShardUse> {
        self.parts().shards.uses()
    }

    /// Bytes of the head, and its number of live blocks.
    pub fn head_size(&self) -> Result<(u64, u64), StoreError> {
        let head = self.head();
        Ok((head.size_bytes()?, head.meta()?.map_or(0, |meta| meta.blocks)))
    }

    /// Notes the parts as damaged whose files were deleted, so that they are copied. Returns whether there are any.
    pub fn note_deleted_files(&self) -> bool {
        let (head, shards) = (self.head(), self.all_shards());
        let shards = shards.iter().map(|shard| (&shard.device, &shard.is_damaged));
        let parts = shards.chain([(&head.device, &head.is_deleted)]);
        // An operator who deletes the whole directory means it.
        let deleted = parts.filter(|(device, _)| device.is_deleted() && self.dir().exists());
        deleted.inspect(|(_, flag)| flag.store(true, Ordering::Relaxed)).count() > 0
    }

    /// Whether the head's file was deleted.
    pub fn lacks_head(&self) -> bool {
        self.head().is_deleted.load(Ordering::Relaxed)
    }

    /// Where a block of this store is, and its bytes if it is in a shard.
    pub fn part_of(&self, id: BlockId) -> (Part, u64) {
        let found = self.parts().shards.locate(id).map(|(number, _, entry)| (number, entry.len));
        found.map_or((Part::Head, 0), |(number, len)| (Part::Shard(number), len.into()))
    }

    /// Sends new blocks past this part from now on, so that it can be emptied. Returns false for the head of a store that
    /// is small, or that may have no shards.
    pub fn close(&self, part: Part) -> Result<bool, StoreError> {
        let mut writer = self.writer();
        let Part::Shard(number) = part else { return writer.shards_at(self.head_size()?.0) };
        writer.open_from = writer.open_from.max(number + 1);
        Ok(true)
    }

    /// Deletes a part that is no longer needed, with pauses. Returns whether there was one.
    pub fn delete_one(&self) -> Result<bool, StoreError> {
        let is_unused = |unnamed: &mut Unnamed| match unnamed {
            Unnamed::Shard(_, shard) => shard.strong_count() == 0,
            Unnamed::Head(_, head) => head.strong_count() == 0,
        };
        let unused = self.unnamed().extract_if(.., is_unused).next();
        match unused {
            None => return Ok(false),
            Some(Unnamed::Shard(dir, _)) => self.remove(&dir)?,
            Some(Unnamed::Head(file, _)) => {
                device::let_go(&file, &self.folder.pace).map_err(failed)?
            }
        }
        Ok(true)
    }

    /// Begins to copy the head without its garbage. One thread at a time may do that, or delete parts.
    pub fn copy_head(&self) -> Result<Rewrite, StoreError> {
        while self.delete_one()? {}
        self.remove_copy()?;
        let copy = SledStore::open(&self.dir().join(COPY), self.folder.pace.options.clone())?;
        Rewrite::begin(self.head(), copy)
    }

    /// Finishes the copy while no commit runs, and puts it in the head's place.
    pub fn replace_head(&self, copy: Rewrite) -> Result<(), StoreError> {
        let writer = self.writer();
        let (mut new, old) = (copy.finish()?, self.head());
        let unnamed = Unnamed::Head(old.device.data().map_err(failed)?, Arc::downgrade(&old));
        if let Err(error) = new.device.replace(&old.device) {
            // It is unknown which of the two files the next start will find, so neither may take a commit.
            old.failed.store(true, Ordering::Release);
            return Err(StoreError::Failed(error.to_string()));
        }
        (new.dir, new.pace) = (old.dir.clone(), Arc::clone(&old.pace));
        self.parts.write().head = Arc::new(new);
        drop((writer, old));
        self.unnamed().push(unnamed);
        self.remove_copy()
    }

    /// Deletes what is left of a copy of the head.
    pub fn remove_copy(&self) -> Result<(), StoreError> {
        self.remove(&self.dir().join(COPY))
    }

    fn remove(&self, dir: &Path) -> Result<(), StoreError> {
        match device::remove(dir, &self.folder.pace) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(error)),
            _ => Ok(()),
        }
    }

    /// Writes the blocks for shards, and returns the head's part of the checkpoint.
    fn divide(
        &self,
        writer: &mut Writer,
        checkpoint: &Checkpoint,
        change: &mut Change,
        created: &mut Vec<PathBuf>,
    ) -> Result<Checkpoint, StoreError> {
        let mut head = checkpoint.clone();
        let bytes: u64 = head.blocks.iter().map(|(_, block)| block.encoded_len() as u64).sum();
        if bytes > 0 && writer.shards_at(self.head_size()?.0 + bytes)? {
            let mut blocks = std::mem::take(&mut head.blocks);
            blocks.sort_unstable_by_key(|(id, _)| *id);
            let (last, newest) = (self.parts().shards.last(), self.parts().shards.newest());
            let is_new =
                |id: &BlockId| id.sequence == head.meta.sequence && Some(age(*id)) > newest;
            if !blocks.iter().all(|(id, _)| is_new(id)) {
                return Err(StoreError::Corrupt("a block is of another checkpoint".to_owned()));
            }
            writer.append(last, &blocks, change, created)?;
        }
        let parts = self.parts();
        for (table, id, row) in std::mem::take(&mut head.rows) {
            let marks = (table == Table::Dead).then(|| Marks::decode(&id, row.as_ref()));
            if !marks.transpose()?.is_some_and(|marks| parts.shards.mark(marks, change)) {
                head.rows.push((table, id, row));
            }
        }
        head.freed.iter_mut().for_each(|run| run.retain(|id| !parts.shards.free(*id, change)));
        let rows = parts.shards.changed_rows(change);
        head.rows.extend(rows.into_iter().map(|(id, row)| (Table::Shard, id, row)));
        head.meta = head_meta(&checkpoint.meta, parts.shards.counts(change))?;
        Ok(head)
    }

    fn head(&self) -> Arc<SledStore> {
        Arc::clone(&self.parts().head)
    }

    fn all_shards(&self) -> Vec<Arc<Shard>> {
        self.parts().shards.all()
    }

    fn parts(&self) -> RwLockReadGuard<'_, Parts> {
        self.parts.read()
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock()
    }

    fn unnamed(&self) -> MutexGuard<'_, Vec<Unnamed>> {
        self.unnamed.lock()
    }
}

impl CheckpointStore for ShardedStore {
    fn meta(&self) -> Result<Option<Meta>, StoreError> {
        Ok(self.parts().meta.clone())
    }

    fn blocks(
        &self,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _writer = self.writer();
        let mut ids: Vec<_> = self.parts().shards.live().map(|marks| marks.block).collect();
        ids.sort();
        let (batches, read) = mpsc::sync_channel(READ_AHEAD.1);
        let read_ahead = move || {
            let mut some =
                ids.chunks(READ_AHEAD.0).map(|ids| (ids.to_vec(), self.some_blocks(ids)));
            let _visit_failed = some.try_for_each(|batch| batches.send(batch).map_err(drop));
        };
        let visit_all = move || {
            let each = read.into_iter().flat_map(|(ids, blocks)| match blocks {
                Ok(blocks) => {
                    ids.into_iter().zip(blocks).filter_map(|(id, it)| Some(Ok((id, it?)))).collect()
                }
                Err(error) => vec![Err(error)],
            });
            let mut each = each.peekable();
            self.head().blocks(&mut |id, block| {
                while let Some(next) = each.next_if(|it| !matches!(it, Ok((next, _)) if *next > id))
                {
                    next.and_then(|(id, block)| visit(id, block))?;
                }
                visit(id, block)
            })?;
            each.try_for_each(|next| next.and_then(|(id, block)| visit(id, block)))
        };
        beside(read_ahead, visit_all).1
    }

    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _writer = self.writer();
        let has_shards = self.parts().shards.newest().is_some();
        self.head().rows(&mut |table, id, row| match table {
            Table::Shard if has_shards => Ok(()),
            Table::Shard => Err(StoreError::Corrupt("all shards are missing".to_owned())),
            _ => visit(table, id, row),
        })?;
        let marked: Vec<_> = self.parts().shards.live().filter(|marks| marks.dead != 0).collect();
        marked.into_iter().map(Marks::encode).try_for_each(|(id, row)| visit(Table::Dead, id, row))
    }

    fn some_blocks(&self, ids: &[BlockId]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let parts = self.parts();
        let locate =
            |id: &BlockId| parts.shards.locate(*id).map(|(_, it, entry)| (Arc::clone(it), entry));
        let (located, head): (Vec<_>, _) =
            (ids.iter().map(locate).collect(), Arc::clone(&parts.head));
        drop(parts);
        let others = ids.iter().zip(&located).filter(|(_, found)| found.is_none());
        let others: Vec<BlockId> = others.map(|(id, _)| *id).collect();
        let (mut others, mut page) = (head.some_blocks(&others)?.into_iter(), None);
        let read = |found: Option<(Arc<Shard>, _)>| match found {
            Some((shard, entry)) => shard.block(entry, &mut page).map(Some),
            None => Ok(others.next().flatten()),
        };
        located.into_iter().map(read).collect()
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let mut writer = self.writer();
        self.folder.pace.begin_commit(checkpoint.meta.sequence);
        let (mut change, mut created) = (Change::default(), Vec::new());
        let divided = self.divide(&mut writer, checkpoint, &mut change, &mut created);
        if let Err(error) = divided.and_then(|part| self.head().commit(&part)) {
            // After any other error, a durable row may name them.
            if matches!(error, StoreError::NoSpace) {
                drop(change);
                created.iter().try_for_each(|dir| self.remove(dir))?;
            }
            return Err(error);
        }
        let mut parts = self.parts.write();
        parts.meta = Some(checkpoint.meta.clone());
        let emptied = parts.shards.apply(change);
        drop(parts);
        let unnamed = |shard: &Arc<Shard>| Unnamed::Shard(shard.dir.clone(), Arc::downgrade(shard));
        let unnamed: Vec<_> = emptied.iter().map(unnamed).collect();
        drop(emptied);
        self.unnamed().extend(unnamed);
        Ok(())
    }

    fn hurry(&self, sequence: u64) {
        self.folder.pace.hurry(sequence);
    }

    fn size_bytes(&self) -> Result<u64, StoreError> {
        let shards = self.all_shards().iter().map(|it| it.device.bytes()).sum::<io::Result<u64>>();
        Ok(self.head().size_bytes()? + shards.map_err(failed)?)
    }

    fn expect_no_reads(&self) {
        self.head().expect_no_reads();
        // If the system does not support this, it only costs memory.
        self.all_shards().iter().for_each(|shard| drop(shard.device.uncache()));
    }
}

/// The head's meta beside these shards. The head verifies the rest of the counts.
fn head_meta(meta: &Meta, shards: Counts) -> Result<Meta, StoreError> {
    let left = meta.blocks.checked_sub(shards.blocks).zip(meta.rows.checked_sub(shards.marked));
    let fewer = || format!("checkpoint {} claims less than its shards have", meta.sequence);
    let (blocks, rows) = left.ok_or_else(|| StoreError::Corrupt(fewer()))?;
    Ok(Meta { blocks, rows: rows + shards.rows, ..meta.clone() })
}

/// The numbers of all shards in the directory, whether a row names them or not.
fn numbers(dir: &Path) -> Result<Vec<u64>, StoreError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(failed)?,
    };
    Ok(entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}
