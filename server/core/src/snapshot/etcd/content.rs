//! Generates the content of etcd's database from a state, step by step.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::super::{Capture, Piece};
use super::message::encode_lease;
use super::records::{TOMBSTONE, record_key};
use super::tables::{Entries, entries};
use super::{BUCKETS, DIGEST, KEY, LEASE, OWN, share};
use crate::auth::Auth;
use crate::checkpoint::Table;
use crate::codec::{DecodeError, decode_lease, encode_auth};
use crate::ids::{ChangeId, LeaseId};
use crate::lease::table::LeaseTerms;
use crate::outcome::Fatal;
use crate::tables::{row_hash, row_id};
use crate::view::{Access, ReadError, View};

/// Number of table rows in one step, and in one value of [`OWN`].
const ROWS: usize = 512;

/// Bytes after which a value of [`OWN`] takes no further row.
const OWN_BYTES: usize = 1 << 20;

/// A part of the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// The next bucket begins.
    Bucket(&'a str),
    /// The next key of the bucket, with its value.
    Entry(&'a [u8], &'a [u8]),
}

/// The content of etcd's database, generated from its beginning to its end, as often as needed.
#[derive(Debug)]
pub struct Content {
    view: View,
    header: Piece,
    /// In order of table and id, so leases come first.
    rows: Vec<(Table, Bytes, Bytes)>,
    leases: usize,
    /// Parts that are still to come.
    parts: VecDeque<Part>,
    digest: u64,
}

/// A step of the content.
#[derive(Clone, Copy, Debug)]
enum Part {
    /// A small bucket.
    Small(&'static str),
    /// The beginning of a large bucket.
    Begin(&'static str),
    /// Records from a change on, read from about this many blocks.
    Records(ChangeId, usize),
    /// Leases from this row on.
    Leases(usize),
    /// The rows of kvd's own bucket from this one on.
    Own(usize),
}

impl Content {
    /// The content at the moment of the capture, without the secret of tokens.
    #[must_use]
    pub fn new(capture: Capture) -> Self {
        let Capture { blocks, mut meta, rows, .. } = capture;
        let mut rows: Vec<_> = rows.collect();
        let is_auth =
            |(table, id, _): &&mut (Table, Bytes, Bytes)| *table == Table::Auth && id.is_empty();
        if let Some((table, id, row)) = rows.iter_mut().find(is_auth) {
            let mut auth = Auth::clone(blocks.view.auth());
            auth.forget_token_key();
            meta.live_hash = meta.live_hash.wrapping_sub(row_hash(*table, id, row));
            *row = encode_auth(&auth);
            meta.live_hash = meta.live_hash.wrapping_add(row_hash(*table, id, row));
        }
        rows.sort_unstable_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        let leases = rows.partition_point(|(table, ..)| *table == Table::Lease);
        let header = Piece::Header { meta: Box::new(meta), base: None };
        let parts = VecDeque::new();
        let mut content = Self { view: blocks.view, header, rows, leases, parts, digest: 0 };
        content.restart();
        content
    }

    /// The state that this is the content of.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Begins again.
    pub fn restart(&mut self) {
        self.digest = 0;
        self.parts.clear();
        for bucket in BUCKETS {
            match bucket {
                KEY => {
                    self.parts.extend([Part::Begin(bucket), Part::Records(ChangeId::default(), 1)])
                }
                LEASE => self.parts.extend([Part::Begin(bucket), Part::Leases(0)]),
                small => self.parts.push_back(Part::Small(small)),
            }
        }
        self.parts.extend([Part::Begin(OWN), Part::Own(0)]);
    }

    /// Passes the next part to `take`, which is at most a few megabytes unless single values are larger. Returns
    /// whether there is more.
    pub fn step<E: From<ReadError>>(
        &mut self,
        access: Access,
        mut take: impl FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<bool, E> {
        let Some(part) = self.parts.pop_front() else { return Ok(false) };
        match part {
            Part::Begin(bucket) => take(Item::Bucket(bucket))?,
            Part::Small(bucket) => {
                take(Item::Bucket(bucket))?;
                self.pass(bucket, &entries(bucket, &self.view), &mut take)?;
            }
            Part::Records(from, blocks) => {
                let run = self.view.run(from, blocks, access)?;
                for record in &run.records {
                    let mut key = record_key(record.change).to_vec();
                    key.extend(record.tombstone.then_some(TOMBSTONE));
                    self.digest =
                        self.digest.wrapping_add(share(KEY.as_ref(), &key, &record.bytes));
                    take(Item::Entry(&key, &record.bytes))?;
                }
                if let Some(next) = run.next {
                    self.parts.push_front(Part::Records(next, run.blocks));
                }
            }
            Part::Leases(from) => {
                let end = self.leases.min(from + ROWS);
                let leases = self.rows[from..end].iter().map(lease).collect::<Result<_, _>>();
                let leases = leases.map_err(|error| Fatal::Store(error.to_string()));
                self.pass(LEASE, &leases.map_err(ReadError::from)?, &mut take)?;
                if end < self.leases {
                    self.parts.push_front(Part::Leases(end));
                }
            }
            Part::Own(from) => self.own(from, &mut take)?,
        }
        Ok(!self.parts.is_empty())
    }

    fn pass<E>(
        &mut self,
        bucket: &str,
        entries: &Entries,
        take: &mut impl FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for (key, value) in entries {
            self.digest = self.digest.wrapping_add(share(bucket.as_ref(), key, value));
            take(Item::Entry(key, value))?;
        }
        Ok(())
    }

    /// The header and all rows in values of up to [`ROWS`] pieces each, then the digest.
    fn own<E>(
        &mut self,
        from: usize,
        take: &mut impl FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut end = from;
        let mut pieces = BytesMut::new();
        if from == 0 {
            self.header.encode_to(&mut pieces);
        }
        for (table, id, row) in self.rows[from..].iter().take(ROWS) {
            Piece::Row { table: *table, id: id.clone(), row: row.clone() }.encode_to(&mut pieces);
            end += 1;
            if pieces.len() >= OWN_BYTES {
                break;
            }
        }
        let number = u32::try_from(from).expect("a state has fewer rows than fit into memory");
        take(Item::Entry(&number.to_be_bytes(), &pieces))?;
        if end < self.rows.len() {
            self.parts.push_front(Part::Own(end));
            return Ok(());
        }
        take(Item::Entry(DIGEST, &self.digest.to_be_bytes()))
    }
}

/// A lease's row as etcd's key and value. The remaining time is only in [`OWN`]: an etcd without checkpoints of leases
/// would never give the lease more time than that, however often a client renews it.
fn lease((_, id, row): &(Table, Bytes, Bytes)) -> Result<(Vec<u8>, Vec<u8>), DecodeError> {
    let terms = LeaseTerms { remaining_seconds: 0, ..decode_lease(row.clone())? };
    Ok((id.to_vec(), encode_lease(LeaseId(row_id(id)?.cast_signed()), terms)))
}
