//! Runs openraft's own test suite over kvd's log and state machine: real formats, a simulated disk, stores in memory.

use std::sync::Arc;

use kvd_core::ids::{Index, LogId, Term};
use kvd_core::state::{Options as StateOptions, State};
use kvd_storage::log;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tokio::sync::mpsc;

use super::checkpoints::Checkpoints;
use super::log_store::LogStore;
use super::snapshot::Installer;
use super::state_machine::StateMachine;
use super::types::TypeConfig;
use crate::apply::{Applier, Followers, Rhythm};
use crate::fatal::FatalSignal;
use crate::stores::Stores;
use crate::stores::mem::MemStores;
use crate::threads::checkpoint_lane::CheckpointLane;
use crate::threads::{ReaderPool, Threads, log_lane};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for Builder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let (log, flusher) = log_lane::open_for_tests();
        log::spawn(flusher, |error| panic!("{error}")).unwrap();
        let stores: Arc<dyn Stores> = Arc::new(MemStores::new());
        let readers = ReaderPool::new(Threads::Os);
        let state = State::open(stores.live(), StateOptions::DEFAULT).unwrap();

        let (durable, mut became_durable) = mpsc::channel(4);
        let fatal = FatalSignal::new();
        let room = kvd_storage::space::SpaceWatch::for_tests();
        // The suite applies entries that it never appended.
        let everything = LogId { term: Term(u64::MAX), index: Index(u64::MAX), ..LogId::default() };
        let durable_log = Arc::new(move || Some(everything));
        let delay = Arc::new(std::time::Duration::default);
        let lane = CheckpointLane::new(Threads::Os, delay, durable_log, room, durable, fatal);
        lane.replace(stores.live());
        let send = lane.clone();
        let send = Box::new(move |generation, checkpoint| send.send(generation, checkpoint));
        let fatal = Box::new(|reason| panic!("{reason}"));
        let followers = Followers::for_tests();
        let applier =
            Applier::start(Threads::Os, state, send, Rhythm::alone(u64::MAX), fatal, followers);
        let checkpoints = Checkpoints::new(None);
        let (follow, told) = (checkpoints.clone(), applier.clone());
        tokio::spawn(async move {
            while let Some((generation, meta)) = became_durable.recv().await {
                let _stopping = told.durable(generation, meta.clone()).await;
                follow.became_durable(generation, &meta);
            }
        });

        let installer = Installer::new(stores, log.clone(), readers.clone(), StateOptions::DEFAULT)
            .with_lane(lane);
        let state_machine = StateMachine::without_order(applier, checkpoints, installer);
        Ok(((), LogStore::new(log, readers, Default::default()), state_machine))
    }
}

#[tokio::test]
async fn openraft_agrees_with_our_storage() {
    Suite::test_all(Builder).await.unwrap();
}
