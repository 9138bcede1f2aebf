//! A part of the journal as bytes.
//!
//! ```text
//!   MAGIC | hash of the state before the first entry, 8 bytes | entries | SHA-256 of the file's name and all before
//!   entry   a time before its commit, in milliseconds since 1970, 8 bytes | a frame of `entries`
//! ```
//!
//! Numbers are little-endian. A part in format 1 has only frames.

use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use kvd_core::command::Entry;
use kvd_core::mutants::{Mutant, active};
use ring::digest::{self, SHA256, SHA256_OUTPUT_LEN};

use crate::entries::{self, Noted};
use crate::plan::earlier;

const MAGIC: &[u8; 8] = b"kvdjrnl2";

/// An entry, and when it was committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Dated {
    /// No client had it acknowledged before this time.
    pub(crate) after: SystemTime,
    /// A member had applied it by this time.
    pub(crate) by: SystemTime,
    pub(crate) entry: Entry,
}

/// The first bytes of a part that continues the state with this hash.
pub(crate) fn head(hash: u64) -> Vec<u8> {
    [*MAGIC, hash.to_le_bytes()].concat()
}

/// Appends an entry.
pub(crate) fn encode(dated: Dated, part: &mut Vec<u8>) {
    part.put_u64_le(entries::millis(dated.after));
    entries::encode(&Noted::at(dated.by, dated.entry), part);
}

/// Begins the checksum of a part. It covers the name, because the plan trusts the name.
pub(crate) fn checksum(path: &str) -> digest::Context {
    let mut checksum = digest::Context::new(&SHA256);
    checksum.update(path.rsplit('/').next().unwrap_or(path).as_bytes());
    checksum
}

/// The entries of a part.
pub(crate) struct Reader {
    /// The hash of the state before the first entry; `None` in format 1.
    pub(crate) continues: Option<u64>,
    rest: Bytes,
}

impl Reader {
    /// Checks the whole part.
    pub(crate) fn open(path: &str, mut part: Bytes) -> anyhow::Result<Self> {
        if path.split('/').next().is_some_and(earlier::is_chain) {
            ensure!(!part.is_empty(), "it is empty");
            return Ok(Self { continues: None, rest: part });
        }
        let length = part.len().checked_sub(SHA256_OUTPUT_LEN).context("it is too short")?;
        let (stored, mut checksum) = (part.split_off(length), checksum(path));
        checksum.update(&part);
        let is_whole = checksum.finish().as_ref() == stored || active(Mutant::PartUnchecked);
        ensure!(is_whole, "its SHA-256 does not match its content: it was damaged or modified");
        ensure!(part.starts_with(MAGIC), "it is not a part of a journal");
        part.advance(MAGIC.len());
        Ok(Self { continues: Some(part.try_get_u64_le()?), rest: part })
    }

    /// The next entry; `None` at the end.
    pub(crate) fn next(&mut self) -> anyhow::Result<Option<Dated>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let after = self.continues.map(|_| self.rest.try_get_u64_le()).transpose()?;
        let noted = entries::decode(&mut self.rest)?.context("the journal ends in an entry")?;
        let after = after.map(entries::time);
        Ok(Some(Dated {
            after: after.unwrap_or(noted.time()),
            by: noted.time(),
            entry: noted.entry,
        }))
    }
}
