//! kvd's write-ahead log. The first part is a list of operations that write a log; the other parts damage its files.
//!
//! - A damaged log is refused, or it has a content that the intact log once had.
//! - If the checksums are repaired, a log that opens has no gap, and it never loses a new entry silently.

mod checksums;

use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd_core::ids::{Index, LogId, MemberId, Term};
use kvd_storage::fs::{Disk as _, OpenMode, SimDisk};
use kvd_storage::log::{
    Flusher, LogEntry, LogError, LogState, OnDurable, Options, RaftLog, Step, StoredVote,
};

use crate::input::{Input, overwrite, seed, unchanged};

const FOLDER: &str = "wal";
const SECTOR_BYTES: usize = 512;

/// Modes: each part changes one byte, which cannot forge a checksum; or it changes any, and the checksums are repaired.
const DAMAGED: u8 = 0;
const REPAIRED: u8 = 1;

/// The upper three bits of an operation; the others are its size. All other values append an entry.
const VOTE: u8 = 3 << 5;
const COMMIT: u8 = 4 << 5;
const TRUNCATE: u8 = 5 << 5;
const PURGE: u8 = 6 << 5;
const FLUSH: u8 = 7 << 5;

/// More operations would only take longer.
const OPERATIONS_MAX: usize = 32;

/// The positions without the committed one, which may lag, and the entries.
type Content = (LogState, Vec<LogEntry>);

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let short = [VOTE, 1, 2, FLUSH, COMMIT, TRUNCATE | 1, FLUSH, PURGE, FLUSH];
    let recycled = [30, FLUSH, 30, FLUSH, 30, FLUSH, VOTE, PURGE | 1, FLUSH, 30, FLUSH, 30, 1];
    let mut seeds = Vec::new();
    for operations in [&short[..], &recycled] {
        let (_names, bytes) = read_files(&write(operations).0);
        for sector in 0..6 {
            // The length and the number of a frame, and the first fields of its first record.
            let fields =
                [6, 18, 34, 42, 50, 58, 74].map(|at| unchanged(&bytes, SECTOR_BYTES, sector, at));
            let parts = || iter::once(operations).chain(fields.iter().map(Vec::as_slice));
            seeds.extend([seed(DAMAGED, parts().take(2)), seed(REPAIRED, parts())]);
        }
    }
    seeds
}

pub(crate) fn check(input: Input<'_>) -> bool {
    let mut parts = input.parts();
    let (disk, history) = write(parts.next().unwrap_or_default());
    let (files, intact) = read_files(&disk);
    let mut bytes = intact.clone();
    if input.mode % 2 == DAMAGED {
        parts.for_each(|part| overwrite(&mut bytes, SECTOR_BYTES, &part[..part.len().min(4)]));
    } else {
        parts.for_each(|part| overwrite(&mut bytes, SECTOR_BYTES, part));
        checksums::repair(&mut bytes, files.iter().map(|(_, length)| *length));
    }
    write_files(&disk, &files, &bytes);
    let opened = open(&disk, 1 << 20).and_then(|(log, flusher)| Ok((content(&log)?, log, flusher)));
    if bytes == intact {
        assert_eq!(opened.as_ref().ok().map(|(found, ..)| found), history.last());
    }
    let Ok((found, log, flusher)) = opened else { return false };
    assert!(input.mode % 2 == REPAIRED || history.contains(&found), "never was so: {found:?}");
    check_use(&disk, &log, flusher, found);
    true
}

/// Checks that an open log has no gap, and that it does not open again without a new entry.
fn check_use(disk: &SimDisk, log: &RaftLog, mut flusher: Flusher, (state, entries): Content) {
    assert!(entries.is_sorted_by(|one, next| one.log_id.index.next() == next.log_id.index));
    let last = entries.last().map(|entry| entry.log_id).or(state.purged).unwrap_or_default().index;
    assert_eq!(state.last.unwrap_or_default().index, last);
    if let Some(vote) = &state.vote {
        let _refused = StoredVote::decode(vote);
    }
    log.append(vec![entry(last.next().0, 600)], succeeds());
    flush(&mut flusher);
    // Damage in unused space is refused as soon as it follows the last frame.
    let Ok((again, _flusher)) = open(&disk.kill(), 2 << 20) else { return };
    let kept = content(&again).expect("the log is readable").1;
    assert_eq!((&kept[..entries.len()], kept.len()), (&entries[..], entries.len() + 1));
}

/// Writes a log. Returns its disk, and its content before the first operation and after each one.
fn write(operations: &[u8]) -> (SimDisk, Vec<Content>) {
    let disk = SimDisk::new();
    let (log, mut flusher) = open(&disk, 0).expect("an empty folder opens");
    let mut history = vec![Content::default()];
    for operation in operations.iter().take(OPERATIONS_MAX) {
        let (kind, size) = (operation & FLUSH, operation & !FLUSH);
        let mut entries = history.last().map(|(_, entries)| entries.clone()).unwrap_or_default();
        let last = log.state().last.unwrap_or_default();
        let earlier = entry(last.index.0.saturating_sub(size.into()).max(1), 0).log_id;
        match kind {
            VOTE => log.save_vote(StoredVote::of_nobody(earlier).encode(), succeeds()),
            COMMIT => log.save_committed(Some(earlier)),
            TRUNCATE => log.truncate_after(Some(earlier), succeeds()),
            PURGE => log.purge(earlier),
            FLUSH => flush(&mut flusher),
            _ => {
                let new = entry(last.index.next().0, usize::from(*operation) * 20);
                entries.push(new.clone());
                log.append(vec![new], succeeds());
            }
        }
        let state = LogState { committed: None, ..log.state() };
        entries
            .retain(|entry| state.purged < Some(entry.log_id) && Some(entry.log_id) <= state.last);
        history.push((state, entries));
    }
    flush(&mut flusher);
    (disk.kill(), history)
}

/// Opens the log with segments of a few sectors. Its nonces follow from `count`.
fn open(disk: &SimDisk, mut count: u64) -> Result<(RaftLog, Flusher), LogError> {
    let nonce = Box::new(move || {
        count += 1;
        count.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    });
    let options =
        Options { segment_bytes: 2560, spares: 1, tail_bytes: 300, frame_bytes_max: 1500, nonce };
    RaftLog::open(Arc::new(disk.clone()), Path::new(FOLDER), options)
}

fn content(log: &RaftLog) -> Result<Content, LogError> {
    let entries = log.read(Index(0), Index(u64::MAX), usize::MAX)?;
    Ok((LogState { committed: None, ..log.state() }, entries))
}

fn entry(index: u64, bytes: usize) -> LogEntry {
    let log_id = LogId { term: Term(1), node: MemberId(1), index: Index(index) };
    LogEntry { log_id, payload: vec![index.to_le_bytes()[0]; bytes].into() }
}

fn succeeds() -> OnDurable {
    Box::new(|result| result.expect("the log takes the operation"))
}

fn flush(flusher: &mut Flusher) {
    while flusher.step().expect("the disk works") == Step::Worked {}
}

/// The path and the length of each file, and the bytes of all of them.
fn read_files(disk: &SimDisk) -> (Vec<(PathBuf, usize)>, Vec<u8>) {
    let (mut files, mut bytes) = (Vec::new(), Vec::new());
    for name in disk.list(Path::new(FOLDER)).expect("the folder exists") {
        let (path, mut buffer) = (Path::new(FOLDER).join(name), [0; 8 * SECTOR_BYTES]);
        let read = disk.open(&path, OpenMode::Read).and_then(|file| file.read_at(&mut buffer, 0));
        let length = read.expect("the disk works");
        bytes.extend(&buffer[..length]);
        files.push((path, length));
    }
    (files, bytes)
}

fn write_files(disk: &SimDisk, files: &[(PathBuf, usize)], mut bytes: &[u8]) {
    for (path, length) in files {
        let bytes = bytes.split_off(..*length).expect("damage keeps the lengths");
        let written = disk.open(path, OpenMode::Write).and_then(|file| file.write_all_at(bytes, 0));
        written.expect("the disk works");
    }
}
