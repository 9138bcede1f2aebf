//! Reads all of history from its beginning to its end: many neighbouring blocks at once, which costs little more than
//! reading one. The cache is left alone, because it would lose the blocks that clients read.

use super::{Access, History, Parts, Piece, ReadError, decode_block};
use crate::checkpoint::{BlockId, StoreError};
use crate::ids::ChangeId;
use crate::mvcc::record::Record;
use crate::outcome::Fatal;

/// Bytes of records that a run should have, so that reading all of history takes little memory.
const RUN_BYTES: usize = 256 << 10;

/// Maximum number of blocks in a run.
const RUN_BLOCKS_MAX: usize = 64;

/// Consecutive records, and the place where the next run begins.
#[derive(Debug)]
pub struct Run {
    /// Records in order.
    pub records: Vec<Record>,
    /// The first change of the next run; `None` after the last one.
    pub next: Option<ChangeId>,
    /// The number of blocks to read next.
    pub blocks: usize,
}

impl History {
    /// The next records from a change on, from about this many blocks. They include those that compaction has
    /// removed from the index.
    pub(crate) fn run(
        &self,
        from: ChangeId,
        blocks: usize,
        access: Access,
    ) -> Result<Run, ReadError> {
        let mut gone = None;
        loop {
            let (pieces, next) = self.parts().pieces(from, blocks);
            match self.records(pieces, access)? {
                Ok(mut records) => {
                    records.retain(|record| record.change >= from);
                    let bytes: usize = records.iter().map(|record| record.bytes.len()).sum();
                    let fitting = blocks * RUN_BYTES / bytes.max(1);
                    let blocks = fitting.clamp(1, (2 * blocks).min(RUN_BLOCKS_MAX));
                    return Ok(Run { records, next, blocks });
                }
                // The block was freed meanwhile: its live records are in another one now.
                Err(id) if gone.replace(id) != Some(id) => {}
                Err(id) => return Err(Fatal::Store(format!("block {} is gone", id.first)).into()),
            }
        }
    }

    /// The records of these pieces, or the first block that is no longer there.
    fn records(
        &self,
        pieces: Vec<Piece>,
        access: Access,
    ) -> Result<Result<Vec<Record>, BlockId>, ReadError> {
        let stored = pieces.iter().filter_map(|piece| match piece {
            Piece::Stored(id) => Some(*id),
            _ => None,
        });
        let stored: Vec<BlockId> = stored.collect();
        if !stored.is_empty() && access == Access::Memory {
            return Err(ReadError::Miss);
        }
        let mut blocks =
            self.store.some_blocks(&stored).map_err(StoreError::into_fatal)?.into_iter();
        let mut records = Vec::new();
        for piece in pieces {
            match piece {
                Piece::Open(open) => records.extend(open),
                Piece::Sealed(block) => records.extend_from_slice(block.records()),
                Piece::Stored(id) => match blocks.next().flatten() {
                    Some(bytes) => records.extend_from_slice(decode_block(id, bytes)?.records()),
                    None => return Ok(Err(id)),
                },
            }
        }
        Ok(Ok(records))
    }
}

impl Parts {
    /// The next pieces from a change on, and the first change after them.
    fn pieces(&self, from: ChangeId, count: usize) -> (Vec<Piece>, Option<ChangeId>) {
        let (mut pieces, mut next) = (Vec::with_capacity(count), Some(from));
        while pieces.len() < count
            && let Some(from) = next
        {
            let piece = self.piece(from);
            next = piece.as_ref().and_then(|(_, next)| *next);
            pieces.extend(piece.map(|(piece, _)| piece));
        }
        (pieces, next)
    }
}
