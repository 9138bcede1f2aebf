//! Checkpoints on sled 0.34.7. Only this module uses sled, whose syncs are made real and whose contents are always
//! verified.
//!
//! The store is one tree of immutable records, see [`keys`](self); nothing is overwritten, so that a power cut cannot
//! leave half a checkpoint. A checkpoint writes its blocks and rows under its sequence. It also writes a garbage mark
//! for every older row that it replaces and every run of blocks that it frees. It makes them durable, then writes its
//! meta and makes that durable. A record belongs to the state if its sequence is not above the last meta's and no
//! garbage mark up to the last meta names it. Garbage is deleted later, a bounded number of records with each commit.
//!
//! [`SledStore::open`] returns exactly the last committed content or an error, whatever happened to the directory. The
//! content of blocks and rows is not interpreted here, and the caller makes sure that the log is durable.

mod batch;
mod bulk;
mod cache;
mod commit;
mod dead_ranges;
mod device;
mod flips;
mod garbage;
mod items;
mod keys;
mod long_ids;
mod meta;
mod mirror;
mod mirrored;
mod opening;
mod pace;
mod rewrite;
mod shard;
mod throttle;
mod verify;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

pub(crate) use self::bulk::Bulk;
use self::dead_ranges::DeadRanges;
pub(crate) use self::device::{holds_checkpoint, remove_at_once};
use self::keys::Name;
use self::meta::Covered;
pub use self::mirrored::MirroredStore;
pub(crate) use self::mirrored::copy_files;
pub use self::opening::{OpenError, is_opening, set_aside};
pub(crate) use self::opening::{forget_attempts, is_unopened, note_unopened};
use self::pace::Pace;
pub use self::pace::StoreOptions;
use self::rewrite::Changes;
pub use self::rewrite::{Copied, Rewrite};
pub(crate) use self::shard::{Shard, ShardRows, take_block_id};
use crate::fs::is_full;
use crate::space::Plan;

/// The checkpoints of one member, in one directory.
pub struct SledStore {
    dir: PathBuf,
    tree: sled::Db,
    device: device::Device,
    pace: Arc<Pace>,
    /// The last committed meta and its digest.
    covered: RwLock<Option<Covered>>,
    /// Blocks that are garbage as of that meta.
    dead_ranges: RwLock<DeadRanges>,
    /// Held during a commit.
    writer: Mutex<()>,
    /// Shared by visits of all records; garbage is not collected during a visit.
    visits: RwLock<()>,
    /// Shared by reads of a few records; the garbage collector takes it for a few records at a time, too.
    reads: RwLock<()>,
    /// The changes by commits while the store is being rewritten.
    changes: Mutex<Changes>,
    /// Number of records that became garbage since the store was opened and are not deleted yet.
    garbage: AtomicU64,
    /// Whether the last commit turned a large number of records into garbage.
    is_compacted: AtomicBool,
    /// Whether records above the last meta may exist, because a commit ran out of room.
    unfinished: AtomicBool,
    /// Whether another program has deleted its file.
    is_deleted: AtomicBool,
    /// Set by the first error of the device: from then on, earlier syncs are no longer certain.
    failed: AtomicBool,
}

impl SledStore {
    /// Opens or creates the store in a directory, verifies all of its content, and deletes what an unfinished commit
    /// left.
    pub fn open(dir: &Path, options: StoreOptions) -> Result<Self, OpenError> {
        let witnessed = device::witnessed(dir).map_err(|error| opening::io_error(dir, error))?;
        opening::open(dir, options, witnessed)
    }

    pub(crate) fn options(&self) -> &StoreOptions {
        &self.pace.options
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes and syncs a checkpoint's records but not its meta, like a commit that a power cut interrupts.
    #[cfg(any(test, feature = "testing"))]
    pub fn commit_without_meta(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        commit::records(self, checkpoint).map(drop)
    }

    /// The sizes of files.
    pub fn plan(&self) -> Plan {
        self.pace.plan()
    }

    fn sequence(&self) -> u64 {
        let covered = self.covered.read();
        covered.as_ref().map_or(0, |covered| covered.meta.sequence)
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock()
    }

    fn visit_rows(
        &self,
        prefix: &[u8],
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        verify::visit(self, prefix, &mut |name, payload| match name {
            Name::Row { table, id, .. } => {
                let (id, row) = long_ids::read(id, payload)?;
                visit(table, id, row)
            }
            _ => Ok(()),
        })
    }

    fn dead_ranges(&self) -> RwLockReadGuard<'_, DeadRanges> {
        self.dead_ranges.read()
    }

    /// Whether an existing row is garbage as of a checkpoint.
    fn is_old_row(&self, name: &[u8], sequence: u64) -> Result<bool, StoreError> {
        for key in self.tree.scan_prefix(keys::garbage_of(name)).keys() {
            match Name::parse(&key.map_err(failed)?) {
                Some((Name::Garbage { sequence: since, .. }, _)) if since <= sequence => {
                    return Ok(true);
                }
                Some(_) => {}
                None => return Err(StoreError::Corrupt("unknown garbage mark".to_owned())),
            }
        }
        Ok(false)
    }
}

impl CheckpointStore for SledStore {
    fn meta(&self) -> Result<Option<Meta>, StoreError> {
        let covered = self.covered.read();
        Ok(covered.as_ref().map(|covered| covered.meta.clone()))
    }

    fn blocks(
        &self,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        verify::visit(self, &[keys::BLOCK], &mut |name, payload| match name {
            Name::Block(id) => visit(id, payload),
            _ => Ok(()),
        })
    }

    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.visit_rows(&[keys::ROW], visit)
    }

    fn rows_of(&self, table: Table) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let mut rows = Vec::new();
        self.visit_rows(&[keys::ROW, table as u8], &mut |_, id, row| {
            rows.push((id, row));
            Ok(())
        })?;
        Ok(rows)
    }

    fn some_blocks(&self, ids: &[BlockId]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let read = |id: &BlockId| {
            let _reads = self.reads.read();
            let is_there = id.sequence <= self.sequence() && !self.dead_ranges().hold(*id);
            if is_there { verify::record(self, &keys::block(*id)) } else { Ok(None) }
        };
        ids.iter().map(read).collect()
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        if self.failed.load(Ordering::Acquire) {
            return Err(StoreError::Failed("an earlier commit failed".to_owned()));
        }
        self.pace.begin_commit(checkpoint.meta.sequence);
        let result = commit::run(self, checkpoint);
        if matches!(result, Err(StoreError::Failed(_))) {
            self.failed.store(true, Ordering::Release);
        }
        result
    }

    fn hurry(&self, sequence: u64) {
        self.pace.hurry(sequence);
    }

    fn size_bytes(&self) -> Result<u64, StoreError> {
        self.device.bytes().map_err(failed)
    }
}

/// Classifies an error of sled or of the system. Inconsistent data means that the store is corrupt. Any other refusal
/// by the system says nothing about the data, and a later attempt may succeed.
fn failed(error: impl Into<sled::Error>) -> StoreError {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, Other, UnexpectedEof};
    match error.into() {
        sled::Error::Io(error) => match error.kind() {
            // These errors come from sled itself, or from invalid data that it followed.
            InvalidData | InvalidInput | NotFound | Other | UnexpectedEof => {
                StoreError::Corrupt(error.to_string())
            }
            _ => StoreError::Failed(error.to_string()),
        },
        error => StoreError::Corrupt(error.to_string()),
    }
}

/// The error of a write that sled did not make. Unlike a sync, it may be tried again once there is free space.
pub(crate) fn refused(error: io::Error) -> StoreError {
    if is_full(&error) { StoreError::NoSpace } else { StoreError::Failed(error.to_string()) }
}

#[cfg(test)]
mod tests;
