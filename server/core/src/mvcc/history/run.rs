//! Reads all of history from its beginning to its end: many neighbouring blocks at once, which costs little more than
//! reading one. The cache is left alone, because it would lose the blocks that clients read.

use std::sync::Arc;

use super::dictionaries::Known;
use super::{Access, History, Parts, Piece, ReadError};
use crate::checkpoint::BlockId;
use crate::ids::ChangeId;
use crate::mvcc::block::{Block, Stored};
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

type Found = Vec<(Option<BlockId>, Stored)>;

/// The same as blocks, whose values are still compressed. The first block can begin before the run.
#[derive(Debug)]
pub(crate) struct StoredRun {
    /// Blocks in order, with their ids if they came from the store.
    pub(crate) stored: Found,
    /// Decompresses them.
    pub(crate) known: Known,
    /// See [`Run`].
    pub(crate) next: Option<ChangeId>,
    /// See [`Run`].
    pub(crate) blocks: usize,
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
        let StoredRun { stored, known, next, blocks } = self.stored_run(from, blocks, access)?;
        let mut records = Vec::new();
        for (_, block) in &stored {
            records.extend(
                known.open(block)?.records().iter().filter(|it| it.change >= from).cloned(),
            );
        }
        Ok(Run { records, next, blocks })
    }

    /// Like [`Self::run`], without decompressing.
    pub(crate) fn stored_run(
        &self,
        from: ChangeId,
        blocks: usize,
        access: Access,
    ) -> Result<StoredRun, ReadError> {
        let mut gone = None;
        loop {
            let ((pieces, next), known) = {
                let parts = self.parts();
                (parts.pieces(from, blocks), parts.dictionaries.known.clone())
            };
            match self.stored(pieces, access)? {
                Ok(stored) => {
                    let bytes: usize = stored.iter().map(|(_, block)| block.plain_bytes()).sum();
                    let fitting = blocks * RUN_BYTES / bytes.max(1);
                    let blocks = fitting.clamp(1, (2 * blocks).min(RUN_BLOCKS_MAX));
                    return Ok(StoredRun { stored, known, next, blocks });
                }
                // The block was freed meanwhile: its live records are in another one now.
                Err(id) if gone.replace(id) != Some(id) => {}
                Err(id) => return Err(Fatal::Store(format!("block {} is gone", id.first)).into()),
            }
        }
    }

    /// The blocks of these pieces, or the first block that is no longer there.
    fn stored(
        &self,
        pieces: Vec<Piece>,
        access: Access,
    ) -> Result<Result<Found, BlockId>, ReadError> {
        let ids = pieces.iter().filter_map(|piece| match piece {
            Piece::Stored(id) => Some(*id),
            _ => None,
        });
        let ids: Vec<BlockId> = ids.collect();
        if !ids.is_empty() && access == Access::Memory {
            return Err(ReadError::Miss);
        }
        let mut read = self.read_stored(&ids)?.into_iter();
        let mut stored = Vec::with_capacity(pieces.len());
        for piece in pieces {
            stored.push(match piece {
                Piece::Open(open) => (None, Stored::Plain(Arc::new(Block::seal(&open)))),
                Piece::Sealed(block) if block.is_compressed() => {
                    let decoded = Stored::decode(block.bytes().clone());
                    (None, decoded.map_err(|error| Fatal::Invariant(error.to_string()))?)
                }
                Piece::Sealed(block) => (None, Stored::Plain(block)),
                Piece::Stored(id) => match read.next().flatten() {
                    Some(block) => (Some(id), block),
                    None => return Ok(Err(id)),
                },
            });
        }
        Ok(Ok(stored))
    }
}

impl Parts {
    /// The next pieces from a change on, and the first change after them.
    pub(super) fn pieces(&self, from: ChangeId, count: usize) -> (Vec<Piece>, Option<ChangeId>) {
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
