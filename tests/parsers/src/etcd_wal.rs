//! etcd's write-ahead log: the records do not depend on how the bytes are split, and their requests leave a valid state
//! or are refused.

use std::iter;
use std::sync::Arc;

use kvd_core::checkpoint::mem::MemStore;
use kvd_core::command::ClusterVersion;
use kvd_core::ids::Index;
use kvd_etcd_files::wal::{Damage, Log, Record, Replay, Tail};
use prost::Message;

use crate::input::{Input, WHOLE, chunks, seed};
use crate::state;

/// Logs of real etcds with each kind of request.
const LOGS: [&[u8]; 2] = [
    include_bytes!("../../../server/etcd-files/tests/files/etcd-3.5.wal"),
    include_bytes!("../../../server/etcd-files/tests/files/etcd-3.7.wal"),
];

/// Modes: the parts are segments, or they are records with their type in the first byte.
const SEGMENTS: u8 = 0;
const RECORDS: u8 = 1;

/// etcd's types of records. With `REQUEST`, which is none of them, the part is the request of the next entry.
const REQUEST: u8 = 0;
const ENTRY: u8 = 2;
const STATE: u8 = 3;
const CHECKSUM: u8 = 4;
const SNAPSHOT: u8 = 5;

/// Zeros after the last record: etcd writes its segments in advance.
const SPACE: [u8; 600] = [0; 600];

#[derive(Message)]
struct WalRecord {
    #[prost(uint32, required, tag = 1)]
    kind: u32,
    #[prost(uint32, required, tag = 2)]
    checksum: u32,
    #[prost(bytes, tag = 3)]
    data: Vec<u8>,
}

#[derive(Message)]
struct WalEntry {
    #[prost(uint64, tag = 2)]
    term: u64,
    #[prost(uint64, tag = 3)]
    index: u64,
    #[prost(bytes, tag = 4)]
    request: Vec<u8>,
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let requests = |log| {
        let records = read(&[log], WHOLE).expect("the log is valid");
        let requests = records.into_iter().filter_map(|record| match record {
            Record::Entry(entry) => Some([&[REQUEST], &*entry.request?].concat()),
            _ => None,
        });
        seed(RECORDS, requests)
    };
    // A new leader replaces the second entry, which is then committed and in a snapshot.
    let replaced: [&[u8]; 6] = [
        &[CHECKSUM],
        &[REQUEST],
        &[REQUEST],
        &[ENTRY, 2 << 3, 2, 3 << 3, 2],
        &[STATE, 3 << 3, 2],
        &[SNAPSHOT, 1 << 3, 2],
    ];
    let mut seeds = vec![seed(RECORDS, replaced), seed(SEGMENTS, [segment(replaced)])];
    for log in LOGS {
        seeds.extend([seed(SEGMENTS, [[log, &SPACE].concat()]), requests(log)]);
    }
    seeds
}

pub(crate) fn check(input: Input<'_>) -> bool {
    let framed;
    let segments: Vec<&[u8]> = match input.mode % 2 {
        SEGMENTS => input.parts().collect(),
        _ => {
            framed = segment(input.parts());
            vec![&framed]
        }
    };
    let records = read(&segments, input.chunking);
    assert_eq!(records, read(&segments, WHOLE), "the result depends on the chunks");
    let Some(replay) = records.ok().and_then(replay) else { return false };
    state::check_transfer(replay.capture());
    true
}

fn read(segments: &[&[u8]], chunking: u8) -> Result<Vec<Record>, Damage> {
    let (mut log, mut records) = (Log::default(), Vec::new());
    for (number, segment) in iter::zip(1.., segments) {
        log.begin(segment.len() as u64, number == segments.len());
        for chunk in chunks(segment, chunking) {
            log.push(chunk);
            while let Some(record) = log.next_record()? {
                records.push(record);
            }
        }
    }
    Ok(records)
}

/// Applies the log to an empty database; `None` if it is refused.
fn replay(records: Vec<Record>) -> Option<Replay> {
    let mut tail = Tail::after(Index(0));
    records.iter().try_for_each(|record| tail.take(record)).and_then(|()| tail.check()).ok()?;
    let version = Some(ClusterVersion { major: 3, minor: 5 });
    let mut replay = Replay::new(Arc::new(MemStore::new()), version).expect("an empty store opens");
    for record in records {
        match record {
            Record::Entry(entry) if tail.has(&entry) => replay.apply(entry).ok()?,
            _ => {}
        }
    }
    Some(replay)
}

/// A segment with these records, and with the right lengths and checksums.
fn segment<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let (mut segment, mut checksum, mut index) = (Vec::new(), 0, 0);
    for (&kind, data) in parts.into_iter().filter_map(<[u8]>::split_first) {
        let (kind, data) = match kind {
            REQUEST => {
                index += 1;
                (ENTRY, WalEntry { term: 1, index, request: data.to_vec() }.encode_to_vec())
            }
            _ => (kind, data.to_vec()),
        };
        checksum = crc32c::crc32c_append(checksum, &data);
        let record = WalRecord { kind: kind.into(), checksum, data }.encode_to_vec();
        let (length, padding) = (record.len() as u64, record.len().wrapping_neg() % 8);
        let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        segment
            .extend([&(mark << 56 | length).to_le_bytes(), &*record, &SPACE[..padding]].concat());
    }
    [&*segment, &SPACE].concat()
}
