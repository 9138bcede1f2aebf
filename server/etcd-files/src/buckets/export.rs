//! A snapshot as the file that clients save: etcd's database with the state at one moment.
//!
//! The beginning of the file says how long it is, and so does the first message to a client. So the state is read twice:
//! [`Plan`] adds up sizes, and [`FileStream`] generates the file. Programs that save it add the SHA-256 of all of it: 32
//! bytes, by which etcd's tools recognise that the hash is there.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use kvd_core::checkpoint::{Meta, Table};
use kvd_core::ids::ChangeId;
use kvd_core::lease::table::LeaseTerms;
use kvd_core::lineage::Lineage;
use kvd_core::outcome::Fatal;
use kvd_core::snapshot::{Capture, Export, Piece};
use kvd_core::view::{Access, ReadError, View, record_key};

use super::records::TOMBSTONE;
use super::tables::{HISTORY, entries};
use super::{BUCKETS, DIGEST, KEY, LEASE, OWN, share};
use crate::bbolt::{Layout, PageSize, Pass, WriteError};
use crate::message::encode_lease;

/// Number of table rows in one step, and in one value of [`OWN`].
const ROWS: usize = 512;

/// Bytes after which a value of [`OWN`] takes no further row.
const OWN_BYTES: usize = 1 << 20;

/// The first pass over the state, which determines the size of the file.
#[derive(Debug)]
pub struct Plan {
    content: Content,
}

impl Plan {
    /// Begins to plan a file with this state.
    #[must_use]
    pub fn new(capture: Capture) -> Self {
        Self { content: Content::new(Export::new(capture), Pass::plan(PageSize::DEFAULT)) }
    }

    /// Has the file name the state's history, so that a restore knows its parent. Call it before the first step.
    #[must_use]
    pub fn with_lineage(mut self, lineage: &Lineage) -> Self {
        self.content.lineage = lineage.id().map(|_| lineage.encode());
        self
    }

    /// Reads the next part of the state, which takes milliseconds. Returns whether there is more.
    pub fn step(&mut self, access: Access) -> Result<bool, ReadError> {
        self.content.step(access)
    }

    /// Call it after the last step.
    pub fn finish(mut self) -> Result<FileStream, ReadError> {
        let layout = self.content.pass.finish().map_err(broken)?;
        let Content { state, lineage, .. } = self.content;
        let content = Content { lineage, ..Content::new(state, Pass::write(&layout)) };
        Ok(FileStream { content, layout, ready: BytesMut::new(), ended: false })
    }
}

/// A state at one moment as the bytes of a file, generated on demand.
#[derive(Debug)]
pub struct FileStream {
    content: Content,
    layout: Layout,
    /// Generated, but not yet returned.
    ready: BytesMut,
    ended: bool,
}

impl FileStream {
    /// Size of the file.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.layout.size_bytes()
    }

    /// The state in the file.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.content.state.view
    }

    /// The next `count` bytes, or all that remain; `None` after the last.
    pub fn next_bytes(&mut self, count: usize, access: Access) -> Result<Option<Bytes>, ReadError> {
        while self.ready.len() < count && !self.ended {
            if !self.content.step(access)? {
                self.content.pass.finish().map_err(broken)?;
                self.ended = true;
            }
            self.ready.extend_from_slice(&self.content.pass.take());
        }
        let count = count.min(self.ready.len());
        Ok((count > 0).then(|| self.ready.split_to(count).freeze()))
    }
}

/// One pass over the content of the buckets.
#[derive(Debug)]
struct Content {
    state: Export,
    lineage: Option<String>,
    pass: Pass<'static>,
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
    fn new(state: Export, pass: Pass<'static>) -> Self {
        let mut parts = VecDeque::new();
        for bucket in BUCKETS {
            match bucket {
                KEY => parts.extend([Part::Begin(KEY), Part::Records(ChangeId::default(), 1)]),
                LEASE => parts.extend([Part::Begin(LEASE), Part::Leases(0)]),
                small => parts.push_back(Part::Small(small)),
            }
        }
        parts.extend([Part::Begin(OWN), Part::Own(0)]);
        Self { state, lineage: None, pass, parts, digest: 0 }
    }

    /// Passes the next part, which is at most a few megabytes unless single values are larger. Returns whether there is
    /// more.
    fn step(&mut self, access: Access) -> Result<bool, ReadError> {
        let Some(part) = self.parts.pop_front() else { return Ok(false) };
        match part {
            Part::Begin(bucket) => self.pass.bucket(bucket.as_bytes()).map_err(broken)?,
            Part::Small(bucket) => {
                self.pass.bucket(bucket.as_bytes()).map_err(broken)?;
                let mut entries = entries(bucket, &self.state.view);
                let lineage = self.lineage.clone().filter(|_| bucket == "meta");
                entries.extend(lineage.map(|text| (HISTORY.to_vec(), text.into())));
                for (key, value) in entries {
                    self.put(bucket, &key, &value)?;
                }
            }
            Part::Records(from, blocks) => {
                // After a repair, the caller takes this step again.
                let run = self.state.view.run(from, blocks, access);
                let run = run.inspect_err(|_| self.parts.push_front(part))?;
                for record in &run.records {
                    let mut key = record_key(record.change).to_vec();
                    key.extend(record.tombstone.then_some(TOMBSTONE));
                    self.put(KEY, &key, &record.bytes)?;
                }
                if let Some(next) = run.next {
                    self.parts.push_front(Part::Records(next, run.blocks));
                }
            }
            Part::Leases(from) => self.leases(from)?,
            Part::Own(from) => self.own(from).map_err(broken)?,
        }
        Ok(!self.parts.is_empty())
    }

    /// Passes an entry of one of etcd's buckets.
    fn put(&mut self, bucket: &str, key: &[u8], value: &[u8]) -> Result<(), ReadError> {
        self.digest = self.digest.wrapping_add(share(bucket.as_bytes(), key, value));
        self.pass.put(key, value).map_err(broken)
    }

    /// The remaining time is only in [`OWN`]: an etcd without checkpoints of leases would never give the lease more time
    /// than that, however often a client renews it.
    fn leases(&mut self, from: usize) -> Result<(), ReadError> {
        let leases: Result<Vec<_>, _> = self.state.leases(from).take(ROWS).collect();
        let leases = leases.map_err(|error| Fatal::Store(error.to_string()))?;
        if leases.len() == ROWS {
            self.parts.push_front(Part::Leases(from + ROWS));
        }
        for (id, terms) in leases {
            let lease = encode_lease(id, LeaseTerms { remaining_seconds: 0, ..terms });
            self.put(LEASE, &id.0.to_be_bytes(), &lease)?;
        }
        Ok(())
    }

    fn own(&mut self, from: usize) -> Result<(), WriteError> {
        let Export { meta, rows, .. } = &self.state;
        let next = put_own(&mut self.pass, meta, rows, from, self.digest)?;
        self.parts.extend(next.map(Part::Own));
        Ok(())
    }
}

/// Passes one value of [`OWN`], and returns the first row of the next. The values have the header and all rows in up to
/// [`ROWS`] pieces each; the digest follows the last one.
pub(crate) fn put_own(
    pass: &mut Pass<'_>,
    meta: &Meta,
    rows: &[(Table, Bytes, Bytes)],
    from: usize,
    digest: u64,
) -> Result<Option<usize>, WriteError> {
    let mut end = from;
    let mut pieces = BytesMut::new();
    if from == 0 {
        Piece::Header { meta: Box::new(meta.clone()), base: None }.encode_to(&mut pieces);
    }
    for (table, id, row) in rows[from..].iter().take(ROWS) {
        Piece::Row { table: *table, id: id.clone(), row: row.clone() }.encode_to(&mut pieces);
        end += 1;
        if pieces.len() >= OWN_BYTES {
            break;
        }
    }
    let number = u32::try_from(from).expect("a state has fewer rows than fit into memory");
    pass.put(&number.to_be_bytes(), &pieces)?;
    if end < rows.len() {
        return Ok(Some(end));
    }
    pass.put(DIGEST, &digest.to_be_bytes()).map(|()| None)
}

/// The state has no such content, and it does not change between the passes.
fn broken(error: WriteError) -> ReadError {
    Fatal::Invariant(format!("a snapshot cannot be written: {error}")).into()
}
