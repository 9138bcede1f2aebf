//! Compressed values: a state with them equals a state without, whatever happens to its blocks and dictionaries.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::checkpoint::{Checkpoint, CheckpointStore, Table};
use kvd_core::codec::{Format, encode_proposal};
use kvd_core::command::{
    Command, Compact, Compressed, DeleteRange, DictionaryChange, Proposal, Put, RangeQuery, Txn,
    TxnOp,
};
use kvd_core::compression::Compressor;
use kvd_core::ids::{ChangeId, Index, LeaseId};
use kvd_core::limits::{COMPRESSED_BYTES_MAX, DICTIONARIES_BYTES_MAX, DICTIONARY_BYTES_MAX};
use kvd_core::outcome::{Applied, Rejection};
use kvd_core::range::KeyRange;
use kvd_core::state::{CompactProgress, Options, State};
use kvd_core::view::{Access, Converted};
use kvd_kit::settings;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::common::entry;
use crate::requests::{open, sent};

const OBJECT_BYTES: usize = 7000;

/// Random letters, which zstd alone shrinks to 60 %.
fn text(seed: u64, bytes: usize) -> Vec<u8> {
    let mut rng = StdRng::seed_from_u64(seed);
    (0..bytes).map(|_| rng.random_range(b'a'..=b'z')).collect()
}

/// A value that differs from the others of its workload in 100 bytes.
fn object(workload: u64, number: u64) -> Bytes {
    let mut value = text(workload, OBJECT_BYTES);
    value[3000..3100].copy_from_slice(&text(1000 + number, 100));
    value.into()
}

fn put(key: u64, value: Bytes) -> Put {
    let (key, lease) = (format!("k{key}").into(), LeaseId(0));
    Put {
        key,
        value,
        lease,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
        compressed: None,
    }
}

/// A member without a cache, so that each read decompresses.
struct Member {
    store: Arc<MemStore>,
    state: State,
    compressor: Compressor,
}

impl Member {
    fn on(store: Arc<MemStore>) -> Self {
        let state = State::open(Arc::clone(&store) as _, Options { cache_bytes: 0 }).unwrap();
        Self { store, state, compressor: Compressor::default() }
    }

    fn new() -> Self {
        Self::on(Arc::new(MemStore::new()))
    }

    fn apply(&mut self, command: Command) -> Applied {
        let next = entry(self.state.applied().index.0 + 1, command);
        let applied = self.state.apply(&next, true).unwrap();
        self.state.publish();
        applied
    }

    fn compressed(&self, mut command: Command) -> Command {
        self.compressor.compress_puts(&mut command, self.state.view().dictionaries());
        command
    }

    /// Writes a value as a member's tasks would, and returns the bytes of its entry.
    fn write(&mut self, key: u64, value: Bytes) -> usize {
        let command = self.compressed(Command::Put(put(key, value)));
        let bytes = encode_proposal(&Proposal::internal(command.clone())).len();
        self.apply(command).outcome.unwrap();
        self.grant_wishes();
        bytes
    }

    fn grant_wishes(&mut self) {
        for wish in self.compressor.take_wishes(self.state.view().dictionaries()) {
            self.apply(Command::Dictionary(DictionaryChange::Add(wish.value)));
        }
    }

    fn dictionaries(&self) -> Vec<Index> {
        self.state.view().dictionaries().iter().map(|it| it.id()).collect()
    }

    fn remove(&mut self, ids: Vec<Index>) {
        self.apply(Command::Dictionary(DictionaryChange::Remove(ids)));
    }

    fn checkpoint(&mut self) -> Checkpoint {
        let checkpoint = self.state.checkpoint();
        self.store.commit(&checkpoint).unwrap();
        self.state.checkpointed(&checkpoint.meta);
        checkpoint
    }

    fn compact(&mut self) {
        self.apply(Command::Compact(Compact { revision: self.state.view().revision().0 }));
        while self.state.compact_step(64).unwrap() == CompactProgress::More {}
        self.state.publish();
    }

    /// The compressed copies of one pass over all blocks.
    fn scrub(&self) -> Vec<Converted> {
        let (mut next, mut all) = (Some(ChangeId::default()), Vec::new());
        while let Some(from) = next {
            let step = self.state.view().scrub(from, 3, Some(&self.compressor)).unwrap();
            all.extend(step.converted);
            next = step.next;
        }
        all
    }

    /// Everything that clients can learn about keys.
    fn content(&self) -> impl PartialEq + use<> {
        let view = self.state.view();
        let all = RangeQuery::latest(KeyRange::From(Bytes::from_static(b"k")));
        let hashes = (view.hash_kv(0, Access::Disk).unwrap(), view.state_hash().history);
        (view.range(&all, Access::Disk).unwrap(), hashes)
    }
}

#[test]
fn values_of_many_workloads_in_turn_take_the_space_of_what_is_new() {
    let mut member = Member::new();
    let entries: Vec<usize> = (0..400).map(|n| member.write(n, object(n % 40, n))).collect();
    assert_eq!(member.dictionaries().len(), 40);
    assert!(entries[..80].iter().all(|bytes| *bytes < OBJECT_BYTES * 2 / 3));
    assert!(entries[80..].iter().all(|bytes| *bytes < 200), "{entries:?}");
    let blocks = member.checkpoint().blocks;
    assert!(blocks[80..].iter().all(|(_, block)| block.encoded_len() < 220));
    let view = member.state.view();
    assert!(view.live_bytes() > 400 * OBJECT_BYTES as u64, "quotas count plain bytes");
    assert!(view.stored_bytes() < view.live_bytes() / 3);
    assert_eq!(open(&sent(&mut member.state)).view().stored_bytes(), view.stored_bytes());
}

#[test]
fn a_value_without_a_similar_one_becomes_no_dictionary_and_noise_stays_plain() {
    let mut member = Member::new();
    let mut rng = StdRng::seed_from_u64(1);
    for number in 0..50 {
        // It has a block of its own, so the scrub tries to compress it again.
        let noise: Vec<u8> = (0..OBJECT_BYTES).map(|_| rng.random()).collect();
        assert!(member.write(number, noise.into()) > OBJECT_BYTES);
        assert!(member.write(number, vec![b'x'; 2047].into()) > 2047);
    }
    member.checkpoint();
    assert!(member.scrub().is_empty());
    member.grant_wishes();
    assert_eq!(member.state.view().format(), Format::First);
    for number in 0..200 {
        member.write(number, object(number, number));
    }
    assert_eq!(member.dictionaries(), []);
    assert_eq!(member.state.view().format(), Format::Fourth);
}

#[test]
fn a_removed_dictionary_is_kept_for_as_long_as_a_value_needs_it() {
    let mut member = Member::new();
    for number in 0..3 {
        member.write(number, object(1, number));
    }
    member.remove(member.dictionaries());
    let retired = |checkpoint: Checkpoint| -> Vec<bool> {
        let rows = checkpoint.rows.into_iter().filter(|(table, ..)| *table == Table::Retired);
        rows.map(|(.., row)| row.is_some()).collect()
    };
    assert_eq!(retired(member.checkpoint()), [true]);
    let content = member.content();
    assert!(Member::on(sent(&mut member.state)).content() == content);
    let mut member = Member::on(member.store);
    assert!(member.content() == content);

    member.write(2, "small".into());
    member.compact();
    assert_eq!(retired(member.checkpoint()), [false]);
    assert_eq!(member.state.view().dictionary_bytes(), 0);
}

/// All blocks of received states have the same sequence, so their ids repeat.
#[test]
fn copies_of_the_blocks_of_another_state_are_ignored() {
    let mut sender = Member::new();
    sender.apply(Command::Put(put(1, text(1, 3000).into())));
    let copies = Member::on(sent(&mut sender.state)).scrub();
    assert_eq!(copies.len(), 1);
    sender.apply(Command::Put(put(2, "in the same block".into())));
    let mut member = Member::on(sent(&mut sender.state));
    copies.into_iter().for_each(|it| member.state.convert(it));
    assert!(member.content() == sender.content());
}

/// An error that ended the process would end all members.
#[test]
fn an_entry_that_cannot_be_decompressed_is_refused_and_changes_nothing() {
    let mut member = Member::new();
    for number in 0..2 {
        member.write(number, object(1, number));
    }
    let Command::Put(good) = member.compressed(Command::Put(put(9, object(1, 9)))) else {
        panic!()
    };
    let value = *good.compressed.clone().unwrap();
    let with =
        |value: Compressed| Command::Put(Put { compressed: Some(Box::new(value)), ..good.clone() });
    let mut bad = vec![
        with(Compressed { dictionary: Some(Index(99)), ..value.clone() }),
        with(Compressed { dictionary: None, ..value.clone() }),
        with(Compressed { length: value.length - 1, ..value.clone() }),
        with(Compressed { length: value.length + 1, ..value.clone() }),
        with(Compressed { frame: Bytes::new(), ..value.clone() }),
        with(Compressed { checksum: !value.checksum, ..value.clone() }),
    ];
    let Command::Put(zeros) =
        member.compressed(Command::Put(put(9, vec![0; COMPRESSED_BYTES_MAX].into())))
    else {
        panic!()
    };
    let success = vec![TxnOp::Put(good.clone()), TxnOp::Put(Put { key: "other".into(), ..zeros })];
    bad.push(Command::Txn(Txn { success, ..Txn::default() }));
    let before = member.state.hash();
    for command in bad {
        assert_eq!(member.apply(command).outcome, Err(Rejection::NotDecompressed));
        assert_eq!(member.state.hash(), before);
    }
    for bit in 0..8 * value.frame.len() {
        let mut frame = value.frame.to_vec();
        frame[bit / 8] ^= 1 << (bit % 8);
        let applied = member.apply(with(Compressed { frame: frame.into(), ..value.clone() }));
        assert!(applied.events.iter().all(|event| event.kv.value == good.value), "bit {bit}");
    }
}

#[test]
fn a_value_that_looks_like_a_trained_dictionary_is_an_ordinary_one() {
    let mut member = Member::new();
    let value = |number| Bytes::from([&[0x37, 0xa4, 0x30, 0xec][..], &object(1, number)].concat());
    let entries: Vec<usize> = (0..3).map(|number| member.write(number, value(number))).collect();
    assert!(entries[2] < 200, "{entries:?}");
}

#[test]
fn dictionaries_have_a_limit() {
    let mut member = Member::new();
    let add = |bytes| Command::Dictionary(DictionaryChange::Add(vec![1; bytes].into()));
    member.apply(add(DICTIONARY_BYTES_MAX + 1));
    assert_eq!(member.dictionaries(), []);
    (0..130).for_each(|_| drop(member.apply(add(DICTIONARY_BYTES_MAX))));
    assert_eq!(member.dictionaries().len(), DICTIONARIES_BYTES_MAX / DICTIONARY_BYTES_MAX - 1);
}

/// The entry and the block are written out, because another version of zstd may compress otherwise.
#[test]
fn the_format_is_locked() {
    let mut member = Member::new();
    member.apply(Command::Dictionary(DictionaryChange::Add("0123456789".into())));
    let value = Bytes::from("0123456789".repeat(300));
    let frame =
        Bytes::from_static(b"\x28\xb5\x2f\xfd\x60\xb8\x0a\x3d\x00\x00\x00\x01\x00\xb5\xab\x5f\x80");
    let compressed =
        Compressed { dictionary: Some(Index(1)), length: 3000, checksum: 0xa4f6_6859, frame };
    let compressed = Some(Box::new(compressed));
    let applied = member.apply(Command::Put(Put { compressed, ..put(1, Bytes::new()) }));
    assert_eq!(applied.events[0].kv.value, value);
    let checkpoint = member.checkpoint();
    let row = (
        Table::Dictionary,
        Bytes::from_static(b"\0\0\0\0\0\0\0\x01"),
        Some("\x010123456789".into()),
    );
    assert_eq!(checkpoint.rows, [row]);
    let block: String =
        checkpoint.blocks[0].1.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        block,
        "020200126c7f9b9e3f591c0a0a026b3110021802200101b817a4f668591128b52ffd60b80a3d0000000100b5ab5f80c807b1cd"
    );
}

#[derive(Clone, Debug)]
enum Step {
    /// A key, a workload or a small value, and whether the proposer compresses.
    Put(u64, Option<u64>, bool),
    Delete(u64),
    /// Compresses a put now, to be applied by the next [`Step::Arrive`].
    Prepare(u64, u64),
    Arrive,
    RemoveDictionary(usize),
    Compact,
    Sweep,
    Merge,
    /// Makes compressed copies, which the next [`Step::Convert`] installs.
    Scrub,
    Convert,
    /// Cuts a checkpoint, or makes the one in flight durable.
    Checkpoint,
    Restart,
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let workload = proptest::option::weighted(0.8, 0_u64..2);
    prop_oneof![
        12 => (0_u64..5, workload, any::<bool>()).prop_map(|(key, value, on)| Step::Put(key, value, on)),
        2 => (0_u64..5).prop_map(Step::Delete),
        2 => (0_u64..5, 0_u64..2).prop_map(|(key, workload)| Step::Prepare(key, workload)),
        2 => (0_usize..2).prop_map(Step::RemoveDictionary),
        6 => Just(Step::Checkpoint),
        12 => proptest::sample::select(vec![
            Step::Arrive, Step::Compact, Step::Sweep, Step::Merge, Step::Scrub, Step::Convert,
        ]),
        2 => proptest::sample::select(vec![Step::Restart, Step::Snapshot]),
    ]
}

/// A member that compresses, one that does not, and the first one's work in progress.
struct Pair {
    member: Member,
    plain: Member,
    prepared: Option<(Command, Command)>,
    converted: Vec<Converted>,
    in_flight: Option<Checkpoint>,
}

impl Pair {
    fn both(&mut self, own: Command, plain: Command) {
        let mut applied = self.member.apply(own);
        if applied.outcome == Err(Rejection::NotDecompressed) {
            applied = self.member.apply(plain.clone());
        }
        let expected = self.plain.apply(plain);
        assert!((applied.outcome, applied.events) == (expected.outcome, expected.events));
    }

    fn land(&mut self) -> bool {
        let Some(checkpoint) = self.in_flight.take() else { return false };
        self.member.store.commit(&checkpoint).unwrap();
        self.member.state.checkpointed(&checkpoint.meta);
        true
    }

    fn take(&mut self, number: u64, step: &Step) {
        let member = &mut self.member;
        match *step {
            Step::Put(key, workload, compresses) => {
                let plain =
                    Command::Put(put(key, workload.map_or("v".into(), |it| object(it, number))));
                let own = if compresses { member.compressed(plain.clone()) } else { plain.clone() };
                self.both(own, plain);
            }
            Step::Delete(key) => {
                let range = KeyRange::Key(format!("k{key}").into());
                let delete = Command::DeleteRange(DeleteRange { range, prev_kv: true });
                self.both(delete.clone(), delete);
            }
            Step::Prepare(key, workload) => {
                let success = vec![
                    TxnOp::Put(put(key, object(workload, number))),
                    TxnOp::Put(put(9, "v".into())),
                ];
                let plain = Command::Txn(Txn { success, ..Txn::default() });
                self.prepared = Some((member.compressed(plain.clone()), plain));
            }
            Step::Arrive => {
                self.prepared.take().into_iter().for_each(|(own, plain)| self.both(own, plain))
            }
            Step::RemoveDictionary(at) => {
                member.remove(member.dictionaries().into_iter().skip(at).take(1).collect())
            }
            Step::Compact => {
                let compact =
                    Command::Compact(Compact { revision: member.state.view().revision().0 });
                self.both(compact.clone(), compact);
            }
            Step::Sweep => drop(member.state.compact_step(3).unwrap()),
            Step::Merge => {
                let sparse = member.state.view().sparse_after(None, &|it| it.is_sparse()).unwrap();
                sparse.into_iter().for_each(|it| member.state.merge(it).unwrap());
            }
            Step::Scrub => self.converted = member.scrub(),
            Step::Convert => self.converted.drain(..).for_each(|it| member.state.convert(it)),
            Step::Checkpoint => {
                if !self.land() {
                    self.in_flight = Some(self.member.state.checkpoint());
                }
            }
            Step::Restart | Step::Snapshot => {
                self.land();
                self.member.checkpoint();
                self.converted.clear();
                self.member = Member::on(match step {
                    Step::Restart => Arc::clone(&self.member.store),
                    _ => sent(&mut self.member.state),
                });
            }
        }
        self.member.grant_wishes();
    }
}

fn take_all(steps: &[Step]) {
    let (member, plain) = (Member::new(), Member::new());
    let mut pair = Pair { member, plain, prepared: None, converted: Vec::new(), in_flight: None };
    for (number, step) in (0..).zip(steps) {
        pair.take(number, step);
        pair.member.state.check().unwrap();
        assert!(pair.member.content() == pair.plain.content(), "after step {number}");
        if matches!(step, Step::Checkpoint) {
            // A crash at this moment.
            open(&pair.member.store).check().unwrap();
        }
    }
}

#[test]
fn a_merge_frees_no_block_that_died_before_its_checkpoint() {
    use Step::{Checkpoint, Compact, Merge, Put, Sweep};
    let stored = [Put(0, None, false), Put(1, None, false), Checkpoint, Checkpoint];
    let unwritten = [Put(0, Some(0), false), Put(0, None, false)];
    take_all(&[&stored[..], &unwritten, &[Compact, Sweep, Merge, Checkpoint, Checkpoint]].concat());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(settings::sample(256)))]

    #[test]
    fn compression_changes_nothing_that_clients_see(steps in proptest::collection::vec(step(), 1..80)) {
        take_all(&steps);
    }
}
