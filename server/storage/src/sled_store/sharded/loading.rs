//! Fills an empty store with a snapshot. Nothing counts until the end.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Meta, StoreError, Table};

use super::writer::Writer;
use super::{MayShard, ShardedStore, head_meta};
use crate::sled_store::SledStore;
use crate::sled_store::bulk::Bulk;
use crate::sled_store::shards::{Change, Shards, age};

/// See the module.
pub(crate) struct Loading {
    head: Bulk,
    head_bytes: u64,
    writer: Writer,
    shards: Shards,
    waiting: Vec<(BlockId, Bytes)>,
    waiting_bytes: u64,
}

impl Loading {
    /// Flushes the head after so many bytes.
    pub(crate) fn new(
        head: SledStore,
        may_shard: MayShard,
        flush_bytes: u64,
    ) -> Result<Self, StoreError> {
        let (writer, shards) = (Writer::new(&head, may_shard), Shards::default());
        let head = Bulk::new(head, flush_bytes)?;
        Ok(Self { head, head_bytes: 0, writer, shards, waiting: Vec::new(), waiting_bytes: 0 })
    }

    /// Adds a block. They come in order, and all have the same sequence.
    pub(crate) fn block(&mut self, id: BlockId, block: &Bytes) -> Result<(), StoreError> {
        let before = self.waiting.last().map(|(id, _)| age(*id)).or(self.shards.newest());
        if before >= Some(age(id)) {
            return Err(StoreError::Corrupt(format!("block {id:?} is out of order")));
        }
        // A slice would keep a whole chunk of the stream in memory.
        self.waiting.push((id, Bytes::copy_from_slice(block)));
        self.waiting_bytes += block.len() as u64;
        let plan = self.writer.pace.plan();
        // The first blocks wait, so that a large state has none in its head.
        let is_decided = self.writer.is_sharded || self.head_bytes > 0;
        let limit = if is_decided { plan.checkpoint_bytes() } else { plan.unsharded_bytes() };
        if self.waiting_bytes > limit { self.write() } else { Ok(()) }
    }

    pub(crate) fn row(&mut self, table: Table, id: &[u8], row: &Bytes) -> Result<(), StoreError> {
        self.head.row(table, id, row)
    }

    pub(crate) fn finish(mut self, meta: &Meta) -> Result<ShardedStore, StoreError> {
        self.write()?;
        if self.shards.newest().is_some_and(|(sequence, _)| sequence > meta.sequence) {
            return Err(StoreError::Corrupt("the snapshot is ahead of its meta".to_owned()));
        }
        for (id, row) in self.shards.rows() {
            self.head.row(Table::Shard, &id, &row)?;
        }
        let head = self.head.finish(head_meta(meta, self.shards.counts(&Change::default()))?)?;
        ShardedStore::of(Arc::new(head), self.shards, self.writer, Vec::new())
    }

    fn write(&mut self) -> Result<(), StoreError> {
        let (blocks, bytes) =
            (std::mem::take(&mut self.waiting), std::mem::take(&mut self.waiting_bytes));
        if !self.writer.shards_at(self.head_bytes + bytes)? {
            self.head_bytes += bytes;
            return blocks.iter().try_for_each(|(id, block)| self.head.block(*id, block));
        }
        let mut change = Change::default();
        let blocks = Vec::from_iter(blocks.into_iter().map(|(id, block)| (id, block.into())));
        self.writer.append(self.shards.last(), &blocks, &mut change, &mut Vec::new())?;
        self.shards.apply(change);
        Ok(())
    }
}
