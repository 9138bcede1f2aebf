//! A store with its watches, and a model of its history.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvd_core::checkpoint::CheckpointStore;
use kvd_core::checkpoint::mem::MemStore;
use kvd_core::codec::encode_proposal;
use kvd_core::command::{Command, Entry, Proposal, Put, TxnOp};
use kvd_core::ids::{Index, LeaseId, LogId, MemberId, Term};
use kvd_core::range::KeyRange;
use kvd_core::state::{Options, State};
use kvd_telemetry::metrics::Meters;

use super::super::*;
use crate::apply::{Applier, Followers, Rhythm};
use crate::threads::Threads;

/// A store with its watches.
pub(super) struct Scene {
    pub(super) applier: Applier,
    pub(super) watches: Arc<Watches>,
    pub(super) index: u64,
    pub(super) revision: i64,
    pub(super) model: Model,
}

/// The expected history, computed from the proposed commands.
#[derive(Default)]
pub(super) struct Model {
    pub(super) live: BTreeMap<Bytes, (i64, Bytes)>,
    /// Revision, key, the new value (none for a delete), and the value before.
    pub(super) events: Vec<(i64, Bytes, Option<Bytes>, Option<Bytes>)>,
    pub(super) mark: i64,
}

impl Scene {
    pub(super) async fn new() -> Self {
        let store = Arc::new(MemStore::new());
        let state = State::open(store.clone(), Options::DEFAULT).unwrap();
        let fatal = Box::new(|reason| panic!("{reason}"));
        // Only one checkpoint is under way at a time.
        let (checkpoint, mut checkpoints) = tokio::sync::mpsc::channel(1);
        let send = Box::new(move |generation, cut| drop(checkpoint.try_send((generation, cut))));
        let threads = Threads::Simulated;
        let meters = Meters::default();
        let followers = Followers::for_tests();
        let applier =
            Applier::start(threads, state, send, Rhythm::alone(u64::MAX), fatal, followers);
        // Without durable checkpoints, the applier would take no more after a few megabytes.
        let told = applier.clone();
        tokio::spawn(async move {
            while let Some((generation, cut)) = checkpoints.recv().await {
                store.commit(&cut).unwrap();
                let _applier_gone = told.durable(generation, cut.meta).await;
            }
        });
        let readers = ReaderPool::new(Threads::Simulated);
        let (feed, published) = (applier.feed().clone(), applier.published().clone());
        let watches = Arc::new(Watches::new(
            feed,
            published,
            readers,
            applier.damage().clone(),
            meters.watches,
            &Budgets::for_tests(),
            true,
        ));
        tokio::spawn(Arc::clone(&watches).follow());
        tokio::spawn(Arc::clone(&watches).catch_up());
        Self { applier, watches, index: 0, revision: 1, model: Model::default() }
    }

    pub(super) async fn apply(&mut self, commands: Vec<Command>) {
        let entries = commands.into_iter().map(|command| {
            self.index += 1;
            let log_id = LogId { term: Term(1), node: MemberId(1), index: Index(self.index) };
            self.model.apply(&mut self.revision, &command);
            let proposal = Some(encode_proposal(&Proposal::internal(command)));
            (Entry { log_id, proposal, membership: None }, None)
        });
        let entries = entries.collect();
        self.applier.apply(entries).await.unwrap();
        assert_eq!(self.applier.published().view().revision().0, self.revision);
    }
}

impl Model {
    pub(super) fn apply(&mut self, revision: &mut i64, command: &Command) {
        let before = self.events.len();
        let next = *revision + 1;
        let ops = match command {
            Command::Txn(txn) => txn.success.clone(),
            Command::Put(put) => vec![TxnOp::Put(put.clone())],
            Command::DeleteRange(delete) => vec![TxnOp::DeleteRange(delete.clone())],
            Command::SkipRevisions(count) => {
                *revision += count.cast_signed();
                self.mark = *revision;
                return;
            }
            Command::Compact(compact) => {
                if compact.revision > self.mark && compact.revision <= *revision {
                    self.mark = compact.revision;
                }
                return;
            }
            other => panic!("{other:?}"),
        };
        for op in ops {
            match op {
                TxnOp::Put(put) => {
                    let prev = self.live.insert(put.key.clone(), (next, put.value.clone()));
                    self.events.push((next, put.key, Some(put.value), prev.map(|prev| prev.1)));
                }
                TxnOp::DeleteRange(delete) => {
                    let gone: Vec<Bytes> = self
                        .live
                        .keys()
                        .filter(|key| delete.range.contains(key))
                        .cloned()
                        .collect();
                    for key in gone {
                        let prev = self.live.remove(&key).map(|prev| prev.1);
                        self.events.push((next, key, None, prev));
                    }
                }
                other => panic!("{other:?}"),
            }
        }
        *revision += i64::from(self.events.len() > before);
    }
}

pub(super) fn put(key: &Bytes, value: Bytes) -> Put {
    let (lease, prev_kv, ignore_value, ignore_lease) = (LeaseId(0), false, false, false);
    Put { key: key.clone(), value, lease, prev_kv, ignore_value, ignore_lease, compressed: None }
}

pub(super) fn interest(range: KeyRange) -> Interest {
    Interest { range, no_put: false, no_delete: false, prev_kv: true }
}

pub(super) fn create(range: KeyRange, start: Option<i64>) -> Create {
    Create {
        interest: interest(range),
        start: start.map(Revision),
        id: None,
        progress_notify: false,
        may_fragment: false,
    }
}
