//! The blocks of a snapshot: the records that a finished compaction would leave, in order.
//!
//! Plain records are packed again. A compressed block travels as it is, unless the receiver will lack its dictionary.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::{Packer, SEQUENCE};
use crate::checkpoint::BlockId;
use crate::compression::Dictionaries;
use crate::ids::{ChangeId, Revision};
use crate::mvcc::block::Stored;
use crate::mvcc::record::Record;
use crate::view::{Access, ReadError, View};

/// Reads blocks from a View.
#[derive(Debug)]
pub struct Blocks {
    pub(super) view: View,
    /// Those of the state that gets the blocks.
    dictionaries: Arc<Dictionaries>,
    /// The first change that is not read yet.
    next: Option<ChangeId>,
    upto: Revision,
    /// The number of blocks to read next.
    count: usize,
    packer: Packer,
    ready: VecDeque<(BlockId, Bytes)>,
}

impl Blocks {
    /// This member's own blocks up to a revision, for a state with these dictionaries: the part that an incremental
    /// snapshot doesn't contain.
    pub fn upto(view: &View, upto: Revision, dictionaries: Arc<Dictionaries>) -> Self {
        let upto = upto.min(view.revision());
        Self { upto, dictionaries, ..Self::after(view.clone(), Revision(0)) }
    }

    /// All blocks after a revision.
    pub(super) fn after(view: View, after: Revision) -> Self {
        Self {
            dictionaries: Arc::clone(view.dictionaries()),
            next: Some(ChangeId { main: after.next(), sub: 0 }),
            upto: view.revision(),
            count: 1,
            packer: Packer::default(),
            ready: VecDeque::new(),
            view,
        }
    }

    /// The next block; `None` after the last.
    pub fn next_block(&mut self, access: Access) -> Result<Option<(BlockId, Bytes)>, ReadError> {
        while self.ready.is_empty() {
            let Some(from) = self.next else { return Ok(self.packer.finish()) };
            self.read(from, access)?;
        }
        Ok(self.ready.pop_front())
    }

    fn read(&mut self, from: ChangeId, access: Access) -> Result<(), ReadError> {
        let run = self.view.parts.shared.history.stored_run(from, self.count, access)?;
        for (_, block) in &run.stored {
            match block {
                Stored::Compressed(block) if !self.includes(from, block.outline())? => {}
                Stored::Compressed(block)
                    if block.dictionary().is_none_or(|id| self.dictionaries.get(id).is_some()) =>
                {
                    let id = BlockId { first: block.outline().change, sequence: SEQUENCE };
                    self.ready.extend(self.packer.finish());
                    self.ready.push_back((id, block.bytes().clone()));
                }
                block => {
                    for record in run.known.open(block)?.records() {
                        if self.includes(from, record)? {
                            self.ready.extend(self.packer.push(record.clone()));
                        }
                    }
                }
            }
        }
        (self.next, self.count) = (run.next.filter(|next| next.main <= self.upto), run.blocks);
        Ok(())
    }

    fn includes(&self, from: ChangeId, record: &Record) -> Result<bool, ReadError> {
        let is_within = from <= record.change && record.change.main <= self.upto;
        let is_included = is_within && self.view.outlives_compaction(record)?;
        // The receiver would lack a value that the entries after this View may still need.
        let (keys, at) = (&self.view.parts.shared, self.view.at().index);
        if is_included && record.is_stub() && !keys.read().lost.has_at(record.change, at) {
            return Err(ReadError::Lost(record.lost()));
        }
        Ok(is_included)
    }
}
