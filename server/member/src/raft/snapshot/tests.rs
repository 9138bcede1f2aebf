//! Checks that the installation of a snapshot waits for the steps before it.

use kvd_core::checkpoint::CheckpointStore;
use kvd_core::codec::Format;
use kvd_core::command::{Entry, Membership};
use kvd_core::ids::{Index, MemberId, Term};
use kvd_storage::log::{LogEntry, Step};
use kvd_storage::split_store::SplitStore;
use tokio::sync::mpsc;

use super::*;
use crate::apply::{Followers, Rhythm};
use crate::fatal::FatalSignal;
use crate::stores::Renewal;
use crate::stores::mem::MemStores;
use crate::threads::{Threads, log_lane};

fn id(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), node: MemberId(1), index: Index(index) }
}

fn open(stores: &MemStores) -> State {
    State::open(stores.live(), Options::DEFAULT).unwrap()
}

/// A leader's state at entry 100 of term 4, as it is sent.
fn sent() -> Vec<Result<Bytes, Status>> {
    let mut state = open(&MemStores::new());
    let membership = Membership {
        voters: vec![[MemberId(1)].into()],
        nodes: [(MemberId(1), vec!["http://m1".to_owned()])].into(),
    };
    let founding = Entry { log_id: id(1, 1), proposal: None, membership: Some(membership) };
    let blank = Entry { log_id: id(4, 100), proposal: None, membership: None };
    for entry in [founding, blank] {
        state.apply(&entry, false).unwrap();
    }
    state.publish();
    let mut capture = state.capture();
    std::iter::from_fn(|| next_chunk(&mut capture).unwrap()).map(Ok).collect()
}

/// Stores that block while they create a new one, until the test lets them go on.
struct Busy {
    begun: mpsc::Sender<()>,
    go_on: parking_lot::Mutex<std::sync::mpsc::Receiver<()>>,
    stores: MemStores,
}

impl Stores for Busy {
    fn create(&self) -> Result<Box<dyn NewStore>, StoreError> {
        self.begun.blocking_send(()).unwrap();
        self.go_on.lock().recv().unwrap();
        self.stores.create()
    }

    fn live(&self) -> Arc<SplitStore> {
        self.stores.live()
    }

    fn sled(&self) -> Option<Arc<kvd_storage::sled_store::MirroredStore>> {
        self.stores.sled()
    }

    fn note_running(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn allow_newest_format(&self, _is_allowed: bool) {}

    fn supersede(&self) -> Result<(), StoreError> {
        self.stores.supersede()
    }

    fn renew(&self, turn: Turn) -> Result<Box<dyn Renewal>, StoreError> {
        self.stores.renew(turn)
    }

    fn take_back(&self) -> Result<Option<State>, StoreError> {
        self.stores.take_back()
    }

    fn format(&self) -> Format {
        self.stores.format()
    }

    fn require(&self, format: Format) -> Result<(), StoreError> {
        self.stores.require(format)
    }
}

/// If the task that receives a state is cancelled, a thread may still be writing it. The next transfer must wait: it
/// would delete that store and begin in the same place.
#[tokio::test]
async fn a_turn_lasts_as_long_as_its_thread_works() {
    let (begun, mut begins) = mpsc::channel(1);
    let (go_on, told) = std::sync::mpsc::channel();
    let stores = Busy { begun, go_on: parking_lot::Mutex::new(told), stores: MemStores::new() };
    let (log, _flusher) = log_lane::open_for_tests();
    let readers = ReaderPool::new(Threads::Os);
    let installer = Installer::new(Arc::new(stores), log, readers, Options::DEFAULT);
    let turns = installer.turns();
    let receiving = tokio::spawn(async move {
        installer.receive(futures_util::stream::iter(sent()), None).await.map(drop)
    });
    begins.recv().await.unwrap();
    receiving.abort();
    assert!(receiving.await.unwrap_err().is_cancelled());
    assert!(turns.take_if_free().is_none(), "another may begin while this one writes");
    go_on.send(()).unwrap();
    drop(turns.take().await);
}

/// The leader's truncation of this member's log is still on its way to the disk. If the received state became live
/// before it, a power cut would leave a log whose end contradicts the state, and openraft would refuse it.
#[tokio::test]
async fn a_received_state_is_not_live_before_the_log_is_durable() {
    let (log, mut flusher) = log_lane::open_for_tests();
    let entries = |term, indexes: std::ops::RangeInclusive<u64>| {
        indexes.map(|index| LogEntry { log_id: id(term, index), payload: Bytes::new() }).collect()
    };
    log.append(entries(3, 1..=105), Box::new(|durable| durable.unwrap()));
    while flusher.step().unwrap() == Step::Worked {}
    log.truncate_after(Some(id(3, 90)), Box::new(|durable| durable.unwrap()));

    // On one thread, so that the installation runs as far as it can while the test yields.
    let threads = Threads::Simulated;
    let stores = MemStores::new();
    let (durable, _noted) = mpsc::channel(4);
    let room = kvd_storage::space::SpaceWatch::for_tests();
    let delay = Arc::new(Duration::default);
    let lane =
        CheckpointLane::new(threads, delay, Arc::new(|| None), room, durable, FatalSignal::new());
    lane.replace(stores.live());
    let send = Box::new(|_generation, _checkpoint| {});
    let fatal = Box::new(|reason| panic!("{reason}"));
    let followers = Followers::for_tests();
    let applier =
        Applier::start(threads, open(&stores), send, Rhythm::alone(u64::MAX), fatal, followers);
    let readers = ReaderPool::new(threads);
    let installer = Installer::new(Arc::new(stores.clone()), log, readers, Options::DEFAULT);
    let installer = installer.with_lane(lane);
    let chunks = futures_util::stream::iter(sent());
    let received = SnapshotData::Received(Box::new(installer.receive(chunks, None).await.unwrap()));
    let installing = tokio::spawn(async move {
        installer.install(&applier, &Checkpoints::new(None), received).await
    });
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
    assert!(!installing.is_finished(), "installed before the log was durable");
    assert_eq!(stores.live().meta().unwrap(), None, "live before the log was durable");
    while flusher.step().unwrap() == Step::Worked {}
    assert_eq!(installing.await.unwrap().unwrap(), id(4, 100));
    assert_eq!(stores.live().meta().unwrap().map(|meta| meta.applied), Some(id(4, 100)));
}
