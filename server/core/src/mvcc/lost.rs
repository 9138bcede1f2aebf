//! The values that entries have declared lost. They are replicated, so a member that still has such a value hides it.
//!
//! `DeclareLost` carries a *stub* for each record: its fields, length and hash, without the value. Stubs are rows of
//! the state until a compaction removes them, and take their records' places in blocks. So the live hash stays as it
//! was, and `HashKV` is equal on all members.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::index::KeyIndex;
use super::record::Record;
use crate::checkpoint::Table;
use crate::codec::{DecodeError, decode_change_key, encode_change_key};
use crate::ids::{ChangeId, Index, Revision};
use crate::outcome::ReadError;
use crate::tables::Rows;

/// The stub of each such record, with the entry that declared it; zero if the state was opened since.
#[derive(Debug, Default)]
pub(crate) struct LostRecords(BTreeMap<ChangeId, (Record, Index)>);

impl LostRecords {
    pub(crate) fn get(&self, change: ChangeId) -> Option<&Record> {
        self.0.get(&change).map(|(stub, _)| stub)
    }

    /// Whether the record was declared lost by this entry or an earlier one.
    pub(crate) fn has_at(&self, change: ChangeId, index: Index) -> bool {
        self.0.get(&change).is_some_and(|(_, since)| *since <= index)
    }

    pub(crate) fn stubs(&self) -> impl ExactSizeIterator<Item = &Record> {
        self.0.values().map(|(stub, _)| stub)
    }

    /// The stubs from a revision on.
    pub(crate) fn stubs_from(&self, main: Revision) -> impl Iterator<Item = &Record> {
        self.0.range(ChangeId { main, sub: 0 }..).map(|(_, (stub, _))| stub)
    }

    /// Fails if one of these changes is lost.
    pub(crate) fn check(
        &self,
        mut changes: impl Iterator<Item = ChangeId>,
    ) -> Result<(), ReadError> {
        let stub = if self.0.is_empty() { None } else { changes.find_map(|it| self.get(it)) };
        stub.map_or(Ok(()), |stub| Err(ReadError::Lost(stub.lost())))
    }

    /// Adds a record, unless it is there already.
    pub(crate) fn declare(&mut self, stub: &Record, at: Index, rows: &mut Rows) {
        self.0.entry(stub.change).or_insert_with(|| {
            let (table, id, row) = row(stub);
            rows.replace(table, id, None, Some(row));
            // A slice would keep the whole entry in memory.
            (Record { bytes: Bytes::copy_from_slice(&stub.bytes), ..*stub }, at)
        });
    }

    /// Forgets the records that a compaction at this mark removes.
    pub(crate) fn compact(&mut self, index: &KeyIndex, mark: Revision, rows: &mut Rows) {
        let is_gone = |_: &ChangeId, (stub, _): &mut (Record, _)| !is_kept(index, stub, Some(mark));
        for (_, (stub, _)) in self.0.extract_if(.., is_gone) {
            let (table, id, row) = row(&stub);
            rows.replace(table, id, Some(row), None);
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = (Table, Bytes, Bytes)> {
        self.stubs().map(row)
    }

    pub(crate) fn recover(&mut self, id: Bytes, row: Bytes) -> Result<(), DecodeError> {
        let (change, _) = decode_change_key(id)?;
        self.0.insert(change, (Record::decode_stub(change, row)?, Index(0)));
        Ok(())
    }
}

/// Whether a stub stands for a put that a compaction at this mark keeps.
pub(crate) fn is_kept(index: &KeyIndex, stub: &Record, mark: Option<Revision>) -> bool {
    let entry = index.get(&stub.lost().key);
    entry.is_some_and(|it| it.kept_puts(mark).any(|(version, _)| version.change() == stub.change))
}

fn row(stub: &Record) -> (Table, Bytes, Bytes) {
    (Table::Lost, encode_change_key(stub.change, 0), stub.bytes.clone())
}
