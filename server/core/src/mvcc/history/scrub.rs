//! Verifies every value in the store, and compresses the large ones that are still plain: those of earlier releases, and
//! those that came from a snapshot file.
//!
//! As in a merge, blocks are read and compressed on a thread that may block, and replaced by the writer. The next
//! checkpoint writes the new blocks and frees the old ones, all or nothing.

use std::sync::Arc;

use super::run::StoredRun;
use super::{Access, History, ReadError};
use crate::checkpoint::BlockId;
use crate::compression::{Compressor, Dictionaries, Dictionary};
use crate::ids::ChangeId;
use crate::mvcc::block::{Block, Stored};
use crate::mvcc::record::Record;

/// The result of one step.
#[derive(Debug)]
pub struct Scrubbed {
    /// Blocks that should be replaced, if there are any.
    pub converted: Option<Converted>,
    /// Plain bytes that were verified.
    pub bytes: usize,
    /// The first change of the next step; `None` after the last one.
    pub next: Option<ChangeId>,
    /// The number of blocks to read next.
    pub blocks: usize,
}

/// Copies of blocks, compressed anew.
#[derive(Debug)]
pub struct Converted {
    copies: Vec<Replacement>,
    origin: Arc<()>,
}

#[derive(Debug)]
struct Replacement {
    of: BlockId,
    block: Block,
    /// An entry may remove it before the block is replaced.
    dictionary: Option<Arc<Dictionary>>,
}

impl History {
    /// Verifies about this many blocks from a change on, and passes over damaged ones once they are noted. With a
    /// compressor, it also converts those that `is_wanted` picks.
    pub(crate) fn scrub(
        &self,
        from: ChangeId,
        blocks: usize,
        compressor: Option<&Compressor>,
        dictionaries: &Dictionaries,
        is_wanted: &dyn Fn(&Stored) -> bool,
    ) -> Result<Scrubbed, ReadError> {
        let StoredRun { stored, known, next, blocks } =
            match self.stored_run(from, blocks, Access::Disk) {
                Err(ReadError::Damaged(_)) => {
                    let (_, next) = self.parts().pieces(from, blocks);
                    return Ok(Scrubbed { converted: None, bytes: 0, next, blocks });
                }
                run => run?,
            };
        let (mut copies, mut bytes) = (Vec::new(), 0);
        for (id, stored) in &stored {
            let block = known.open(stored)?;
            bytes += block.content_bytes();
            // Several records would need more slots than their block has. Together they are small anyway.
            if let (Some(id), Some(compressor), [record]) = (id, compressor, block.records())
                && is_wanted(stored)
            {
                let plain = || Replacement {
                    of: *id,
                    block: Block::seal(block.records()),
                    dictionary: None,
                };
                let copy = copy(*id, record, compressor, dictionaries);
                copies.extend(copy.or_else(|| block.is_compressed().then(plain)));
            }
        }
        let converted =
            (!copies.is_empty()).then(|| Converted { copies, origin: Arc::clone(&self.origin) });
        Ok(Scrubbed { converted, bytes, next, blocks })
    }

    /// Verifies all values, without a pause.
    pub(crate) fn verify(&self) -> Result<(), ReadError> {
        let (mut next, mut blocks) = (Some(ChangeId::default()), 1);
        while let Some(from) = next {
            let run = self.run(from, blocks, Access::Disk)?;
            (next, blocks) = (run.next, run.blocks);
        }
        Ok(())
    }

    /// Replaces plain blocks by their compressed copies, unless they have died or were replaced since they were read.
    pub(crate) fn convert(&self, converted: Converted) {
        if !Arc::ptr_eq(&converted.origin, &self.origin) {
            return;
        }
        let mut parts = self.parts_mut();
        for Replacement { of, block, dictionary } in converted.copies {
            let at = parts.directory.position_of(of);
            let Some(at) = at.filter(|at| !parts.directory.slots()[*at].is_dead()) else {
                continue;
            };
            let slot = parts.hold(block, dictionary.as_ref().map(|it| it.id()));
            if let Some(dictionary) = dictionary {
                parts.dictionaries.keep(dictionary);
            }
            let replaced = parts.directory.replace(at..at + 1, &[slot]);
            parts.replaced.extend(replaced);
        }
    }
}

fn copy(
    of: BlockId,
    record: &Record,
    compressor: &Compressor,
    dictionaries: &Dictionaries,
) -> Option<Replacement> {
    let kv = record.key_value().ok()?;
    let value = compressor.compress(&kv.value, dictionaries)?;
    let dictionary = value.dictionary.and_then(|id| dictionaries.get(id)).cloned();
    let copy =
        Replacement { of, block: Block::compressed(record.clone(), &kv, &value), dictionary };
    // The plain block is about to be deleted, so the copy must prove that it has the same record. That of a file
    // may have an unusual encoding, which decompression does not bring back.
    let Ok(Stored::Compressed(read)) = Stored::decode(copy.block.bytes().clone()) else {
        return None;
    };
    let read = read.decompress(copy.dictionary.as_deref()).ok()?;
    (read.records() == std::slice::from_ref(record)).then_some(copy)
}
