//! A starting member asks its peers for two things: whether its id is in use, and a state if its own cannot be used.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvd_core::checkpoint::StoreError;
use kvd_core::ids::{Index, LogId, MemberId};
use kvd_core::state::State;
use kvd_proto::peer::{FetchStateRequest, HelloReply};
use kvd_storage::datadir::Divergence;
use kvd_storage::log::RaftLog;
use tokio::sync::oneshot;

use super::{StartError, Starting, members_now};
use crate::agreement;
use crate::agreement::verdict::contradicted;
use crate::limits::GREETING;
use crate::peer::identity::PROTOCOL;
use crate::peer::pool::Lane;
use crate::raft::Installer;
use crate::stores::Stores;
use crate::threads::ReaderPool;

/// After so many rounds in which no member had a state, the state is tried that is here but could not be opened.
const ROUNDS_PATIENT: u32 = 3;

/// After so many rounds in which no member had a state, the log says what would help.
const ROUNDS_TOLD: u32 = 20;

/// Members with their peer URLs.
type Nodes = BTreeMap<MemberId, Vec<String>>;

impl Starting {
    /// Before an empty member founds anything, it asks whether its id is in use: a member that lost its disk would
    /// otherwise vote as if it had never acknowledged anything.
    pub(super) async fn greet_peers(&self) -> Result<(), StartError> {
        let others = self.config.founders.iter().filter(|(id, _)| **id != self.own.member_id);
        let greetings = others.map(|(id, urls)| self.greet(*id, urls));
        for reply in futures_util::future::join_all(greetings).await.into_iter().flatten() {
            if reply.protocol_major != PROTOCOL.0 {
                return Err(StartError::Cluster(format!(
                    "member {:x} speaks version {} of the peer protocol, this one {}: \
                     run releases that are closer to each other",
                    reply.member_id, reply.protocol_major, PROTOCOL.0
                )));
            }
            if reply.removed {
                return Err(self.was_removed());
            }
            // If peers know this member's own incarnation, it took part before. Then its log is lost, unless it still
            // holds a vote: entries may have been applied, and lost before they were durable.
            let took_part = reply.known_incarnation != self.own.incarnation.0
                || self.log.state().vote.is_none();
            if reply.known_incarnation != 0 && took_part {
                return Err(StartError::Cluster(format!(
                    "member {} has already been bootstrapped, but its log is empty: restore the \
                     data directory, or remove the member from the cluster and add it anew",
                    self.own.member_id
                )));
            }
        }
        Ok(())
    }

    pub(super) fn was_removed(&self) -> StartError {
        StartError::Cluster(format!(
            "member {} was removed from the cluster for good: to take part again it needs an empty \
             data directory and a new id from `member add`",
            self.own.member_id
        ))
    }

    pub(super) async fn greet(&self, id: MemberId, urls: &[String]) -> Option<HelloReply> {
        // A peer that does not answer now but knew another member under this id refuses this one later, and is refused
        // by it.
        self.peers.greet(id, urls, GREETING).await.ok()
    }

    /// The state of the live store, or a peer's state if that cannot be used.
    pub(super) async fn recover(
        &self,
        state: State,
        installer: &Installer,
    ) -> Result<State, StartError> {
        let log = self.log.state();
        let purged = log.purged.map_or(Index(0), |purged| purged.index);
        let noted = self.divergence().await?;
        if noted.is_diverged() {
            return self.rebuild(installer, purged, noted).await;
        }
        let unusable = match &self.world.broken {
            // A log that was never purged can rebuild the state; an empty one does not tell what was lost.
            Some(reason) if log.last.is_none() => reason.clone(),
            _ if state.applied().index >= purged => return Ok(state),
            Some(reason) => reason.clone(),
            None => format!(
                "the checkpoint is at {}, but the log begins after {purged}",
                state.applied().index
            ),
        };
        tracing::warn!(reason = %unusable, "no usable checkpoint; fetching the state from a peer");
        self.fetch(installer, None, purged, &unusable).await
    }

    async fn divergence(&self) -> Result<Divergence, StartError> {
        self.with_stores(|stores| stores.divergence()).await
    }

    /// Asks the stores, on a reader thread because that takes time.
    async fn with_stores<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&dyn Stores) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StartError> {
        let stores = Arc::clone(&self.world.stores);
        let answer = self.readers.run(move || ask(&*stores)).await;
        let answer =
            answer.ok_or_else(|| StartError::Storage("the readers have stopped".into()))?;
        answer.map_err(|error| StartError::Storage(error.to_string()))
    }

    /// Fetches a whole state from a member of the majority, because this member's own state was found to differ. Log
    /// and vote stay.
    async fn rebuild(
        &self,
        installer: &Installer,
        purged: Index,
        noted: Divergence,
    ) -> Result<State, StartError> {
        let reason = "it differed from the majority's";
        tracing::warn!(rebuilds = noted.rebuilds, "the state {reason}; fetching a peer's");
        let state = self.fetch(installer, Some(&noted.fetch_from), purged, reason).await?;
        // Noted only now: until the new state is live, no start may use the old one.
        let good = Divergence { fetch_from: Vec::new(), rebuilds: noted.rebuilds };
        self.with_stores(move |stores| stores.note_divergence(&good)).await?;
        tracing::info!(applied = %state.applied(), "the state is the majority's");
        Ok(state)
    }

    /// The members of the cluster, as far as this member's own disk tells: from the log if it has a membership, else
    /// from the last checkpoint.
    async fn remembered(&self) -> Result<Option<Nodes>, StartError> {
        let in_log = self.newest_membership(Index(0)).await?;
        let checkpoint = || self.last_checkpoint().ok().flatten().map(|meta| meta.membership.1);
        Ok(in_log
            .map(|(_since, known)| known)
            .or_else(checkpoint)
            .map(|known| known.nodes)
            .filter(|nodes| !nodes.is_empty()))
    }

    /// The other members, with their peer URLs. If the disk tells nothing, the members in the flags are asked, because
    /// the ids of members that were added later do not follow from the flags. The flags themselves are used only while
    /// none of them answers.
    async fn others(&self, remembered: Option<&Nodes>) -> Nodes {
        let mut nodes = match remembered {
            Some(nodes) => nodes.clone(),
            None => {
                let named =
                    self.config.founders.iter().map(|(id, urls)| (id.to_string(), urls.clone()));
                let told =
                    members_now(&self.world.dialer, &named.collect(), self.own.cluster_id).await;
                told.unwrap_or_else(|| self.config.founders.clone())
            }
        };
        nodes.remove(&self.own.member_id);
        nodes
    }

    /// Fetches a state at or after an index from another member, or only from those in `only`. The source need not
    /// lead: after a power cut, a majority without a state could otherwise wait for a leader for ever. If no member has
    /// a state, this member's own may be used after all, unless it is known to be wrong.
    async fn fetch(
        &self,
        installer: &Installer,
        only: Option<&[MemberId]>,
        index_min: Index,
        reason: &str,
    ) -> Result<State, StartError> {
        let remembered = self.remembered().await?;
        let known = remembered.as_ref().unwrap_or(&self.config.founders);
        let is_alone =
            self.config.force_new_cluster || known.keys().all(|id| *id == self.own.member_id);
        let fetched = async {
            let mut rounds = 0_u32;
            loop {
                if only.is_none()
                    && (is_alone || rounds == ROUNDS_PATIENT)
                    && let Some(own) = self.with_stores(|stores| stores.take_back()).await?
                    && own.applied().index >= index_min
                {
                    return Ok(own);
                }
                if is_alone {
                    return Err(StartError::Storage(format!(
                        "the checkpoint cannot be used ({reason}) and there is no peer to fetch it from: move \
                         the data directory away and restore a backup, with `kvctl snapshot restore`"
                    )));
                }
                if rounds == ROUNDS_TOLD {
                    tracing::error!(
                        "no member has a state to give: if all have lost theirs, move the data directories \
                         away and restore a backup, with `kvctl snapshot restore`"
                    );
                }
                let others = self.others(remembered.as_ref()).await;
                if let Some(state) = self.ask_all(installer, &others, only, index_min).await? {
                    return Ok(state);
                }
                rounds = rounds.saturating_add(1);
                tokio::time::sleep(GREETING).await;
            }
        };
        tokio::select! {
            state = fetched => state,
            () = self.world.shutdown.begun() => {
                Err(StartError::Storage("stopped before a state was found".to_owned()))
            }
        }
    }

    /// Asks the others for a state, one after another. A member whose state contradicts another's is left out, because
    /// a wrong state must not spread.
    async fn ask_all(
        &self,
        installer: &Installer,
        others: &Nodes,
        only: Option<&[MemberId]>,
        index_min: Index,
    ) -> Result<Option<State>, StartError> {
        let told =
            agreement::ask(&self.peers, others.clone().into_iter().collect(), GREETING).await;
        for (id, urls) in others {
            if only.is_some_and(|only| !only.contains(id)) {
                continue;
            }
            if let Some((index, by)) = contradicted(*id, &told) {
                tracing::error!(
                    member = %id, %index, %by,
                    "this peer's state differs from another's and is not taken"
                );
                continue;
            }
            let error = match self.fetch_from(installer, *id, urls, index_min).await {
                Ok(state) => return Ok(Some(state)),
                Err(error) => error,
            };
            // Every peer says so from now on, so asking the others is of no use.
            if self.greet(*id, urls).await.is_some_and(|reply| reply.removed) {
                return Err(self.was_removed());
            }
            tracing::warn!(member = %id, %error, "no state from this peer");
        }
        Ok(None)
    }

    async fn fetch_from(
        &self,
        installer: &Installer,
        id: MemberId,
        urls: &[String],
        index_min: Index,
    ) -> Result<State, String> {
        let mut client = self.peers.client(id, urls, Lane::Snapshots);
        let request = self.peers.request(id, FetchStateRequest { index_min: index_min.0 });
        let stream = client.fetch_state(request).await.map_err(|status| status.to_string())?;
        let chunks = futures_util::StreamExt::map(stream.into_inner(), |chunk| {
            chunk.map(|chunk| chunk.data)
        });
        let received =
            installer.receive(Box::pin(chunks), None).await.map_err(|error| error.to_string())?;
        let switched = self.readers.run(move || received.into_live_state()).await;
        switched.ok_or("the readers have stopped")?.map_err(|error| error.to_string())
    }
}

/// Drops log entries that the state does not need and that contradict it.
///
/// A state that was fetched, or installed just before a crash, may be ahead of this member's own log, whose end may
/// hold entries that were never committed: openraft would take the pair for corrupted, or go on with a gap. Everything
/// in the state is committed. So if the log lacks the entry that the state ends with, no entry of the log is needed:
/// earlier ones are part of the state, later ones follow another entry.
///
/// If the state is this member's own (`own`), this is an error: its checkpoint waited until the log had that entry,
/// durably. A log without it has lost its end, and with it entries that were acknowledged since, and perhaps a vote.
pub(super) async fn fit_log(
    log: &RaftLog,
    readers: &ReaderPool,
    applied: LogId,
    own: bool,
) -> Result<(), String> {
    let state = log.state();
    if applied.index <= state.purged.map_or(Index(0), |purged| purged.index) {
        return Ok(());
    }
    let reader = log.clone();
    let read = move || reader.read(applied.index, applied.index.next(), 1);
    let entries = readers.run(read).await.ok_or("the readers have stopped")?;
    let entries = entries.map_err(|error| error.to_string())?;
    if entries.first().is_some_and(|entry| entry.log_id == applied) {
        return Ok(());
    }
    if own {
        let last = state.last.unwrap_or_default();
        return Err(format!(
            "the log has lost its end: it ends with entry {last}, but had entry {applied} when the last checkpoint \
             was written; what this member acknowledged may be gone, so it may not take part again: replace it, with \
             `kvctl member replace`, or remove it from the cluster and add it anew; if no other member has its data, \
             start it once with --force-new-cluster"
        ));
    }
    tracing::warn!(%applied, last = ?state.last, "dropping the log: the state is ahead of it or contradicts it");
    let (done, durable) = oneshot::channel();
    log.truncate_after(state.purged, Box::new(move |result| drop(done.send(result))));
    log.purge(applied);
    let truncated = durable.await.map_err(|_closed| "the log has stopped".to_owned())?;
    truncated.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bytes::Bytes;
    use kvd_core::ids::Term;
    use kvd_storage::fs::SimDisk;
    use kvd_storage::log::{self, LogEntry};

    use super::*;
    use crate::threads::Threads;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), node: MemberId(1), index: Index(index) }
    }

    /// A log of entries 1 to 3 of term 5, fitted to a state that is this member's own or not.
    async fn fitted(applied: LogId, own: bool) -> Result<log::LogState, String> {
        let options = log::Options {
            segment_bytes: 64 << 10,
            spares: 1,
            tail_bytes: 1 << 20,
            frame_bytes_max: 32 << 10,
            nonce: Box::new(|| 7),
        };
        let disk = Arc::new(SimDisk::new());
        let (log, flusher) = RaftLog::open(disk, Path::new("wal"), options).unwrap();
        log::spawn(flusher, |error| panic!("{error}")).unwrap();
        let entries =
            (1..=3).map(|index| LogEntry { log_id: id(5, index), payload: Bytes::new() }).collect();
        log.append(entries, Box::new(|result| result.unwrap()));
        let readers = ReaderPool::start(Threads::Os).unwrap();
        fit_log(&log, &readers, applied, own).await?;
        Ok(log.state())
    }

    #[tokio::test]
    async fn a_log_keeps_what_follows_its_state() {
        for (applied, own) in [(LogId::default(), false), (id(5, 1), true), (id(5, 3), true)] {
            let log = fitted(applied, own).await.unwrap();
            assert_eq!((log.purged, log.last), (None, Some(id(5, 3))), "state at {applied}");
        }
    }

    #[tokio::test]
    async fn a_log_that_contradicts_the_state_is_let_go() {
        for applied in [id(6, 2), id(6, 3), id(4, 9), id(6, 9)] {
            let log = fitted(applied, false).await.unwrap();
            assert_eq!((log.purged, log.last), (Some(applied), Some(applied)), "at {applied}");
        }
    }

    #[tokio::test]
    async fn a_log_that_lost_its_end_is_refused() {
        for applied in [id(5, 4), id(6, 3), id(6, 9)] {
            let refused = fitted(applied, true).await.unwrap_err();
            assert!(refused.contains("lost its end"), "{refused}");
        }
    }
}
