//! Reads the content of etcd's database as a state. kvd or etcd made it, or etcd continued from what kvd had made.

use bytes::Bytes;
use kvd_core::checkpoint::{Meta, Table};
use kvd_core::codec::{DecodeError, counter};
use kvd_core::command::ClusterVersion;
use kvd_core::ids::{Index, LeaseId, LogId, Revision, Term};
use kvd_core::lineage::Lineage;
use kvd_core::snapshot::{Decoder, Piece, StateBuilder};
use kvd_core::view::Record;

use super::records::{self, decode_key};
use super::tables::{
    AUTH_ENABLED, AUTH_REVISION, COMPACTED, HISTORY, INDEX, TERM, VERSION, VOTERS, voters_text,
};
use super::{DIGEST, KEY, LEASE, OWN, share};
use crate::message::{self, text};

/// The content read so far.
#[derive(Debug, Default)]
pub struct Import {
    /// The name of the current bucket.
    bucket: Bytes,
    /// CRC-32C of all names, keys and values, with which etcd's tools identify a snapshot.
    crc: u32,
    state: StateBuilder,
    /// The last revision, even if nothing of it is left.
    last: Revision,
    digest: u64,
    /// The mark up to which history is compacted.
    compacted: Option<Revision>,
    index: Index,
    term: Term,
    /// The text that names the voters.
    voters: Bytes,
    version: Option<ClusterVersion>,
    lineage: Lineage,
    own: Own,
}

/// The content of kvd's own bucket.
#[derive(Debug, Default)]
pub(crate) struct Own {
    pieces: Decoder,
    header: Option<Box<Meta>>,
    pub(crate) rows: Vec<(Table, Bytes, Bytes)>,
    /// The digest of all other buckets when kvd wrote this.
    digest: Option<u64>,
    /// Why it cannot be read. This does not matter if etcd continued from it.
    error: Option<DecodeError>,
}

/// A state, except for its history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The header of a snapshot with this state.
    pub meta: Meta,
    /// The rows of its tables.
    pub rows: Vec<(Table, Bytes, Bytes)>,
    /// Number of blocks in which a [`Packer`](kvd_core::snapshot::Packer) puts its history.
    pub blocks: u64,
    /// Number of live keys.
    pub keys: u64,
    /// The version of the cluster that wrote the database, if it was etcd's.
    pub version: Option<ClusterVersion>,
    /// The hash with which etcd's tools identify the database.
    pub hash: u32,
    /// Its history, unless etcd has continued it.
    pub lineage: Lineage,
}

impl Import {
    /// Begins the next bucket. Unknown ones are ignored.
    pub fn bucket(&mut self, name: Bytes) {
        self.crc = crc32c::crc32c_append(self.crc, &name);
        self.bucket = name;
    }

    /// Takes the next entry of the bucket. Returns it if it is a record of the history.
    pub fn take(&mut self, key: &[u8], value: &Bytes) -> Result<Option<Record>, DecodeError> {
        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, key), value);
        let bucket = &*self.bucket;
        if bucket == OWN.as_bytes() {
            self.own.take(key, value);
            return Ok(None);
        }
        self.digest = self.digest.wrapping_add(share(bucket, key, value));
        match bucket {
            _ if bucket == KEY.as_bytes() => return self.record(key, value),
            _ if bucket == LEASE.as_bytes() => {
                let (id, terms) = message::decode_lease(value.clone(), Index(0))?;
                if number(key)? != id.0.cast_unsigned() || id == LeaseId(0) {
                    return Err(DecodeError::Contradiction("a lease has another one's key"));
                }
                self.state.leases.insert(id, terms);
            }
            b"alarm" => {
                self.state.alarms.insert(message::decode_alarm(Bytes::copy_from_slice(key))?);
            }
            b"cluster" if key == VERSION => self.version = message::decode_version(value),
            b"auth" if key == AUTH_ENABLED => self.state.auth.enabled = value.as_ref() == [1],
            b"auth" if key == AUTH_REVISION => {
                self.state.auth.revision = counter("auth revision", number(value)?)?;
            }
            b"authUsers" => {
                // No token of the old cluster is valid in a new one, so this only has to be the same on all members.
                let user = message::decode_user(value.clone(), 0)?;
                self.state.add_user(text(key)?, user);
            }
            b"authRoles" => {
                let role = message::decode_role(value.clone())?;
                self.state.add_role(text(key)?, role);
            }
            b"meta" if key == INDEX => self.index = Index(number(value)?),
            b"meta" if key == HISTORY => {
                self.lineage = Lineage::decode(&String::from_utf8_lossy(value))
            }
            b"meta" if key == TERM => self.term = Term(number(value)?),
            b"meta" if key == VOTERS => self.voters = Bytes::copy_from_slice(value),
            b"meta" if COMPACTED.contains(&key) => {
                // A scheduled compaction that was interrupted is finished when the state is opened.
                self.compacted = self.compacted.max(Some(decode_key(value)?.0.main));
            }
            _ => {}
        }
        Ok(None)
    }

    fn record(&mut self, key: &[u8], value: &Bytes) -> Result<Option<Record>, DecodeError> {
        self.last = decode_key(key)?.0.main;
        let record = records::decode(key, value)?;
        record.iter().try_for_each(|record| self.state.add_record(record))?;
        Ok(record)
    }

    /// Call it after the last entry. `is_whole` says that a hash has proved the file.
    pub fn finish(self, is_whole: bool) -> Result<Imported, DecodeError> {
        let mut own = self.own;
        let blocks = self.state.blocks();
        if let Some(meta) = own.valid_header(self.digest)? {
            let keys = self.state.verify(&meta, &own.rows)?;
            return Ok(Imported {
                meta,
                rows: own.rows,
                blocks,
                keys,
                version: None,
                hash: self.crc,
                lineage: self.lineage,
            });
        }
        // etcd counts its entries anew, and writes the voters in another way.
        let is_as_left = own.header.as_ref().is_some_and(|header| {
            (header.applied.index, header.applied.term) == (self.index, self.term)
                && voters_text(&header.membership.1) == self.voters
        });
        if is_as_left && !is_whole {
            return Err(DecodeError::Contradiction("its content is not what kvd wrote"));
        }
        let applied = LogId { term: self.term, index: self.index, ..LogId::default() };
        let revision = self.last.max(self.compacted.unwrap_or_default()).max(Revision::FIRST);
        let (meta, rows, keys) = self.state.finish(applied, revision, self.compacted)?;
        Ok(Imported {
            meta,
            rows,
            blocks,
            keys,
            version: self.version,
            hash: self.crc,
            lineage: Lineage::default(),
        })
    }
}

impl Own {
    /// Takes the next entry of the bucket.
    pub(crate) fn take(&mut self, key: &[u8], value: &Bytes) {
        if let Err(error) = self.decode(key, value) {
            self.error.get_or_insert(error);
        }
    }

    /// The header, if the other buckets have this digest since kvd wrote them. Only then do the rows count.
    pub(crate) fn valid_header(&mut self, digest: u64) -> Result<Option<Meta>, DecodeError> {
        if self.digest != Some(digest) {
            return Ok(None);
        }
        self.error.take().map_or(Ok(()), Err)?;
        Ok(Some(*self.header.take().ok_or(DecodeError::Short)?))
    }

    fn decode(&mut self, key: &[u8], value: &Bytes) -> Result<(), DecodeError> {
        if key == DIGEST {
            self.digest = Some(number(value)?);
            return Ok(());
        }
        self.pieces.push(value.clone());
        while let Some(piece) = self.pieces.next_piece()? {
            match piece {
                Piece::Header { meta, base: None } => self.header = Some(meta),
                Piece::Row { table, id, row } => self.rows.push((table, id, row)),
                _ => return Err(DecodeError::Contradiction("kvd's own rows have other pieces")),
            }
        }
        Ok(())
    }
}

fn number(bytes: &[u8]) -> Result<u64, DecodeError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| DecodeError::Short)
}
