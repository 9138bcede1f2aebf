//! The applier on a thread of its own, with a store in memory.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::CheckpointStore;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::encode_proposal;
use kvd_core::command::{
    Command, Compare, CompareOperator, CompareTarget, DeleteRange, Proposal, Put, RangeQuery, Txn,
    TxnOp,
};
use kvd_core::ids::{LeaseId, LogId, MemberId, Term};
use kvd_core::range::KeyRange;
use kvd_core::state::Options;

use super::*;
use crate::limits::STATE_SAMPLES_KEPT;
use crate::limits::{UNSEALED_MAX, UNSEALED_NARROW, UNSEALED_URGENT};

struct Scene {
    applier: Applier,
    store: Arc<MemStore>,
    budgets: Arc<Budgets>,
    checkpoints: std::sync::mpsc::Receiver<(u64, Checkpoint)>,
    reasons: std::sync::mpsc::Receiver<Arc<Fatal>>,
}

fn empty_state() -> State {
    let store: Arc<dyn CheckpointStore> = Arc::new(MemStore::new());
    State::open(store, Options::DEFAULT).unwrap()
}

fn scene(entries_max: u64) -> Scene {
    let (checkpoint, checkpoints) = std::sync::mpsc::channel();
    let (reason, reasons) = std::sync::mpsc::channel();
    let send = Box::new(move |generation, cut| checkpoint.send((generation, cut)).unwrap());
    let fatal = Box::new(move |error| reason.send(error).unwrap());
    let store = Arc::new(MemStore::new());
    let state = State::open(Arc::clone(&store) as _, Options::DEFAULT).unwrap();
    let followers = Followers::for_tests();
    let budgets = Arc::clone(&followers.budgets);
    let applier =
        Applier::start(Threads::Os, state, send, Rhythm::alone(entries_max), fatal, followers);
    Scene { applier, store, budgets, checkpoints, reasons }
}

fn entry(index: u64, proposal: Option<&'static [u8]>) -> (Entry, Option<Reply>) {
    let log_id = LogId { term: Term(1), node: MemberId(1), index: Index(index) };
    let proposal = proposal.map(Bytes::from_static);
    (Entry { log_id, proposal, membership: None }, None)
}

#[tokio::test]
async fn nothing_comes_of_a_state_that_failed() {
    let scene = scene(1);
    let refused = scene.applier.apply(vec![entry(1, None), entry(2, Some(&[0xff]))]).await;
    assert!(refused.is_err());
    assert!(matches!(*scene.reasons.recv().unwrap(), Fatal::Entry { .. }));
    assert!(scene.applier.checkpoint().await.is_err(), "not even when asked for");
    assert!(scene.applier.capture().await.is_err());
    assert!(scene.checkpoints.try_recv().is_err(), "and it was due");
}

#[tokio::test]
async fn whoever_waits_for_an_index_is_woken_by_it() {
    let scene = scene(u64::MAX);
    let published = scene.applier.published().clone();
    let waiting = tokio::spawn({
        let published = published.clone();
        async move { published.at_least(Index(2)).await.at().index }
    });
    scene.applier.apply(vec![entry(1, None)]).await.unwrap();
    scene.applier.apply(vec![entry(2, None), entry(3, None)]).await.unwrap();
    assert!(waiting.await.unwrap() >= Index(2));
    assert_eq!(published.at_least(Index(3)).await.at().index, Index(3));
}

/// However the entries are split into slices and batches.
#[tokio::test]
async fn a_sample_is_taken_at_every_index_that_is_due() {
    let scene = scene(u64::MAX);
    let batch = |from, to| (from..=to).map(|index| entry(index, None)).collect();
    scene.applier.apply(batch(1, 3)).await.unwrap();
    assert_eq!(scene.applier.samples().all(), []);
    let last = 4 * (STATE_SAMPLES_KEPT as u64 + 3) + 1;
    scene.applier.apply(batch(4, last)).await.unwrap();
    let indexes: Vec<u64> =
        scene.applier.samples().all().iter().map(|sample| sample.index.0).collect();
    let kept: Vec<u64> = (4..=last / 4).map(|number| 4 * number).collect();
    assert_eq!(indexes, kept, "the newest");

    let mut received = empty_state();
    received.apply(&entry(last + 1, None).0, false).unwrap();
    scene.applier.install(1, received).await.unwrap();
    assert_eq!(scene.applier.samples().all(), [], "of a state that was replaced");
}

fn put() -> Put {
    let (key, value, lease) = (Bytes::from("k"), Bytes::from("v"), LeaseId(0));
    Put {
        key,
        value,
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
        compressed: None,
    }
}

/// Kubernetes' update.
fn update(target: CompareTarget) -> Command {
    let range = KeyRange::Key(put().key);
    let failure = vec![TxnOp::Range(RangeQuery::latest(range.clone()))];
    let compares = vec![Compare { range, operator: CompareOperator::Equal, target }];
    Command::Txn(Txn { compares, success: vec![TxnOp::Put(put())], failure })
}

/// Applies commands as one batch, and returns how many of them this thread applied.
async fn applied_here(scene: &Scene, commands: &[Command]) -> usize {
    let (tell, told) = std::sync::mpsc::channel();
    let batch = (1..).zip(commands).map(|(index, command)| {
        let proposal = Some(encode_proposal(&Proposal::internal(command.clone())));
        let tell = tell.clone();
        let reply =
            Reply::Proposer(Box::new(move |_| tell.send(std::thread::current().id()).unwrap()));
        (Entry { proposal, ..entry(index, None).0 }, Some(reply))
    });
    scene.applier.apply(batch.collect()).await.unwrap();
    let threads: Vec<_> = told.try_iter().collect();
    assert_eq!(threads.len(), commands.len());
    threads.iter().filter(|id| **id == std::thread::current().id()).count()
}

/// A new scene in which this thread applied some of the commands, and their number. While the applier's thread starts, it
/// is busy for a moment and gets everything.
async fn applied_when_idle(entries_max: u64, commands: &[Command]) -> (Scene, usize) {
    for _ in 0..100 {
        let scene = scene(entries_max);
        if let here @ 1.. = applied_here(&scene, commands).await {
            return (scene, here);
        }
    }
    panic!("nothing is applied at once");
}

#[tokio::test]
async fn the_caller_applies_quick_entries_up_to_the_first_slow_one() {
    for slow in [
        Command::Put(Put { prev_kv: true, ..put() }),
        Command::Put(Put { ignore_value: true, ..put() }),
        Command::Put(Put { value: vec![0; 100_000].into(), ..put() }),
        Command::DeleteRange(DeleteRange { range: KeyRange::all(), prev_kv: false }),
        update(CompareTarget::Value(put().value)),
        // It fails after the update before it, and then reads.
        update(CompareTarget::Mod(2)),
    ] {
        let commands =
            [Command::Put(put()), update(CompareTarget::Mod(2)), slow, Command::Put(put())];
        assert_eq!(applied_when_idle(u64::MAX, &commands).await.1, 2, "{:?}", commands[2]);
    }
    assert_eq!(applied_here(&scene(u64::MAX), &vec![Command::Put(put()); 100]).await, 0);
}

#[tokio::test]
async fn quick_entries_lead_to_checkpoints_too() {
    let (scene, here) = applied_when_idle(2, &vec![Command::Put(put()); 3]).await;
    assert_eq!(here, 3);
    assert_eq!(scene.checkpoints.try_recv().unwrap().1.meta.applied.index, Index(3));
}

#[tokio::test]
async fn the_caller_applies_nothing_during_a_slow_read() {
    let (scene, commands) = (scene(u64::MAX), [Command::Put(put())]);
    assert_eq!(scene.applier.beside_slow_read(applied_here(&scene, &commands)).await, 0);
}

/// A put of one MiB.
fn large_entry(index: u64) -> (Entry, Option<Reply>) {
    let large = Command::Put(Put { value: vec![0; 1 << 20].into(), ..put() });
    let proposal = Some(encode_proposal(&Proposal::internal(large)));
    (Entry { proposal, ..entry(index, None).0 }, None)
}

#[tokio::test]
async fn a_slow_checkpoint_is_hurried_before_writes_must_wait_for_it() {
    let scene = scene(u64::MAX);
    for megabytes in 1..quarters(UNSEALED_MAX) >> 20 {
        scene.applier.apply(vec![large_entry(megabytes)]).await.unwrap();
        let is_urgent = megabytes << 20 >= quarters(UNSEALED_URGENT);
        assert_eq!(scene.store.hurried(), is_urgent.then_some(1), "{megabytes} MiB");
        let is_overdue = megabytes << 20 >= quarters(UNSEALED_NARROW);
        let large = crate::fair::Demand { flow: crate::fair::Flow::default(), cost: 1 << 20 };
        assert_eq!(scene.budgets.writes.try_enter(large).is_none(), is_overdue, "{megabytes} MiB");
    }
    assert_eq!(scene.store.hurried(), Some(1));
}

#[tokio::test]
async fn a_checkpoint_after_a_large_batch_is_hurried_from_its_start() {
    let scene = scene(u64::MAX);
    let batch = (1..=quarters(UNSEALED_URGENT) >> 20).map(large_entry);
    scene.applier.apply(batch.collect()).await.unwrap();
    assert_eq!(scene.store.hurried(), Some(1));
}

fn quarters(quarters: u64) -> u64 {
    kvd_storage::space::CHECKPOINT_BYTES_MAX / 4 * quarters
}
