//! A data directory whose log has more than fits into memory is read completely.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::encode_proposal;
use kvd_core::command::{Command, Entry, Proposal, Put};
use kvd_core::ids::{Index, LeaseId, LogId, Revision};
use kvd_core::snapshot::Piece;
use kvd_core::snapshot::proof::Proof;
use kvd_core::state::{Options, State};
use kvd_core::view::Access;
use kvd_etcd_files::{FileError, Plan, SnapshotFile};
use prost::encoding;

/// Bytes of a value, of which few are kept in memory.
const VALUE_BYTES: usize = 12 << 20;

/// Bytes of each value in the database.
const OLD_BYTES: usize = 3_000;

/// A message of protobuf with these fields.
fn message(numbers: &[(u32, u64)], bytes: &[(u32, &[u8])]) -> Vec<u8> {
    let mut message = Vec::new();
    for (field, value) in numbers {
        encoding::uint64::encode(*field, value, &mut message);
    }
    for (field, value) in bytes {
        encoding::bytes::encode(*field, &value.to_vec(), &mut message);
    }
    message
}

/// A segment with these requests, from entry 1 on.
fn segment(requests: &[Vec<u8>]) -> Vec<u8> {
    const ENTRY: u64 = 2;
    let (mut segment, mut checksum) = (Vec::new(), 0);
    for (index, request) in (1..).zip(requests) {
        let entry = message(&[(1, 0), (2, 1), (3, index)], &[(4, request)]);
        checksum = crc32c::crc32c_append(checksum, &entry);
        let record = message(&[(1, ENTRY), (2, checksum.into())], &[(3, &entry)]);
        let padding = record.len().wrapping_neg() % 8;
        let mark = if padding == 0 { 0 } else { 0x80 | padding };
        segment.extend_from_slice(&(record.len() | mark << 56).to_le_bytes());
        segment.extend_from_slice(&record);
        segment.resize(segment.len() + padding, 0);
    }
    segment
}

fn put(key: &str, value: &[u8], keeps_value: bool) -> Vec<u8> {
    let put = message(&[(5, keeps_value.into())], &[(1, key.as_bytes()), (2, value)]);
    message(&[(1, 7)], &[(4, &put)])
}

fn compact(revision: u64) -> Vec<u8> {
    message(&[(1, 7)], &[(7, &message(&[(1, revision)], &[]))])
}

/// The database of an etcd that has applied this number of puts of `old`.
fn database(puts: u64) -> Vec<u8> {
    let mut state = State::open(Arc::new(MemStore::new()), Options::DEFAULT).expect("opens");
    for index in 1..=puts {
        let put = Command::Put(Put {
            key: Bytes::from_static(b"old"),
            value: Bytes::from(vec![b'x'; OLD_BYTES]),
            lease: LeaseId(0),
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
            compressed: None,
        });
        let proposal = Some(encode_proposal(&Proposal::internal(put)));
        let log_id = LogId { index: Index(index), ..LogId::default() };
        state.apply(&Entry { log_id, proposal, membership: None }, false).expect("applies");
    }
    state.publish();
    let mut plan = Plan::new(state.capture());
    while plan.step(Access::Disk).expect("reads") {}
    let mut stream = plan.finish().expect("is valid");
    stream.next_bytes(usize::MAX, Access::Disk).expect("reads").expect("is not empty").to_vec()
}

/// Creates a data directory and reads it. Returns its revision, its number of keys, and the bytes of its history.
fn read(folder: &Path, requests: &[Vec<u8>], puts: u64) -> (Revision, u64, usize) {
    for folder in [folder.join("member/snap"), folder.join("member/wal")] {
        fs::create_dir_all(folder).expect("creates");
    }
    fs::write(folder.join("member/snap/db"), database(puts)).expect("writes");
    fs::write(folder.join("member/wal/0.wal"), segment(requests)).expect("writes");
    let mut file = SnapshotFile::open(folder).expect("opens");
    let checked = file.check(true).expect("is right");
    let (mut proof, mut bytes) = (Proof::default(), 0);
    file.pieces(|piece| -> Result<(), FileError> {
        proof.take(&piece)?;
        if let Piece::Block { block, .. } = piece {
            bytes += block.len();
        }
        Ok(())
    })
    .expect("reads");
    assert_eq!(proof.proved(), Some((checked.revision, checked.keys)));
    (checked.revision, checked.keys, bytes)
}

#[test]
fn a_long_log_continues_the_database() {
    let folder = tempfile::tempdir().unwrap();
    let large = vec![b'y'; VALUE_BYTES];
    let mut requests = vec![put("old", &[b'x'; OLD_BYTES], false); 3];
    requests.extend(["a", "b", "c", "d"].map(|key| put(key, &large, false)));
    // These values are no longer in memory.
    requests.extend([put("a", b"", true), put("old", b"", true)]);
    let (revision, keys, bytes) = read(folder.path(), &requests, 3);
    assert_eq!((revision, keys), (Revision(10), 5));
    let expected = 5 * VALUE_BYTES + 4 * OLD_BYTES;
    assert!((expected..expected + 1_000).contains(&bytes), "{bytes} bytes");

    // The log compacts what the database has.
    requests.push(compact(9));
    let (revision, keys, bytes) = read(folder.path(), &requests, 3);
    assert_eq!((revision, keys), (Revision(10), 5));
    let expected = 4 * VALUE_BYTES + 2 * OLD_BYTES;
    assert!((expected..expected + 1_000).contains(&bytes), "{bytes} bytes");
}
