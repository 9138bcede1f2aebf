//! Checks that the pieces of a snapshot are the state that its header names. It recomputes the hash over all live rows,
//! which the cluster's members had compared with each other.
//!
//! This takes about 20 bytes of memory for each live key, and doesn't build a member's index.

use xxhash_rust::xxh3::xxh3_64;

use super::Piece;
use super::newest::Newest;
use crate::checkpoint::Meta;
use crate::codec::{DecodeError, counter};
use crate::ids::{ChangeId, LeaseId, Revision};
use crate::mvcc::block::Block;
use crate::mvcc::record::Record;
use crate::tables::Rows;

/// The result of the pieces read so far.
#[derive(Debug, Default)]
pub struct Proof {
    meta: Option<Meta>,
    rows: Rows,
    live: Live,
    /// Number of live keys, once the last piece was read.
    keys: Option<u64>,
}

impl Proof {
    /// Processes the next piece.
    pub fn take(&mut self, piece: &Piece) -> Result<(), DecodeError> {
        let contradiction = |what| Err(DecodeError::Contradiction(what));
        if self.keys.is_some() || self.meta.is_some() == matches!(piece, Piece::Header { .. }) {
            return contradiction("a snapshot's pieces are out of order");
        }
        match piece {
            Piece::Header { base: Some(_), .. } => {
                return contradiction("only what came after a revision is there");
            }
            Piece::Header { meta, .. } => {
                check_counters(meta)?;
                self.meta = Some((**meta).clone());
            }
            Piece::Row { table, id, row } => self.rows.recover(*table, id, row),
            Piece::Block { block, .. } => {
                for record in Block::decode(block.clone())?.records() {
                    self.live.take(record)?;
                }
            }
            Piece::End => {
                let meta = self.meta.as_ref().ok_or(DecodeError::Short)?;
                self.keys = Some(self.live.judge(meta, &self.rows)?);
            }
        }
        Ok(())
    }

    /// The store's revision and its number of live keys, once the last piece was read.
    #[must_use]
    pub fn proved(&self) -> Option<(Revision, u64)> {
        Some((self.meta.as_ref()?.revision, self.keys?))
    }
}

/// Checks that a cluster can go on counting from this state.
pub(super) fn check_counters(meta: &Meta) -> Result<(), DecodeError> {
    counter("revision", meta.revision.0.cast_unsigned())?;
    counter("index", meta.applied.index.0)?;
    counter("term", meta.applied.term.0)?;
    counter("checkpoint number", meta.sequence).map(drop)
}

/// The live keys after the records read so far.
///
/// Keys are identified by a hash: of a million million stores with a million keys, two have a pair with the same hash,
/// and their valid snapshots are refused.
#[derive(Debug, Default)]
pub(super) struct Live {
    /// The share of the live hash that each live key's newest record has.
    shares: Newest,
    /// The lease of each live key that has one.
    leases: Newest,
    last: ChangeId,
}

impl Live {
    /// Takes the next record.
    pub(super) fn take(&mut self, record: &Record) -> Result<(), DecodeError> {
        if record.change <= self.last {
            return Err(DecodeError::Contradiction("a snapshot's changes are out of order"));
        }
        self.last = record.change;
        let kv = record.key_value()?;
        counter("version", kv.version.cast_unsigned())?;
        let key = xxh3_64(&kv.key);
        self.shares.set(key, if record.tombstone { 0 } else { record.live_hash() });
        if kv.lease != LeaseId(0) || !self.leases.is_empty() {
            self.leases.set(key, kv.lease.0.cast_unsigned());
        }
        Ok(())
    }

    /// The leases that live keys hang on, some of them several times.
    pub(super) fn leases(&mut self) -> impl Iterator<Item = LeaseId> {
        self.leases.shares().map(|lease| LeaseId(lease.cast_signed()))
    }

    /// The number of live keys, and the live hash of a state with these rows.
    pub(super) fn sum(&mut self, rows: &Rows) -> (u64, u64) {
        let shares = self.shares.shares();
        (shares.len() as u64, shares.fold(rows.hash(), u64::wrapping_add))
    }

    /// Checks that this is the state that the meta names. Returns the number of live keys.
    pub(super) fn judge(&mut self, meta: &Meta, rows: &Rows) -> Result<u64, DecodeError> {
        let (keys, live_hash) = self.sum(rows);
        if meta.live_hash != live_hash || self.last.main > meta.revision {
            return Err(DecodeError::Contradiction("a snapshot is not the state that it names"));
        }
        Ok(keys)
    }
}
