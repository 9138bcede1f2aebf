//! A damaged log becomes exactly what it was, or says that its end is in doubt.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::ids::{Index, LogId, MemberId, Term};
use kvd_storage::fs::{Disk as _, SimDisk};
use kvd_storage::log::{Flusher, LogEntry, LogState, Options, RaftLog, Remains, Step, Vote};

scenes![each_flipped_bit_is_filled_or_in_doubt, an_entry_of_another_leader_fills_no_hole];

const DIR: &str = "wal";

fn open(disk: &SimDisk) -> Option<(RaftLog, Flusher)> {
    let mut nonce = 0x9e37_79b9_7f4a_7c15_u64;
    let nonce = Box::new(move || {
        nonce = nonce.wrapping_mul(0x2545_f491_4f6c_dd1d);
        nonce
    });
    let options =
        Options { segment_bytes: 3072, spares: 1, tail_bytes: 0, frame_bytes_max: 1500, nonce };
    RaftLog::open(Arc::new(disk.clone()), Path::new(DIR), options).ok()
}

fn entry(term: u64, index: u64) -> LogEntry {
    let log_id = LogId { term: Term(term), node: MemberId(1), index: Index(index) };
    LogEntry { log_id, payload: Bytes::from(format!("{term}.{index} ").repeat(120)) }
}

/// A log with a recycled segment, two votes and a truncation. Its entries from the eighth on have this term.
fn written(last_term: u64) -> (SimDisk, RaftLog) {
    let disk = SimDisk::new();
    let (log, mut flusher) = open(&disk).unwrap();
    let mut sync = || while flusher.step().unwrap() == Step::Worked {};
    let done = || Box::new(Result::unwrap);
    log.save_vote(Vote(Bytes::from_static(b"first")), done());
    for index in 1..=9 {
        log.append(vec![entry(1, index)], done());
        (index == 6).then(|| log.purge(entry(1, 4).log_id));
        sync();
    }
    log.save_vote(Vote(Bytes::from_static(b"second")), done());
    log.truncate_after(Some(entry(1, 7).log_id), done());
    for index in 8..=10 {
        log.append(vec![entry(last_term, index)], done());
        sync();
    }
    (disk, log)
}

fn content(log: &RaftLog) -> (LogState, Vec<LogEntry>) {
    (log.state(), log.read(Index(0), Index(u64::MAX), usize::MAX).unwrap())
}

/// Fills the holes from another log, as far as it has the entries.
fn filled(disk: &SimDisk, other: &RaftLog) -> Remains {
    let mut remains = Remains::read(Arc::new(disk.clone()), Path::new(DIR)).unwrap();
    while let Some(link) = remains.hole().and_then(|hole| other.link(hole).unwrap()) {
        remains.fill(link);
    }
    remains
}

fn each_flipped_bit_is_filled_or_in_doubt() {
    let (disk, log) = written(2);
    let (mut whole, mut in_doubt) = (0, 0);
    for name in disk.list(DIR.as_ref()).unwrap() {
        let path = Path::new(DIR).join(name);
        for byte in (0..disk.file_len(&path).unwrap()).filter(|at| at % 512 < 60 || at % 7 == 0) {
            let rotten = disk.crash(0);
            rotten.flip_bit(&path, 8 * byte + byte % 8).unwrap();
            if open(&rotten.crash(0)).is_some() {
                continue;
            }
            let remains = filled(&rotten, &log);
            if !remains.is_end_certain() {
                in_doubt += 1;
                continue;
            }
            remains.rewrite(&mut || byte).unwrap();
            let (again, _flusher) = open(&rotten.crash(byte)).unwrap();
            assert!(content(&again) == content(&log), "byte {byte} of {path:?} changes the log");
            whole += 1;
        }
    }
    assert!(whole > 3 * in_doubt && in_doubt > 0, "{whole} whole, {in_doubt} in doubt");
}

fn an_entry_of_another_leader_fills_no_hole() {
    let ((disk, _), (_, other)) = (written(2), written(3));
    for name in disk.list(DIR.as_ref()).unwrap() {
        let path = Path::new(DIR).join(name);
        for sector in 1..disk.file_len(&path).unwrap() / 512 {
            let rotten = disk.crash(0);
            rotten.flip_bit(&path, 8 * (512 * sector + 300)).unwrap();
            let remains = filled(&rotten, &other);
            for index in 8..=10 {
                let link = remains.link(entry(2, index).log_id).unwrap();
                assert!(
                    link.is_none_or(|it| it.entry == entry(2, index)),
                    "a wrong entry was taken"
                );
            }
        }
    }
}
