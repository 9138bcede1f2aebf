//! Puts a state together from the records and tables in a file, without building a member's index.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::SEQUENCE;
use super::proof::{Live, check_counters};
use crate::auth::{Auth, Role, User};
use crate::checkpoint::{BlockId, Meta, Table};
use crate::codec::{DecodeError, encode_lease};
use crate::command::{AlarmKind, Membership};
use crate::ids::{Index, LeaseId, LogId, MemberId, Revision};
use crate::lease::table::LeaseTerms;
use crate::limits::{BLOCK_BYTES_MAX, BLOCK_RECORDS_MAX, LEASE_TTL_SECONDS_MAX};
use crate::mvcc::block;
use crate::mvcc::record::Record;
use crate::tables::{Rows, Tables, id_row};

/// A row with its table and its id.
type Row = (Table, Bytes, Bytes);

/// The parts of a state so far. Memory grows with live keys, by 16 bytes each, and with the rows of other tables.
#[derive(Debug, Default)]
pub struct StateBuilder {
    /// The leases.
    pub leases: BTreeMap<LeaseId, LeaseTerms>,
    /// The raised alarms.
    pub alarms: BTreeSet<(MemberId, AlarmKind)>,
    /// The state of authentication.
    pub auth: Auth,
    live: Live,
    history_hash: u64,
    blocks: u64,
    filling: Filling,
}

impl StateBuilder {
    /// Adds the next record of the history.
    pub fn add_record(&mut self, record: &Record) -> Result<(), DecodeError> {
        self.history_hash = record.chained(self.history_hash);
        self.blocks += u64::from(self.filling.add(record));
        self.live.take(record)
    }

    /// Adds a user.
    pub fn add_user(&mut self, name: &str, user: User) {
        self.auth.set_user(name, Some(user));
    }

    /// Adds a role.
    pub fn add_role(&mut self, name: &str, role: Role) {
        self.auth.set_role(name, Some(role));
    }

    /// Number of blocks into which a [`Packer`] puts the history.
    pub fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Checks that the history and these rows are the state that the meta names. Returns the number of live keys.
    pub fn verify(mut self, meta: &Meta, rows: &[Row]) -> Result<u64, DecodeError> {
        check_counters(meta)?;
        self.live.judge(meta, &summed(rows))
    }

    /// The meta, the rows and the number of live keys of a state without members.
    pub fn finish(
        mut self,
        applied: LogId,
        revision: Revision,
        compacted: Option<Revision>,
    ) -> Result<(Meta, Vec<Row>, u64), DecodeError> {
        // etcd keeps a key whose lease is missing for ever, and so does the longest possible lease.
        let for_ever = LeaseTerms {
            ttl_seconds: LEASE_TTL_SECONDS_MAX,
            granted_at: Index(0),
            remaining_seconds: 0,
        };
        for id in self.live.leases() {
            self.leases.entry(id).or_insert(for_ever);
        }
        let tables =
            Tables { auth: self.auth.into(), alarms: self.alarms.into(), ..Tables::default() };
        let mut rows = tables.rows();
        for (id, terms) in self.leases {
            rows.push((Table::Lease, id_row(id.0.cast_unsigned()), encode_lease(terms)));
        }
        let (keys, live_hash) = self.live.sum(&summed(&rows));
        let meta = Meta {
            sequence: SEQUENCE,
            applied,
            membership: (None, Membership::default()),
            revision,
            compacted,
            live_hash,
            history_hash: self.history_hash,
            blocks: 0,
            rows: 0,
        };
        check_counters(&meta)?;
        Ok((meta, rows, keys))
    }
}

fn summed(rows: &[Row]) -> Rows {
    let mut sum = Rows::default();
    rows.iter().for_each(|(table, id, row)| sum.recover(*table, id, row));
    sum
}

/// Decides which records go into the same block.
#[derive(Debug, Default)]
struct Filling {
    records: usize,
    bytes: usize,
}

impl Filling {
    /// Adds a record. Returns whether it begins a new block.
    fn add(&mut self, record: &Record) -> bool {
        let fits = (1..BLOCK_RECORDS_MAX).contains(&self.records)
            && self.bytes + block::room_for(record) <= BLOCK_BYTES_MAX;
        if !fits {
            *self = Self::default();
        }
        self.records += 1;
        self.bytes += block::room_for(record);
        !fits
    }
}

/// Packs consecutive records into blocks.
#[derive(Debug, Default)]
pub struct Packer {
    records: Vec<Record>,
    filling: Filling,
}

impl Packer {
    /// Takes the next record. Returns the block before it if that one is full.
    pub fn push(&mut self, record: Record) -> Option<(BlockId, Bytes)> {
        let full = if self.filling.add(&record) { self.take_block() } else { None };
        self.records.push(record);
        full
    }

    /// The last block. The next record begins a new one.
    pub fn finish(&mut self) -> Option<(BlockId, Bytes)> {
        self.filling = Filling::default();
        self.take_block()
    }

    fn take_block(&mut self) -> Option<(BlockId, Bytes)> {
        let first = self.records.first()?.change;
        let block = block::encode(&self.records);
        self.records.clear();
        Some((BlockId { first, sequence: SEQUENCE }, block))
    }
}
