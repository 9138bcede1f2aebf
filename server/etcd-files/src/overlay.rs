//! etcd's database as the beginning of a state that continues elsewhere: later changes are written to a temporary file,
//! and the database stays as it is.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, Checkpoint, CheckpointStore, Meta, StoreError, Table};
use kvd_core::ids::ChangeId;
use parking_lot::Mutex;

use crate::bbolt::{Db, ReadAt as _};
use crate::buckets::Imported;
use crate::database;
use crate::error::FileError;

/// A store for one state, which reads everything when it opens, and later only blocks.
pub(crate) struct Overlay {
    db: Db<File>,
    state: Imported,
    later: Mutex<Later>,
}

/// The blocks of all commits.
#[derive(Default)]
struct Later {
    /// Created with the first commit, which few logs are long enough for. It has no name, so it ends with the process.
    file: Option<File>,
    size_bytes: u64,
    /// Position and size of each block.
    blocks: BTreeMap<BlockId, (u64, usize)>,
}

impl Overlay {
    /// The state of this database, which was read before.
    pub(crate) fn new(database: File, state: Imported) -> Result<Self, FileError> {
        Ok(Self { db: Db::open(database)?, state, later: Mutex::default() })
    }

    fn read(&self, id: BlockId) -> Result<Option<Bytes>, FileError> {
        if id.sequence == self.state.meta.sequence {
            let block = database::blocks(&self.db, id.first)?.next().transpose()?;
            return Ok(block.map(|(_id, block)| block));
        }
        let later = self.later.lock();
        let (Some(file), Some((offset, size))) = (&later.file, later.blocks.get(&id)) else {
            return Ok(None);
        };
        let mut block = vec![0; *size];
        file.read_at(*offset, &mut block)?;
        Ok(Some(block.into()))
    }
}

impl CheckpointStore for Overlay {
    fn meta(&self) -> Result<Option<Meta>, StoreError> {
        if self.later.lock().file.is_some() {
            return Err(StoreError::Failed("only one state can use it".to_owned()));
        }
        let Imported { meta, blocks, rows, .. } = &self.state;
        Ok(Some(Meta { blocks: *blocks, rows: rows.len() as u64, ..meta.clone() }))
    }

    fn blocks(
        &self,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        for block in database::blocks(&self.db, ChangeId::default()).map_err(failed)? {
            let (id, block) = block.map_err(failed)?;
            visit(id, block)?;
        }
        Ok(())
    }

    fn rows(
        &self,
        visit: &mut dyn FnMut(Table, Bytes, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.state.rows.iter().cloned().try_for_each(|(table, id, row)| visit(table, id, row))
    }

    fn some_blocks(&self, ids: &[BlockId]) -> Result<Vec<Option<Bytes>>, StoreError> {
        ids.iter().map(|id| self.read(*id).map_err(failed)).collect()
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let mut later = self.later.lock();
        let later = &mut *later;
        let file = match &mut later.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile().map_err(failed)?),
        };
        for (id, block) in &checkpoint.blocks {
            let block = block.encode();
            file.write_all(&block).map_err(failed)?;
            later.blocks.insert(*id, (later.size_bytes, block.len()));
            later.size_bytes += block.len() as u64;
        }
        Ok(())
    }

    fn size_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.db.size_bytes() + self.later.lock().size_bytes)
    }
}

fn failed(error: impl Into<FileError>) -> StoreError {
    StoreError::Failed(error.into().to_string())
}
