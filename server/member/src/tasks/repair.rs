//! Replaces damaged blocks while the member serves. Each record comes from the first of these that has it:
//!
//! ```text
//!   the cache, or the intact part of the block  ->  any other member  ->  this member's log  ->  an entry that declares it lost
//! ```
//!
//! ```text
//!   1 core/mvcc/history   a read fails with Damaged, notes the block, and has changed nothing; its caller waits
//!   2 core/view/damage    the key index names the block's records: key, length, and the hash if it has one
//!   3 tasks/repair        asks all members for these records, then searches its own log
//!   4 apply               replaces the block, like a merge
//!     repair/verdict      without a copy: wait; propose DeclareLost; or write SUSPECT and restart, for a whole state
//! ```
//!
//! - An entry first reads the values that it needs, so it can wait before it has changed anything. The member that
//!   proposes it has read them too, because a waiting entry also holds up `DeclareLost`.
//! - A member that waits for a state or for its log answers from the state that it has, because the others may need its
//!   copy to send one.
//! - The scrub also looks for deleted files. The log copies a segment from its open file; other parts are copied like
//!   garbage.

mod verdict;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvd_core::checkpoint::CheckpointStore as _;
use kvd_core::command::Command;
use kvd_core::ids::{ChangeId, Index, MemberId};
use kvd_core::outcome::Lost;
use kvd_core::view::{Hole, Record};
use kvd_proto::peer::{self, FetchRecordsReply, FetchRecordsRequest, record_copy};
use kvd_storage::fs::Disk;
use kvd_storage::log::{RaftLog, Remains};
use prost::Message as _;
use tokio::sync::watch;

use self::verdict::{Own, Said, Verdict, verdict};
use super::reclaim::fatal;
use crate::apply::{Applier, Repack};
use crate::error::Unavailable;
use crate::fatal::{FatalSignal, Restart};
use crate::peer::pool::{CallError, Lane, Peers};
use crate::raft::Checkpoints;
use crate::request::{ReclaimError, Writer};
use crate::stores::Stores;
use crate::threads::ReaderPool;

/// The task.
pub(crate) struct Repair {
    pub(crate) own: MemberId,
    pub(crate) applier: Applier,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) peers: Peers,
    pub(crate) log: RaftLog,
    /// The disk and the folder of the log.
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) wal: PathBuf,
    pub(crate) stores: Arc<dyn Stores>,
    /// Its own thread, so that a repair does not wait behind clients.
    pub(crate) readers: ReaderPool,
    pub(crate) fatal: FatalSignal,
    /// Tells the probes why a start waits.
    pub(crate) status: watch::Sender<String>,
    /// Set once consensus runs.
    pub(crate) declarer: Arc<OnceLock<Arc<Writer>>>,
}

/// The responses of the other members about the records of one block.
struct Heard {
    changes: Vec<ChangeId>,
    replies: Vec<Result<FetchRecordsReply, CallError>>,
}

impl Repair {
    /// Ends only if the store cannot be read.
    pub(super) async fn run(self) -> Result<(), ReclaimError> {
        let damage = self.applier.damage();
        loop {
            damage.noted().await;
            let repaired = damage.repaired();
            match damage.round(self.round()).await {
                Err(error @ ReclaimError::Fatal(_)) => {
                    // The supervisor does not run yet during the replay of the log.
                    self.fatal.raise(error.clone());
                    return Err(error);
                }
                Err(reason) => tracing::debug!(%reason, "the repair will begin again"),
                Ok(()) => {}
            }
            if self.applier.published().view().damaged_count() > 0 {
                if damage.repaired() == repaired {
                    tokio::time::sleep(self.peers.timing().election).await;
                }
                damage.note();
            }
        }
    }

    async fn round(&self) -> Result<(), ReclaimError> {
        let generation = self.checkpoints.generation();
        let (mut from, mut missing) = (ChangeId::default(), Vec::new());
        loop {
            let view = self.applier.published().view();
            let holes = self.blocking(move || view.holes(from)).await?.map_err(fatal)?;
            let Some(last) = holes.last() else { break };
            from = last.end();
            let (mut open, mut heard) = (Vec::new(), Vec::new());
            for mut hole in holes {
                let replies = self.ask(&mut hole).await;
                if !self.fill(generation, &hole).await? {
                    open.push(hole);
                    heard.push(replies);
                }
            }
            let mut lost = Vec::new();
            for (hole, heard) in self.search_log(open).await?.iter().zip(heard) {
                self.fill(generation, hole).await?;
                for stub in hole.stubs() {
                    match self.judge(stub, &heard) {
                        Verdict::Wait => missing.push(*stub.lost()),
                        Verdict::Declare => lost.push(stub.clone()),
                        Verdict::Rebuild => return self.rebuild(&stub.lost()).await,
                    }
                }
            }
            missing.extend(self.declare(lost).await);
        }
        let mut findings = self.applier.damage().findings();
        if let Some(first) = missing.first().filter(|_| findings.missing != missing) {
            tracing::error!(
                key = %first.key.escape_ascii(), revision = %first.revision, values = missing.len(),
                holds_up_entries = self.applier.damage().blocks_applying(),
                "a stored value is damaged, and no member that responds has a copy; see `kvctl endpoint damage`"
            );
        }
        if let Some(Lost { revision, .. }) = missing.first()
            && self.applier.damage().blocks_applying()
        {
            // Probes need no login, so this names no key.
            let status = format!(
                "the next log entry needs a damaged value, such as that of revision {revision}: start the other \
                 members, or stop this one and run `kvctl salvage --skip-entries`"
            );
            if self.status.send_replace(status.clone()) != status {
                tracing::error!("{status}");
            }
        }
        findings.given_up.retain(|it| missing.contains(it));
        findings.missing = missing;
        Ok(())
    }

    /// Asks all other members at once, until the hole is filled.
    async fn ask(&self, hole: &mut Hole) -> Heard {
        let changes = Vec::from_iter(hole.stubs().map(|stub| stub.change));
        let wanted = changes.iter().map(|it| peer::ChangeId { revision: it.main.0, sub: it.sub });
        let request = &FetchRecordsRequest { changes: wanted.collect() };
        let mut members = self.applier.published().view().membership().1.nodes.clone();
        members.remove(&self.own);
        let ask = |(id, urls): (MemberId, Vec<String>)| async move {
            let mut client = self.peers.client(id, &urls, Lane::Calls);
            let call = client.fetch_records(self.peers.request(id, request.clone()));
            let reply = self.peers.call(id, call).await?;
            self.peers.meters().with(id).received.inc_by(reply.encoded_len() as u64);
            Ok::<_, CallError>(reply)
        };
        let mut calls = FuturesUnordered::from_iter(members.into_iter().map(ask));
        let mut replies = Vec::new();
        while !hole.is_filled()
            && let Some(mut reply) = calls.next().await
        {
            for (change, copy) in changes.iter().zip(reply.iter_mut().flat_map(|it| &mut it.copies))
            {
                if let Some(record_copy::Copy::Whole(bytes)) = &mut copy.copy {
                    hole.offer(*change, std::mem::take(bytes));
                }
            }
            replies.push(reply);
        }
        Heard { changes, replies }
    }

    /// Replaces the block if none of its records is missing. Returns whether it did.
    async fn fill(&self, generation: u64, hole: &Hole) -> Result<bool, ReclaimError> {
        if hole.is_filled() {
            self.applier.repack(generation, Repack::Filled(Box::new(hole.clone()))).await?;
            self.applier.damage().count_repair();
            tracing::warn!(revision = %hole.first().main, "repaired a damaged block");
        }
        Ok(hole.is_filled())
    }

    /// Offers the holes all puts that are still in the log's files, purged or not, unless the last round has done so.
    async fn search_log(&self, mut holes: Vec<Hole>) -> Result<Vec<Hole>, ReclaimError> {
        let searched = self.applier.damage().findings().missing.clone();
        if holes.iter().flat_map(Hole::stubs).all(|stub| searched.contains(&stub.lost())) {
            return Ok(holes);
        }
        let (disk, wal) = (Arc::clone(&self.disk), self.wal.clone());
        let view = self.applier.published().view();
        let search =
            move || Remains::read(disk, &wal)?.offer_puts(&view, &mut holes).map(|()| holes);
        // The log may have the last copy of a value, so a failed search must not lead to a verdict.
        self.blocking(search).await?.map_err(|error| {
            tracing::warn!(%error, "the log could not be searched for damaged values");
            Unavailable::Damaged.into()
        })
    }

    fn judge(&self, stub: &Record, heard: &Heard) -> Verdict {
        let at = heard.changes.iter().position(|change| *change == stub.change);
        let purged = self.log.state().purged.unwrap_or_default().index;
        let said = |reply: &Result<FetchRecordsReply, CallError>| match reply {
            Err(_) => Said::Nothing,
            Ok(reply) => match at.and_then(|at| reply.copies.get(at)?.copy.as_ref()) {
                Some(record_copy::Copy::Whole(_) | record_copy::Copy::Damaged(_)) => Said::Lacks,
                Some(record_copy::Copy::NotYet(_)) if reply.last < purged.0 => Said::Lacks,
                Some(_) => Said::Elsewhen,
                None => Said::Nothing,
            },
        };
        let (applied, damage) = (self.applier.published().applied(), self.applier.damage());
        let own = Own {
            is_blocked: damage.blocks_applying(),
            is_behind: heard.replies.iter().flatten().any(|reply| reply.applied > applied.0),
            has_whole_log: purged == Index(0),
            is_given_up: damage.findings().given_up.contains(&stub.lost()),
        };
        verdict(own, &Vec::from_iter(heard.replies.iter().map(said)))
    }

    /// Declares records lost. Returns those for which that has failed.
    async fn declare(&self, stubs: Vec<Record>) -> Vec<Lost> {
        let named = Vec::from_iter(stubs.iter().map(|stub| *stub.lost()));
        let Some(writer) = self.declarer.get().filter(|_| !stubs.is_empty()) else { return named };
        let stubs = stubs.into_iter().map(|stub| (stub.change, stub.bytes)).collect();
        if let Err(error) = writer.write_own(Command::DeclareLost(stubs)).await {
            tracing::debug!(%error, "values were not declared lost");
            return named;
        }
        for Lost { key, revision } in named {
            let key = key.escape_ascii();
            tracing::error!(%key, %revision, "no copy of a damaged value is left, so it is lost");
        }
        Vec::new()
    }

    async fn rebuild(&self, needed: &Lost) -> Result<(), ReclaimError> {
        let stores = Arc::clone(&self.stores);
        self.blocking(move || stores.live().set_suspect(true)).await?.map_err(fatal)?;
        let revision = needed.revision;
        let reason =
            format!("the value at revision {revision} is damaged, and needs a whole state");
        self.fatal.raise(Restart(reason));
        std::future::pending().await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ReclaimError> {
        self.readers.run(work).await.ok_or(ReclaimError::Stopping)
    }
}
