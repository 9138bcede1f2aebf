//! Decides whether blocks go to shards, and appends them there.

use std::path::PathBuf;
use std::sync::Arc;

use kvd_core::checkpoint::{BlockBytes, BlockId, StoreError};

use super::MayShard;
use crate::sled_store::SledStore;
use crate::sled_store::pace::Pace;
use crate::sled_store::shard::{Shard, leading};
use crate::sled_store::shards::{Change, Named, Rows};

const SHARDS: &str = "shards";

/// See the module.
pub(super) struct Writer {
    pub(super) dir: PathBuf,
    pub(super) pace: Arc<Pace>,
    may_shard: MayShard,
    /// Whether new blocks go to shards.
    pub(super) is_sharded: bool,
    /// Shards with lower numbers take no more blocks.
    pub(super) open_from: u64,
    pub(super) next_number: u64,
}

impl Writer {
    pub(super) fn new(head: &SledStore, may_shard: MayShard) -> Self {
        let (dir, pace) = (head.dir.join(SHARDS), Arc::clone(&head.pace));
        Self { dir, pace, may_shard, is_sharded: false, open_from: 0, next_number: 1 }
    }

    /// Whether further blocks go to shards, if the head would otherwise have so many bytes of blocks.
    pub(super) fn shards_at(&mut self, head_bytes: u64) -> Result<bool, StoreError> {
        if !self.is_sharded && head_bytes > self.pace.plan().unsharded_bytes() {
            self.is_sharded = (self.may_shard)()?;
        }
        Ok(self.is_sharded)
    }

    /// Appends blocks to the last shard and to new ones. These are added to `created`, because they count only with the
    /// change.
    pub(super) fn append(
        &mut self,
        mut last: Option<(u64, Named)>,
        mut blocks: &[(BlockId, BlockBytes)],
        change: &mut Change,
        created: &mut Vec<PathBuf>,
    ) -> Result<(), StoreError> {
        // The rest is for sled's own bytes.
        let limit = self.pace.plan().shard_bytes() / 9 * 8;
        while !blocks.is_empty() {
            let (number, mut named) = match last.take() {
                Some((number, named)) if number >= self.open_from && named.bytes < limit => {
                    (number, named)
                }
                full => {
                    full.map_or(Ok(()), |(_, named)| named.shard.close())?;
                    let number = self.next_number;
                    self.next_number += 1;
                    let dir = self.dir.join(number.to_string());
                    created.push(dir.clone());
                    (number, Named::new(Arc::new(Shard::open(&dir, &self.pace)?), Rows::default()))
                }
            };
            let (count, bytes) =
                leading(blocks, limit - named.bytes, |(_, it)| it.encoded_len() as u64);
            let appended = named.shard.append(named.rows.end, &blocks[..count], &self.pace);
            let (end, entries) = match named.shard.noting(appended) {
                // A new shard takes the blocks.
                Err(StoreError::Corrupt(_)) if named.bytes > 0 => continue,
                appended => appended?,
            };
            change.append(number, named.clone(), end, entries);
            blocks = &blocks[count..];
            named.bytes += bytes;
            last = Some((number, named));
        }
        Ok(())
    }
}
