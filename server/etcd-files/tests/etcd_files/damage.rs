//! Damaged snapshots are refused, in both formats.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::encode_proposal;
use kvd_core::command::{Command, Entry, LeaseGrant, Proposal, Put};
use kvd_core::ids::{ChangeId, Index, LeaseId, LogId, Revision};
use kvd_core::limits::COUNTER_MAX;
use kvd_core::snapshot::Piece;
use kvd_core::snapshot::stream_file::{HEAD_BYTES, Head};
use kvd_core::state::{Options, State};
use kvd_core::view::{Access, record_key};
use kvd_etcd_files::bbolt::{Layout, PageSize, Pass};
use kvd_etcd_files::{FileError, Plan, SnapshotFile};
use kvd_kit::settings;
use ring::digest;

/// Size of a page, and of the part of a meta page that is used.
const PAGE_BYTES: usize = 4096;
const META_BYTES: usize = 80;

/// A state with three keys and a lease.
fn state() -> State {
    let mut state = State::open(Arc::new(MemStore::new()), Options::DEFAULT).expect("opens");
    let lease = LeaseId(7);
    let put = |key: &'static str| {
        let (key, value) = (Bytes::from_static(key.as_bytes()), Bytes::from_static(b"value"));
        let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
        Command::Put(Put {
            key,
            value,
            lease,
            prev_kv,
            ignore_value,
            ignore_lease,
            compressed: None,
        })
    };
    let grant = Command::LeaseGrant(LeaseGrant { id: lease, ttl_seconds: 60 });
    for (index, command) in (1..).zip([grant, put("a"), put("b"), put("a"), put("c")]) {
        let log_id = LogId { index: Index(index), ..LogId::default() };
        let proposal = Proposal::internal(command);
        let proposal = Some(encode_proposal(&proposal));
        state.apply(&Entry { log_id, proposal, membership: None }, false).expect("applies");
    }
    state.publish();
    state
}

/// The bytes with their SHA-256.
fn hashed(mut file: Vec<u8>) -> Vec<u8> {
    let hash = digest::digest(&digest::SHA256, &file);
    file.extend_from_slice(hash.as_ref());
    file
}

/// The state as members send it to clients.
fn database() -> Vec<u8> {
    let mut plan = Plan::new(state().capture());
    while plan.step(Access::Disk).expect("reads") {}
    let mut stream = plan.finish().expect("is valid");
    let bytes = stream.next_bytes(usize::MAX, Access::Disk).expect("reads");
    hashed(bytes.expect("is not empty").to_vec())
}

/// The state in the format of earlier releases.
fn earlier_file() -> Vec<u8> {
    let mut capture = state().capture();
    let mut pieces = BytesMut::new();
    while let Some(piece) = capture.next_piece(Access::Disk).expect("reads") {
        piece.encode_to(&mut pieces);
    }
    let size = (HEAD_BYTES + pieces.len()).next_multiple_of(HEAD_BYTES);
    let head = Head { size_bytes: size as u64, revision: Revision(5), keys: 3 };
    let mut file = [&head.encode()[..], &pieces].concat();
    file.resize(size, 0);
    hashed(file)
}

fn check(file: &[u8]) -> Result<(i64, u64), FileError> {
    let checked = SnapshotFile::of(file)?.check(true)?;
    Ok((checked.revision.0, checked.keys))
}

#[test]
fn both_formats_are_read() {
    for file in [database(), earlier_file()] {
        assert_eq!(check(&file).unwrap(), (5, 3));
        let (mut pieces, mut last) = (0, None);
        let read = SnapshotFile::of(&file[..]).unwrap().pieces(|piece| {
            pieces += 1;
            last = Some(piece);
            Ok::<_, FileError>(())
        });
        read.unwrap();
        assert_eq!((pieces, last), (4, Some(Piece::End)), "a header, a lease, a block and the end");
    }
}

#[test]
fn every_truncation_is_refused() {
    for file in [database(), earlier_file()] {
        for length in 0..file.len() {
            assert!(check(&file[..length]).is_err(), "{length} of {} bytes", file.len());
        }
        assert!(check(&[&file[..], &[0]].concat()).is_err(), "a byte more");
    }
}

/// The first pages are read before the hash is checked, so there every bit counts.
#[test]
fn flipped_bits_are_refused() {
    for mut file in [database(), earlier_file()] {
        for at in (0..file.len()).step_by(settings::stride()) {
            let is_read_first = at < 2 * PAGE_BYTES && at % PAGE_BYTES < META_BYTES.max(HEAD_BYTES);
            let bits = if is_read_first { 0..8 } else { at % 8..at % 8 + 1 };
            for bit in bits {
                file[at] ^= 1 << bit;
                assert!(check(&file).is_err(), "bit {bit} of byte {at}");
                file[at] ^= 1 << bit;
            }
        }
        assert!(check(&file).is_ok());
    }
}

/// Without the hash, the checksums and digests in the file still find damage.
#[test]
fn damaged_content_is_refused_without_the_hash() {
    for file in [database(), earlier_file()] {
        let mut file = file[..file.len() - 32].to_vec();
        assert!(matches!(check(&file), Err(FileError::NoHash)));
        assert_eq!(SnapshotFile::of(&file[..]).unwrap().check(false).unwrap().keys, 3);
        let value = file.windows(5).position(|bytes| bytes == b"value").unwrap();
        file[value] ^= 1;
        let refused = SnapshotFile::of(&file[..]).unwrap().check(false);
        assert!(matches!(refused, Err(FileError::Damaged(_))), "{refused:?}");
    }
}

/// A database of etcd with one entry.
fn database_with(bucket: &str, key: &[u8], value: &[u8]) -> Vec<u8> {
    let content =
        |pass: &mut Pass<'_>| pass.bucket(bucket.as_bytes()).and_then(|()| pass.put(key, value));
    let mut file = Vec::new();
    let layout = Layout::plan(PageSize::DEFAULT, content).expect("is valid");
    layout.write(&mut file, content).expect("is as planned");
    file
}

/// etcd's tools raise a revision by any amount. The key index would lose the upper bits of a revision from 2^60 on.
#[test]
fn counters_that_could_overflow_are_refused() {
    let files = |count: u64| {
        let change =
            |main: u64| record_key(ChangeId { main: Revision(main.cast_signed()), sub: 0 });
        // The key `k` at revision 2, and then the varint of its version.
        let mut record = vec![1 << 3 | 2, 1, b'k', 3 << 3, 2, 4 << 3];
        record.extend((0..63).step_by(7).map(|shift| (count >> shift).to_le_bytes()[0] | 0x80));
        *record.last_mut().unwrap() &= 0x7f;
        [
            ("revision", database_with("key", &change(count), b"")),
            ("version", database_with("key", &change(2), &record)),
            ("index", database_with("meta", b"consistent_index", &count.to_be_bytes())),
            ("term", database_with("meta", b"term", &count.to_be_bytes())),
            ("auth revision", database_with("auth", b"authRevision", &count.to_be_bytes())),
        ]
    };
    for (what, file) in files(COUNTER_MAX) {
        SnapshotFile::of(&file[..]).unwrap().check(false).expect(what);
    }
    for (what, file) in files(1 << 60) {
        let refused = SnapshotFile::of(&file[..]).unwrap().check(false).expect_err(what);
        let cause = format!("the {what} {} is above the limit", 1_u64 << 60);
        assert!(refused.to_string().contains(&cause), "{refused}");
    }
}
