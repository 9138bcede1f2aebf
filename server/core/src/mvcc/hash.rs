//! HashKV, computed like etcd's.
//!
//! CRC-32C over `key`, then over each record's etcd key and wire form, in order. A record at or below the compaction
//! mark counts only if a compaction at the hashed revision would keep it. So the result doesn't depend on how far
//! physical compaction is.

use std::ops::ControlFlow;

use super::read::Reader;
use super::record::Record;
use crate::ids::{ChangeId, Revision};
use crate::outcome::{Fatal, ReadError, Rejection};

/// Answer of HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// The checksum.
    pub hash: u32,
    /// The revision that was hashed.
    pub hash_revision: i64,
    /// The compaction mark; -1 if the store was never compacted.
    pub compact_revision: i64,
}

/// Hashes history up to a revision; zero means the latest.
pub(crate) fn hash_kv(
    reader: &Reader<'_>,
    revision: i64,
) -> Result<Result<KvHash, Rejection>, ReadError> {
    let at = if revision == 0 { reader.revision } else { Revision(revision) };
    if Some(at) < reader.compacted {
        return Ok(Err(Rejection::Compacted));
    }
    if at > reader.revision {
        return Ok(Err(Rejection::FutureRevision));
    }
    let mut hash = crc32c::crc32c(b"key");
    let mut visit = |record: &Record| {
        reader.looked_at(1)?;
        if counts(reader, record, at)? {
            hash = crc32c::crc32c_append(hash, &record_key(record.change));
            if record.tombstone {
                hash = crc32c::crc32c_append(hash, b"t");
            }
            let keys = reader.shared.read();
            let record = keys.lost.get(record.change).unwrap_or(record);
            hash = crc32c::crc32c_append(hash, &record.bytes);
        }
        Ok(ControlFlow::Continue(()))
    };
    reader.shared.history.scan(ChangeId::default(), at, reader.access, &mut visit)?;
    let compact_revision = reader.compacted.map_or(-1, |compacted| compacted.0);
    Ok(Ok(KvHash { hash, hash_revision: at.0, compact_revision }))
}

fn counts(reader: &Reader<'_>, record: &Record, at: Revision) -> Result<bool, ReadError> {
    if Some(record.change.main) > reader.compacted {
        return Ok(true);
    }
    // Tombstones below the mark are removed with it. One exactly at the mark is skipped, because older versions of etcd
    // removed it.
    if record.tombstone {
        return Ok(false);
    }
    let kv = record
        .key_value()
        .map_err(|error| Fatal::Store(format!("record {}: {error}", record.change)))?;
    let keys = reader.shared.read();
    let newest = keys.index.get(&kv.key).and_then(|entry| entry.at(at));
    Ok(newest.is_some_and(|newest| newest.change() == record.change))
}

/// etcd's key for a record: main and sub revision, each eight bytes big-endian, with an underscore between them.
pub fn record_key(change: ChangeId) -> [u8; 17] {
    let mut key = [b'_'; 17];
    key[..8].copy_from_slice(&change.main.0.to_be_bytes());
    key[9..].copy_from_slice(&u64::from(change.sub).to_be_bytes());
    key
}
