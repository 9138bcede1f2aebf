//! Linearizable reads by ReadIndex: a majority confirms that the leader still leads. One round is in flight and one is
//! gathering; all waiting readers share them. No clock is trusted to tell who leads.
//!
//! A reader joins the round that has not started yet, so its index was confirmed after the read began. If a round
//! fails, it fails for all its readers. A reader that tries again joins a new round and never reuses an index, which
//! could miss writes.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kvd_core::ids::{Index, MemberId};
use kvd_core::mutants::{Mutant, active};
use kvd_proto::peer::ReadIndexRequest;
use kvd_telemetry::metrics::ReadMeters;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::error::Unavailable;
use crate::peer::link::LeaderLink;
use crate::peer::pool::Peers;
use crate::raft::Raft;

/// Readers that may wait for a round to start; more wait to be let in.
const WAITING_MAX: usize = 65_536;

/// A read that waits longer for its index counts as slow; etcd asks its leader again after that time.
const SLOW: Duration = Duration::from_millis(500);

/// Hands out read indexes; clones share the rounds.
#[derive(Clone)]
pub(crate) struct ReadRounds {
    join: mpsc::Sender<oneshot::Sender<Option<Index>>>,
    raft: Raft,
    peers: Peers,
    meters: ReadMeters,
}

impl ReadRounds {
    /// Also returns the task that runs the rounds.
    pub(crate) fn new(cluster: Cluster, meters: ReadMeters) -> (Self, BoxFuture<'static, ()>) {
        let Cluster { raft, peers, .. } = cluster;
        let (join, waiting) = mpsc::channel(WAITING_MAX);
        let driver = Driver {
            raft: raft.clone(),
            peers: peers.clone(),
            leader: LeaderLink::new(peers.clone()),
        };
        (Self { join, raft, peers, meters }, Box::pin(driver.run(waiting)))
    }

    /// An index that covers every write acknowledged before the call.
    pub(crate) async fn index(&self, deadline: Instant) -> Result<Index, Unavailable> {
        let begun = Instant::now();
        let index = self.confirmed(deadline).await;
        if index.is_err() {
            self.meters.failed.inc();
        } else if begun.elapsed() > SLOW {
            self.meters.slow.inc();
        }
        index
    }

    async fn confirmed(&self, deadline: Instant) -> Result<Index, Unavailable> {
        let mut changes = None;
        loop {
            match tokio::time::timeout_at(deadline, self.one_round()).await {
                Ok(Ok(Some(index))) => return Ok(index),
                Ok(Ok(None)) if active(Mutant::ReadIndexReused) => {
                    return Ok(self.raft.committed());
                }
                Ok(Ok(None)) if self.peers.is_removed() => return Err(Unavailable::Stopped),
                Ok(Ok(None)) => {}
                Ok(Err(stopped)) => return Err(stopped),
                Err(_elapsed) => return Err(Unavailable::Timeout),
            }
            let pause = Instant::now() + self.peers.timing().retry();
            if pause >= deadline {
                return Err(Unavailable::Timeout);
            }
            // A change of leadership ends the pause early.
            let changes = changes.get_or_insert_with(|| self.raft.leadership_changes());
            let _sooner = Box::pin(tokio::time::timeout_at(pause, changes.changed())).await;
        }
    }

    async fn one_round(&self) -> Result<Option<Index>, Unavailable> {
        let (sender, receiver) = oneshot::channel();
        self.join.send(sender).await.map_err(|_closed| Unavailable::Stopped)?;
        receiver.await.map_err(|_closed| Unavailable::Stopped)
    }
}

struct Driver {
    raft: Raft,
    peers: Peers,
    leader: LeaderLink<ReadIndexRequest>,
}

impl Driver {
    async fn run(mut self, mut waiting: mpsc::Receiver<oneshot::Sender<Option<Index>>>) {
        let mut round = Vec::new();
        while waiting.recv_many(&mut round, WAITING_MAX).await > 0 {
            let index = self.read_index().await;
            if active(Mutant::RoundJoinedLate) {
                // Long enough for writes to be acknowledged in between.
                tokio::time::sleep(self.peers.timing().retry()).await;
                round.extend(std::iter::from_fn(|| waiting.try_recv().ok()));
            }
            for reader in round.drain(..) {
                let _reader_gone = reader.send(index);
            }
        }
    }

    async fn read_index(&mut self) -> Option<Index> {
        let leadership = self.raft.leader()?;
        // A lost leader does not answer, nor does this member's own consensus while it waits for a stalled disk.
        let asked = ask(&self.raft, &mut self.leader, leadership.leader);
        tokio::select! {
            biased;
            index = self.peers.presence().timeout(self.peers.timing().confirmation(), asked) => index?,
            _ = self.raft.superseded(leadership) => None,
        }
    }
}

async fn ask(
    raft: &Raft,
    link: &mut LeaderLink<ReadIndexRequest>,
    leader: MemberId,
) -> Option<Index> {
    if leader == raft.own_id() {
        return raft.read_index().await;
    }
    let reply = link.ask(leader, ReadIndexRequest { follows: raft.followed() }).await.ok()?;
    (reply.index > 0).then_some(Index(reply.index))
}
