//! Reads the state in a database of etcd.

use std::iter;

use bytes::Bytes;
use kvd_core::checkpoint::BlockId;
use kvd_core::ids::ChangeId;
use kvd_core::snapshot::{Packer, Piece};
use kvd_core::view::{Record, record_key};

use crate::bbolt::{Db, ReadAt};
use crate::buckets::{Import, Imported, KEY, records};
use crate::error::FileError;

/// Reads the whole database, and passes each record of its history on.
pub(crate) fn read(
    source: &impl ReadAt,
    mut pass: impl FnMut(Record) -> Result<(), FileError>,
) -> Result<Import, FileError> {
    let db = Db::open(source)?;
    let mut import = Import::default();
    for bucket in db.root().buckets() {
        let (name, bucket) = bucket?;
        import.bucket(name);
        for entry in bucket.entries() {
            let (key, value) = entry?;
            import.take(&key, &value)?.map_or(Ok(()), &mut pass)?;
        }
    }
    Ok(import)
}

/// Passes the state to `take`, in the pieces that members send to each other.
pub(crate) fn pieces<E: From<FileError>>(
    source: &impl ReadAt,
    state: &Imported,
    mut take: impl FnMut(Piece) -> Result<(), E>,
) -> Result<(), E> {
    tables(state, &mut take)?;
    history(source, &mut take)?;
    take(Piece::End)
}

/// Passes the header and the rows to `take`.
pub(crate) fn tables<E>(
    state: &Imported,
    mut take: impl FnMut(Piece) -> Result<(), E>,
) -> Result<(), E> {
    take(Piece::Header { meta: Box::new(state.meta.clone()), base: None })?;
    let mut rows = state.rows.iter().cloned();
    rows.try_for_each(|(table, id, row)| take(Piece::Row { table, id, row }))
}

/// Passes the whole history to `take`, in blocks.
pub(crate) fn history<E: From<FileError>>(
    source: &impl ReadAt,
    mut take: impl FnMut(Piece) -> Result<(), E>,
) -> Result<(), E> {
    let db = Db::open(source).map_err(FileError::from)?;
    for block in blocks(&db, ChangeId::default())? {
        let (id, block) = block?;
        take(Piece::Block { id, block })?;
    }
    Ok(())
}

/// The history from this change on, packed into blocks.
pub fn blocks<S: ReadAt>(
    db: &Db<S>,
    first: ChangeId,
) -> Result<impl Iterator<Item = Result<(BlockId, Bytes), FileError>>, FileError> {
    let bucket = db.bucket(&[KEY.as_bytes()])?;
    let mut entries = bucket.map(|it| it.entries_from(&record_key(first))).into_iter().flatten();
    let mut packer = Packer::default();
    let mut next = move || -> Result<_, FileError> {
        for entry in &mut entries {
            let (key, value) = entry?;
            if let Some(full) = records::decode(&key, &value)?.and_then(|it| packer.push(it)) {
                return Ok(Some(full));
            }
        }
        Ok(packer.finish())
    };
    Ok(iter::from_fn(move || next().transpose()))
}
