//! Reads logs that real etcds have written, whole and damaged.
//!
//! Both logs in `files` have each kind of request that etcdctl can send. Their etcds were killed after the last answer.
//!
//! To repeat a failure, use the seed that the test prints. `KVD_RUNS` sets the number of damaged logs.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::DecodeError;
use kvd_core::command::ClusterVersion;
use kvd_core::ids::{Index, Revision, Term};
use kvd_core::outcome::Fatal;
use kvd_core::snapshot::proof::Proof;
use kvd_core::view::Access;
use kvd_etcd_files::wal::{Damage, Entry, Log, Record, Replay, Tail};
use kvd_kit::settings;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestRng, TestRunner};

const LOGS: [&[u8]; 2] =
    [include_bytes!("../files/etcd-3.5.wal"), include_bytes!("../files/etcd-3.7.wal")];

/// Revision, hash and compaction mark that both etcds answered last, and the revision of their users and roles.
const ANSWERED: (Revision, u32, i64, u64) = (Revision(16), 3_857_528_031, 8, 17);

/// Zeros after the last record: etcd writes its segments in advance.
const SPACE: usize = 1 << 10;

/// Number of damaged logs in a run.
const CASES: u32 = 2_000;

/// Maximum memory that all of them may take, which are a few kilobytes each.
const MEMORY_MAX: u64 = 64 << 20;

fn with_space(log: &[u8]) -> Vec<u8> {
    [log, &[0; SPACE]].concat()
}

/// All records of these segments.
fn records(segments: &[&[u8]]) -> Result<Vec<Record>, Damage> {
    let (mut log, mut records) = (Log::default(), Vec::new());
    for (number, segment) in (1..).zip(segments) {
        log.begin(segment.len() as u64, number == segments.len());
        for part in segment.chunks(700) {
            log.push(part);
            while let Some(record) = log.next_record()? {
                records.push(record);
            }
        }
    }
    Ok(records)
}

/// The entries that an empty database lacks.
fn entries(records: &[Record]) -> Result<Vec<Record>, DecodeError> {
    let mut tail = Tail::after(Index(0));
    records.iter().try_for_each(|record| tail.take(record))?;
    tail.check()?;
    let counts = |record: &&Record| matches!(record, Record::Entry(entry) if tail.has(entry));
    Ok(records.iter().filter(counts).cloned().collect())
}

fn replay(records: &[Record]) -> Result<Replay, Fatal> {
    let version = Some(ClusterVersion { major: 3, minor: 5 });
    let mut replay = Replay::new(Arc::new(MemStore::new()), version)?;
    for record in records {
        if let Record::Entry(entry) = record {
            replay.apply(entry.clone())?;
        }
    }
    Ok(replay)
}

#[test]
fn logs_of_real_etcds_give_their_states() {
    for log in LOGS {
        let entries = entries(&records(&[&with_space(log)]).unwrap()).unwrap();
        let replay = replay(&entries).unwrap();
        let view = replay.view();
        let hash = view.hash_kv(0, Access::Disk).unwrap().unwrap();
        let compacted = view.compacted().map_or(-1, |revision| revision.0);
        let found = (view.revision(), hash.hash, compacted, view.auth().revision);
        assert_eq!(found, ANSWERED);
        let (users, roles) = (view.auth().users(), view.auth().roles());
        assert_eq!(users.chain(roles).collect::<Vec<_>>(), ["al", "cert", "root", "r"]);
        let terms = view.leases().into_iter().map(|(_, terms)| terms.ttl_seconds);
        assert_eq!(terms.collect::<Vec<_>>(), [600]);

        let mut capture = replay.capture();
        let mut proof = Proof::default();
        while let Some(piece) = capture.next_piece(Access::Disk).unwrap() {
            proof.take(&piece).unwrap();
        }
        assert_eq!(proof.proved(), Some((view.revision(), view.count())));
    }
}

/// A bit can change what a record without effect is, but never which entries there are.
#[test]
fn every_flipped_bit_is_found() {
    let mut log = with_space(LOGS[0]);
    let whole = entries(&records(&[&log]).unwrap()).unwrap();
    for at in (0..log.len()).step_by(settings::stride()) {
        for bit in 0..8 {
            log[at] ^= 1 << bit;
            let found = records(&[&log]).ok().and_then(|records| entries(&records).ok());
            assert!(found.is_none_or(|found| found == whole), "bit {bit} of byte {at}");
            log[at] ^= 1 << bit;
        }
    }
}

/// A process or the power can end during a write. The disk then has some sectors of it, or the file's beginning.
#[test]
fn a_torn_end_is_cut_off() {
    let log = with_space(LOGS[0]);
    let whole = records(&[&log]).unwrap();
    let before = |torn: &[u8]| {
        let mut found = records(&[torn]).unwrap();
        let is_told = found.pop_if(|last| *last == Record::Torn).is_some();
        assert!(found.len() < whole.len() && found == whole[..found.len()]);
        (found.len(), is_told)
    };
    for end in (512..LOGS[0].len()).step_by(512) {
        let (mut zeros, mut hole) = (log.clone(), log.clone());
        zeros[end..].fill(0);
        hole[end..end + 512].fill(0);
        let (kept, _is_told) = before(&zeros);
        assert_eq!(before(&log[..end]).0, kept, "the file ends at {end}");
        assert_eq!(before(&hole), (kept, true), "the sector at {end} is missing");
        for torn in [&zeros[..], &hole, &log[..end]] {
            assert!(records(&[torn, &log]).is_err(), "only the last segment can be torn");
        }
    }
    for end in 1..LOGS[0].len() - 8 {
        before(&log[..end]);
    }
}

#[test]
fn a_new_leader_replaces_entries() {
    let entry = |index, term| {
        Record::Entry(Entry {
            index: Index(index),
            term: Term(term),
            request: Some(Bytes::new()),
            change: None,
        })
    };
    let log = [entry(1, 1), entry(2, 1), entry(3, 1), entry(2, 2), entry(3, 2), entry(3, 2)];
    let found = entries(&log).unwrap();
    assert_eq!(found, [&log[..1], &log[3..]].concat());
    let after = |applied, log: &[Record]| {
        let mut tail = Tail::after(Index(applied));
        log.iter().try_for_each(|record| tail.take(record)).and_then(|()| tail.check())
    };
    assert!(after(3, &log).is_ok());
    assert!(after(4, &log).is_err(), "the log lacks an entry that the database has");
    assert!(after(0, &log[1..]).is_err(), "the first entry is missing");
    assert!(after(1, &[entry(2, 2), entry(3, 1)]).is_err(), "terms only grow");
    assert!(after(1, &[entry(2, 2), Record::Commit(Index(3))]).is_err(), "the end is missing");
    assert!(after(1, &[entry(2, 2), Record::Snapshot(Index(3))]).is_err(), "a snapshot is missing");
}

/// A change that damages bytes.
#[derive(Clone, Debug)]
enum Change {
    Flip(sample::Index, u8),
    Remove(sample::Index, usize),
    Repeat(sample::Index, usize),
}

impl Change {
    fn any() -> impl Strategy<Value = Self> {
        let at = any::<sample::Index>;
        prop_oneof![
            4 => (at(), 1..=u8::MAX).prop_map(|(at, bits)| Self::Flip(at, bits)),
            1 => (at(), 1..300_usize).prop_map(|(at, bytes)| Self::Remove(at, bytes)),
            1 => (at(), 1..300_usize).prop_map(|(at, bytes)| Self::Repeat(at, bytes)),
        ]
    }

    fn apply(&self, bytes: &mut Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        let part = |at: &sample::Index, length: usize| {
            let begin = at.index(bytes.len());
            begin..(begin + length).min(bytes.len())
        };
        match self {
            Self::Flip(at, bits) => {
                let at = at.index(bytes.len());
                bytes[at] ^= bits;
            }
            Self::Remove(at, length) => drop(bytes.drain(part(at, *length))),
            Self::Repeat(at, length) => {
                let part = part(at, *length);
                let copy = bytes[part.clone()].to_vec();
                bytes.splice(part.start..part.start, copy);
            }
        }
    }
}

/// Changes of the whole log, and of the request in each entry, which no checksum protects here.
#[test]
fn damage_causes_no_panic_and_takes_no_memory() {
    let measure = || {
        let cases = u32::try_from(settings::runs(CASES.into())).unwrap();
        let seed = settings::seed();
        let config = Config { cases, failure_persistence: None, ..Config::default() };
        let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
        let log = with_space(LOGS[0]);
        let whole = entries(&records(&[&log]).unwrap()).unwrap();
        let state = RefCell::new(replay(&[]).unwrap());
        let before = crate::common::resident_bytes();
        let changes = (vec(Change::any(), 1..6), any::<sample::Index>());
        let outcome = TestRunner::new_with_rng(config, rng).run(&changes, |(changes, at)| {
            let mut damaged = log.clone();
            changes.iter().for_each(|change| change.apply(&mut damaged));
            if let Ok(records) = records(&[&damaged]) {
                let _refused = entries(&records);
            }
            let Record::Entry(entry) = at.get(&whole) else { return Ok(()) };
            let mut request = entry.request.clone().unwrap_or_default().to_vec();
            changes.iter().for_each(|change| change.apply(&mut request));
            let mut state = state.borrow_mut();
            let index = Index(state.view().at().index.0 + 1);
            let entry = Entry { index, request: Some(request.into()), ..entry.clone() };
            match state.apply(entry) {
                Ok(()) | Err(Fatal::Entry { .. }) => Ok(()),
                Err(fatal) => Err(TestCaseError::fail(fatal.to_string())),
            }
        });
        if let Err(error) = outcome {
            panic!("{error}");
        }
        let grown = crate::common::resident_bytes().saturating_sub(before);
        assert!(grown < MEMORY_MAX, "{grown} bytes");
        Ok(())
    };
    kvd_kit::isolate::in_own_process(&[], measure).unwrap();
}
