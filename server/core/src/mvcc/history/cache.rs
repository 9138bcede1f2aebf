//! A cache of blocks read from the store. Beyond a number of bytes, it drops the least recently used blocks.
//!
//! It starts with a sixteenth of its size and grows only when reads miss it, so history that is written and never read
//! takes little memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::checkpoint::BlockId;
use crate::mvcc::block::Block;

#[derive(Debug)]
pub(super) struct BlockCache {
    bytes_max: usize,
    /// The present limit.
    capacity: usize,
    bytes: usize,
    clock: u64,
    blocks: BTreeMap<BlockId, (Arc<Block>, u64)>,
    by_use: BTreeMap<u64, BlockId>,
}

impl BlockCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        let (blocks, by_use) = (BTreeMap::new(), BTreeMap::new());
        Self { bytes_max, capacity: bytes_max / 16, bytes: 0, clock: 0, blocks, by_use }
    }

    pub(super) fn get(&mut self, id: BlockId) -> Option<Arc<Block>> {
        let (block, used) = self.blocks.get_mut(&id)?;
        self.clock += 1;
        self.by_use.remove(used);
        self.by_use.insert(self.clock, id);
        *used = self.clock;
        Some(Arc::clone(block))
    }

    /// Adds a block that a read did not find here.
    pub(super) fn insert_missed(&mut self, id: BlockId, block: Arc<Block>) {
        self.capacity = self.bytes_max.min(self.capacity + block.memory_bytes());
        self.insert(id, block);
    }

    /// Adds a block, unless the `later` ones that follow it would probably push it out again.
    pub(super) fn insert_before(&mut self, id: BlockId, block: &Arc<Block>, later: u64) {
        if later.saturating_mul(block.memory_bytes() as u64) <= self.capacity as u64 {
            self.insert(id, Arc::clone(block));
        }
    }

    pub(super) fn insert(&mut self, id: BlockId, block: Arc<Block>) {
        self.remove(id);
        self.clock += 1;
        self.bytes += block.memory_bytes();
        self.blocks.insert(id, (block, self.clock));
        self.by_use.insert(self.clock, id);
        self.evict();
    }

    /// Changes the most bytes.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        (self.bytes_max, self.capacity) = (bytes_max, self.capacity.min(bytes_max));
        self.evict();
    }

    fn evict(&mut self) {
        while self.bytes > self.capacity {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.remove(oldest);
        }
    }

    /// Drops freed blocks, given in order; there can be many more of them than cached ones.
    pub(super) fn forget(&mut self, gone: &[BlockId]) {
        let here = self.blocks.keys().filter(|id| gone.binary_search(id).is_ok());
        for id in here.copied().collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: BlockId) {
        if let Some((block, used)) = self.blocks.remove(&id) {
            self.bytes -= block.memory_bytes();
            self.by_use.remove(&used);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::ids::{ChangeId, Revision};
    use crate::mvcc::record::Record;

    fn block(main: i64) -> (BlockId, Arc<Block>) {
        let first = ChangeId { main: Revision(main), sub: 0 };
        let record = Record { change: first, tombstone: false, bytes: Bytes::from_static(b"x") };
        (BlockId { first, sequence: 1 }, Arc::new(Block::seal(&[record])))
    }

    #[test]
    fn only_misses_let_the_cache_grow() {
        let mut cache = BlockCache::new(32 * block(2).1.memory_bytes());
        (2..30).map(block).for_each(|(id, block)| cache.insert(id, block));
        assert_eq!(cache.blocks.len(), 2);
        (2..5).map(block).for_each(|(id, block)| cache.insert_missed(id, block));
        assert_eq!(cache.blocks.len(), 5);
        (30..99).map(block).for_each(|(id, block)| cache.insert_missed(id, block));
        assert_eq!(cache.blocks.len(), 32);
    }

    #[test]
    fn a_start_keeps_the_newest_blocks() {
        let mut cache = BlockCache::new(32 * block(2).1.memory_bytes());
        for (later, (id, block)) in (0..8).rev().zip((2..).map(block)) {
            cache.insert_before(id, &block, later);
            assert_eq!(cache.blocks.is_empty(), later > 2);
        }
        assert!(cache.blocks.keys().copied().eq([block(8).0, block(9).0]));
    }

    #[test]
    fn the_least_recently_used_block_goes_first() {
        let size = block(2).1.memory_bytes();
        let mut cache = BlockCache::new(2 * size);
        for main in [2, 3] {
            let (id, block) = block(main);
            cache.insert_missed(id, block);
        }
        assert!(cache.get(block(2).0).is_some());
        let (id, newest) = block(4);
        cache.insert(id, newest);
        assert!(cache.get(block(3).0).is_none());
        assert!(cache.get(block(2).0).is_some() && cache.get(block(4).0).is_some());
        assert!(cache.bytes <= 2 * size);
    }
}
