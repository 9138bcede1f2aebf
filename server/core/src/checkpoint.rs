//! The interface through which state becomes durable. A commit writes a checkpoint's rows and then its meta; if it
//! fails, nothing of it counts.
//!
//! Contract, so that a power cut in the middle never leaves half a checkpoint: rows are never overwritten in place. A
//! commit makes its rows durable before its meta, and its meta before it returns. After a crash the store contains
//! exactly the last committed meta and everything that it covers; rows of an unfinished commit are invisible. Blocks
//! that a commit frees, and rows that it replaces, may be deleted only after the commit is durable.

use bytes::Bytes;

pub use self::block_bytes::{BlockBytes, LazyBlock};
use crate::command::Membership;
use crate::ids::{ChangeId, LogId, Revision};
use crate::outcome::Fatal;

mod block_bytes;
#[cfg(any(test, feature = "testing"))]
pub mod conformance;
#[cfg(any(test, feature = "testing"))]
pub mod mem;

/// Identifies a block of history: its first change and the checkpoint that wrote it.
///
/// Blocks are in order of `first`. A merged block replaces the blocks whose changes it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockId {
    /// First change in the block.
    pub first: ChangeId,
    /// Sequence of the checkpoint that wrote it.
    pub sequence: u64,
}

/// The small tables whose rows a checkpoint contains. The numbers are on disk: only append new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Leases: id to time to live and index of the grant.
    Lease = 1,
    /// Members: id to name and URLs.
    Member = 2,
    /// Ids of removed members.
    Removed = 3,
    /// Active alarms.
    Alarm = 4,
    /// Single values of the cluster: its version, and up to which index sessions were forgotten.
    Cluster = 5,
    /// Records that compaction removed from blocks that still exist: first change and sequence to a bit mask.
    ///
    /// Without it, if a block with an old put outlives the block with that key's tombstone, the key would exist again
    /// when the index is rebuilt. The rows differ between members, so no hash includes them.
    Dead = 6,
    /// Sessions of clients that use request ids: client to opening index, settled number and last use.
    Session = 7,
    /// Answers remembered for repeated requests: client and number to the answer, or to its revision only.
    Answer = 8,
    /// Users and roles by name, and the state of authentication.
    Auth = 9,
    /// Quotas: number to prefix or user, and limits.
    Quota = 10,
    /// Revisions that users with a quota wrote: span of revisions to the quota of each.
    Writer = 11,
    /// Dictionaries that entries may use: index of the entry that added it to its content.
    Dictionary = 12,
    /// Dictionaries that were removed, but that blocks still need. The rows differ between members, so no hash includes
    /// them.
    Retired = 13,
    /// Files of blocks: number to checksums and dead records. Only the store sees these rows.
    ValueFile = 14,
    /// Further databases with blocks, of format 5: their lengths, checksums and dead records. Only the store sees these rows.
    Shard = 15,
    /// Values that were declared lost: change to the stub of its record.
    Lost = 16,
}

impl Table {
    /// The table with that number, as rows on disk use it.
    pub fn from_number(number: u8) -> Option<Self> {
        let all = [
            Self::Lease,
            Self::Member,
            Self::Removed,
            Self::Alarm,
            Self::Cluster,
            Self::Dead,
            Self::Session,
            Self::Answer,
            Self::Auth,
            Self::Quota,
            Self::Writer,
            Self::Dictionary,
            Self::Retired,
            Self::ValueFile,
            Self::Shard,
            Self::Lost,
        ];
        all.into_iter().find(|table| *table as u8 == number)
    }
}

/// The description of a checkpoint, written last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// Grows by one with each checkpoint, from 1.
    pub sequence: u64,
    /// The last entry applied.
    pub applied: LogId,
    /// The membership in force and the entry that put it into force.
    pub membership: (Option<LogId>, Membership),
    /// The store's revision.
    pub revision: Revision,
    /// The compaction mark; `None` if the store was never compacted.
    pub compacted: Option<Revision>,
    /// Hash over every live row; recomputed and compared on open.
    pub live_hash: u64,
    /// Chain over all revision records ever applied. It can't be recomputed from a stored state, so it is only carried
    /// on.
    pub history_hash: u64,
    /// Number of blocks that this checkpoint covers.
    pub blocks: u64,
    /// Number of table rows that this checkpoint covers.
    pub rows: u64,
}

/// Everything that one commit writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Written last.
    pub meta: Meta,
    /// Blocks sealed since the previous checkpoint.
    pub blocks: Vec<(BlockId, BlockBytes)>,
    /// Table rows changed since the previous checkpoint; `None` deletes a row.
    pub rows: Vec<(Table, Bytes, Option<Bytes>)>,
    /// Blocks that are no longer part of the state at this checkpoint, grouped in runs. Each run is in order, and no
    /// remaining block of an earlier checkpoint lies between two blocks of the same run.
    pub freed: Vec<Vec<BlockId>>,
}

/// Why a store operation failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk is full. Nothing was written, and the commit can be tried again later.
    #[error("no space left for a checkpoint")]
    NoSpace,
    /// The stored data contradicts itself.
    #[error("corrupt checkpoint: {0}")]
    Corrupt(String),
    /// The disk or the storage engine failed; the member must stop.
    #[error("checkpoint store failed: {0}")]
    Failed(String),
}

impl StoreError {
    /// For a caller that cannot go on without the store. Tells invalid content from a device that failed.
    pub fn into_fatal(self) -> Fatal {
        match self {
            Self::Corrupt(reason) => Fatal::Store(reason),
            Self::Failed(_) | Self::NoSpace => Fatal::Device(self.to_string()),
        }
    }
}

impl From<Fatal> for StoreError {
    /// For a state that cannot be opened.
    fn from(error: Fatal) -> Self {
        match error {
            Fatal::Device(reason) => Self::Failed(reason),
            Fatal::Store(reason) => Self::Corrupt(reason),
            broken => Self::Corrupt(broken.to_string()),
        }
    }
}

/// Durable storage for one member's checkpoints. Calls block; one writer, many readers.
pub trait CheckpointStore: Send + Sync {
    /// The last committed meta; `None` in a new store.
    fn meta(&self) -> Result<Option<Meta>, StoreError>;

    /// Visits every block that the last meta covers, in order of its first change. It may give only the
    /// [outline](crate::mvcc::OutlinedBlock::outline).
    fn blocks(
        &self,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError>;

    /// Visits every table row that the last meta covers, in order of table and id. Rows of [`Table::Dead`] may come last
    /// instead.
    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError>;

    /// The ids and contents of the rows of one table.
    fn rows_of(&self, table: Table) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let mut rows = Vec::new();
        self.rows(&mut |of, id, row| {
            rows.extend((of == table).then_some((id, row)));
            Ok(())
        })?;
        Ok(rows)
    }

    /// Reads these blocks. `ids` must be in order: reading neighbours costs little more than reading one. The result
    /// has `None` for each missing block, which a later checkpoint has freed.
    fn some_blocks(&self, ids: &[BlockId]) -> Result<Vec<Option<Bytes>>, StoreError>;

    /// Reads one block.
    fn block(&self, id: BlockId) -> Result<Option<Bytes>, StoreError> {
        Ok(self.some_blocks(&[id])?.pop().flatten())
    }

    /// The outline of a damaged block, and what is left of its bytes; `None` if it has no outline.
    fn remains(&self, _id: BlockId) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        Ok(None)
    }

    /// Makes the checkpoint durable; when it returns, a crash keeps exactly this checkpoint.
    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError>;

    /// Writes may soon have to wait for the checkpoint with this sequence, so its commit makes no more pauses. Never
    /// blocks.
    fn hurry(&self, _sequence: u64) {}

    /// Bytes that the store occupies on disk.
    fn size_bytes(&self) -> Result<u64, StoreError>;

    /// Recently written data will hardly be read again, so the operating system need not keep it in memory.
    fn expect_no_reads(&self) {}

    /// The blocks in which the store's own work has found damage since the last call.
    fn take_damaged(&self) -> Vec<BlockId> {
        Vec::new()
    }

    /// Whether damage could not be repaired block by block, so that the next start must verify all values.
    fn is_suspect(&self) -> bool {
        false
    }

    /// Sets that, durably. A store that no member starts from need not remember it.
    fn set_suspect(&self, _is_suspect: bool) -> Result<(), StoreError> {
        Ok(())
    }
}
