//! Reads the content of etcd's database as a state. kvd or etcd made it, or etcd continued from what kvd had made.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::proof::{Live, check_counters};
use super::super::{Decoder, Piece, SEQUENCE};
use super::records::{self, Filling, decode_key};
use super::tables::{
    AUTH_ENABLED, AUTH_REVISION, COMPACTED, INDEX, TERM, VERSION, VOTERS, voters_text,
};
use super::{DIGEST, KEY, LEASE, OWN, message, share};
use crate::auth::Auth;
use crate::checkpoint::{Meta, Table};
use crate::codec::{DecodeError, counter, encode_lease};
use crate::command::{AlarmKind, ClusterVersion, Membership};
use crate::ids::{Index, LeaseId, LogId, MemberId, Revision, Term};
use crate::lease::table::LeaseTerms;
use crate::limits::LEASE_TTL_SECONDS_MAX;
use crate::tables::{Rows, Tables, id_row, row_id};

/// The content read so far. Memory grows with live keys, by 16 bytes each, and with the rows of other tables.
#[derive(Debug, Default)]
pub struct Import {
    /// The name of the current bucket.
    bucket: Bytes,
    /// CRC-32C of all names, keys and values, with which etcd's tools identify a snapshot.
    crc: u32,
    live: Live,
    /// The last revision, even if nothing of it is left.
    last: Revision,
    history_hash: u64,
    /// Number of blocks that the records fill.
    blocks: u64,
    filling: Filling,
    digest: u64,
    /// The mark up to which history is compacted.
    compacted: Option<Revision>,
    index: Index,
    term: Term,
    /// The text that names the voters.
    voters: Bytes,
    leases: BTreeMap<LeaseId, LeaseTerms>,
    alarms: BTreeSet<(MemberId, AlarmKind)>,
    version: Option<ClusterVersion>,
    auth: Auth,
    own: Own,
}

/// The content of kvd's own bucket.
#[derive(Debug, Default)]
struct Own {
    pieces: Decoder,
    header: Option<Box<Meta>>,
    rows: Vec<(Table, Bytes, Bytes)>,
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
    /// Number of blocks in which a [`Packer`](super::Packer) puts its history.
    pub blocks: u64,
    /// Number of live keys.
    pub keys: u64,
    /// The version of the cluster that wrote the database, if it was etcd's.
    pub version: Option<ClusterVersion>,
    /// The hash with which etcd's tools identify the database.
    pub hash: u32,
}

impl Import {
    /// Begins the next bucket. Unknown ones are ignored.
    pub fn bucket(&mut self, name: Bytes) {
        self.crc = crc32c::crc32c_append(self.crc, &name);
        self.bucket = name;
    }

    /// Takes the next entry of the bucket.
    pub fn take(&mut self, key: &[u8], value: &Bytes) -> Result<(), DecodeError> {
        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, key), value);
        let bucket = &*self.bucket;
        if bucket == OWN.as_bytes() {
            if let Err(error) = self.own.take(key, value) {
                self.own.error.get_or_insert(error);
            }
            return Ok(());
        }
        self.digest = self.digest.wrapping_add(share(bucket, key, value));
        match bucket {
            _ if bucket == KEY.as_bytes() => return self.record(key, value),
            _ if bucket == LEASE.as_bytes() => {
                let (id, terms) = message::decode_lease(value.clone(), Index(0))?;
                if row_id(key)? != id.0.cast_unsigned() || id == LeaseId(0) {
                    return Err(DecodeError::Contradiction("a lease has another one's key"));
                }
                self.leases.insert(id, terms);
            }
            b"alarm" => {
                self.alarms.insert(message::decode_alarm(Bytes::copy_from_slice(key))?);
            }
            b"cluster" if key == VERSION => self.version = message::decode_version(value),
            b"auth" if key == AUTH_ENABLED => self.auth.enabled = value.as_ref() == [1],
            b"auth" if key == AUTH_REVISION => {
                self.auth.revision = counter("auth revision", row_id(value)?)?;
            }
            b"authUsers" => {
                // No token of the old cluster is valid in a new one, so this only has to be the same on all members.
                let user = message::decode_user(value.clone(), 0)?;
                self.auth.set_user(name(key)?, Some(user));
            }
            b"authRoles" => {
                let role = message::decode_role(value.clone())?;
                self.auth.set_role(name(key)?, Some(role));
            }
            b"meta" if key == INDEX => self.index = Index(row_id(value)?),
            b"meta" if key == TERM => self.term = Term(row_id(value)?),
            b"meta" if key == VOTERS => self.voters = Bytes::copy_from_slice(value),
            b"meta" if COMPACTED.contains(&key) => {
                // A scheduled compaction that was interrupted is finished when the state is opened.
                self.compacted = self.compacted.max(Some(decode_key(value)?.0.main));
            }
            _ => {}
        }
        Ok(())
    }

    fn record(&mut self, key: &[u8], value: &Bytes) -> Result<(), DecodeError> {
        self.last = decode_key(key)?.0.main;
        if let Some(record) = records::decode(key, value)? {
            self.history_hash = record.chained(self.history_hash);
            self.blocks += u64::from(self.filling.add(&record));
            self.live.take(&record)?;
        }
        Ok(())
    }

    /// Call it after the last entry. `is_whole` says that a hash has proved the file.
    pub fn finish(mut self, is_whole: bool) -> Result<Imported, DecodeError> {
        let own = std::mem::take(&mut self.own);
        if own.digest == Some(self.digest) {
            return self.continued(own);
        }
        // etcd counts its entries anew, and writes the voters in another way.
        let is_as_left = own.header.as_ref().is_some_and(|header| {
            (header.applied.index, header.applied.term) == (self.index, self.term)
                && voters_text(&header.membership.1) == self.voters
        });
        if is_as_left && !is_whole {
            return Err(DecodeError::Contradiction("its content is not what kvd wrote"));
        }
        let imported = self.converted();
        check_counters(&imported.meta)?;
        Ok(imported)
    }

    /// The state as kvd knew it.
    fn continued(mut self, own: Own) -> Result<Imported, DecodeError> {
        if let Some(error) = own.error {
            return Err(error);
        }
        let meta = *own.header.ok_or(DecodeError::Short)?;
        check_counters(&meta)?;
        let mut rows = Rows::default();
        own.rows.iter().for_each(|(table, id, row)| rows.recover(*table, id, row));
        let keys = self.live.judge(&meta, &rows)?;
        Ok(Imported {
            meta,
            rows: own.rows,
            blocks: self.blocks,
            keys,
            version: None,
            hash: self.crc,
        })
    }

    /// etcd's state as kvd would have it.
    fn converted(mut self) -> Imported {
        // etcd keeps a key whose lease is missing for ever, and so does the longest possible lease.
        let for_ever = LeaseTerms {
            ttl_seconds: LEASE_TTL_SECONDS_MAX,
            granted_at: Index(0),
            remaining_seconds: 0,
        };
        for id in self.live.leases() {
            self.leases.entry(id).or_insert(for_ever);
        }
        let auth = std::mem::take(&mut self.auth).into();
        let alarms = std::mem::take(&mut self.alarms).into();
        let mut all = Tables { auth, alarms, ..Tables::default() }.rows();
        all.extend(
            self.leases.iter().map(|(id, terms)| {
                (Table::Lease, id_row(id.0.cast_unsigned()), encode_lease(*terms))
            }),
        );
        let mut rows = Rows::default();
        all.iter().for_each(|(table, id, row)| rows.recover(*table, id, row));
        let (keys, live_hash) = self.live.sum(&rows);
        let meta = Meta {
            sequence: SEQUENCE,
            applied: LogId { term: self.term, index: self.index, ..LogId::default() },
            membership: (None, Membership::default()),
            revision: self.last.max(self.compacted.unwrap_or_default()).max(Revision::FIRST),
            compacted: self.compacted,
            live_hash,
            history_hash: self.history_hash,
            blocks: 0,
            rows: 0,
        };
        let (blocks, version) = (self.blocks, self.version);
        Imported { meta, rows: all, blocks, keys, version, hash: self.crc }
    }
}

impl Own {
    fn take(&mut self, key: &[u8], value: &Bytes) -> Result<(), DecodeError> {
        if key == DIGEST {
            self.digest = Some(row_id(value)?);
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

fn name(key: &[u8]) -> Result<&str, DecodeError> {
    str::from_utf8(key).map_err(|_| DecodeError::Text)
}
