//! Executes the steps of a start from the open log to the running node.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use kvd_core::checkpoint::CheckpointStore as _;
use kvd_core::codec::Format;
use kvd_core::command::Membership;
use kvd_core::excess::{check_name, check_urls};
use kvd_core::ids::{Index, LogId, MemberId};
use kvd_core::lineage::Cause;
use kvd_core::state::{Options as StateOptions, State};
use kvd_storage::datadir::{DataDirError, Marker};
use kvd_storage::fs::is_full;
use kvd_storage::log::{RaftLog, Remains};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::error::{Lack, StartError};
use super::facts::{Facts, Holes, Members, Opened, Search, StateFacts, Wait};
use super::fetch::Fetcher;
use super::holes::Filler;
use super::identity::Identified;
use super::plan::{Plan, Question, plan};
use super::repair::{Caller, Hindrance};
use super::{alone, log, releases, roll_call};
use crate::config::{MemberConfig, World};
use crate::damage::Damage;
use crate::fatal::Restart;
use crate::fence::Fence;
use crate::health::Health;
use crate::node::{Node, Parts};
use crate::peer::identity::Identity;
use crate::peer::pool::Peers;
use crate::peer_side::{self, PeerSide, SharedRemains};
use crate::raft::{self, Installer, SnapshotSender};
use crate::stores::LiveState;
use crate::threads::{ReaderPool, log_lane};

/// Rate limit of one snapshot transfer, in bytes per second: it leaves room on a gigabit network for other traffic.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 100 << 20;

const NO_SPACE: &str = "the disk is full; the start goes on when there is space";

/// A member that is starting: its peer port can be served already.
pub struct Starting {
    facts: Facts,
    config: MemberConfig,
    world: World,
    own: Identity,
    state: State,
    peers: Peers,
    /// Readers for consensus: the log's older entries, and snapshots between members.
    readers: ReaderPool,
    /// `None` if it is damaged or missing.
    log: Option<RaftLog>,
    /// The readable part of a damaged log; it is read on first use.
    remains: Option<SharedRemains>,
    sender: SnapshotSender,
    damage: Damage,
    fence: Fence,
    health: Health,
    /// Tells probes why the start waits.
    status: watch::Sender<String>,
    /// Answers the peers.
    pub peer_side: Arc<PeerSide>,
}

/// Opens the log. After this the peer port may be served, so that peers can identify this member.
pub fn open(
    Identified { ids, incarnation, mut facts }: Identified,
    config: MemberConfig,
    world: World,
    LiveState { state, broken }: LiveState,
) -> Result<Starting, StartError> {
    for (flag, checked) in [
        ("name", check_name(&config.name)),
        ("advertise-client-urls", check_urls(&config.client_urls)),
        ("initial-advertise-peer-urls", check_urls(&config.peer_urls)),
    ] {
        checked.map_err(|excess| StartError::Flag(flag, excess))?;
    }
    let own = Identity { cluster_id: ids.cluster_id, member_id: ids.member_id, incarnation };
    let peers =
        Peers::new(own, config.peer_urls.clone(), world.dialer.clone(), world.meters.peers.clone());
    peers.presence().align((world.time_of_day)(), ids.cluster_id);
    let health =
        Health::new(Arc::clone(&world.volume), config.limits.timing(), peers.presence().clone());
    let log = match facts.unopened.take() {
        None => log::open(&world, &health)?,
        Some(loss) => Err(loss),
    };
    facts.unopened = log.as_ref().err().cloned();
    let log = log.ok();
    let found = log.as_ref().map(RaftLog::state).unwrap_or_default();
    facts.opened = Some(Opened {
        last: found.last,
        purged: found.purged.map_or(Index(0), |purged| purged.index),
        has_vote: found.vote.is_some(),
        checkpoint: world.stores.live().meta()?.map(|meta| meta.applied.index),
        broken,
    });
    facts.state = state_facts(&state, &world, own)?;

    let readers = ReaderPool::new(world.threads);
    let fence = Fence::new();
    // The client has time left to ask another member, or to show the reason.
    let damage = Damage::new(config.limits.request_timeout() / 2);
    let rate = SNAPSHOT_BYTES_PER_SECOND;
    let sender = SnapshotSender::new(readers.clone(), rate, fence.clone(), damage.clone());
    let peer_side = Arc::new(PeerSide::new(peer_side::Parts {
        own,
        process: log_lane::draw(&world.random).max(1),
        has_served: !facts.markers.founding,
        log: log.clone(),
        snapshot_sender: sender.clone(),
        readers: readers.clone(),
        health: health.clone(),
        fatal: world.fatal.clone(),
        fence: fence.clone(),
        meters: world.meters.peers.clone(),
    }));
    // An empty state may stand in for one that was set aside, by this start or an earlier one. That one may have the last
    // copy of a value, so the member says nothing before it has tried to take it back.
    if state.view().at().index > Index(0) {
        peer_side.serve_interim(Some(state.view()));
    }
    if !facts.is_forced() {
        peer_side.note_dropped(facts.markers.dropped.clone());
    }
    Ok(Starting {
        facts,
        config,
        world,
        own,
        state,
        peers,
        readers,
        log,
        remains: None,
        sender,
        damage,
        fence,
        health,
        status: watch::Sender::default(),
        peer_side,
    })
}

impl Starting {
    /// Testing only: the log, to look at its entries while the member runs.
    #[cfg(any(test, feature = "testing"))]
    pub fn opened_log(&self) -> Option<RaftLog> {
        self.log.clone()
    }

    /// Executes the plan until the member runs or is refused. If it has to wait for other members, `status` says why.
    ///
    /// The future is boxed, because the crate that polls a future compiles it, and this one contains all of consensus.
    pub fn start(
        self,
        status: watch::Sender<String>,
    ) -> LocalBoxFuture<'static, Result<Arc<Node>, StartError>> {
        Box::pin(self.execute(status))
    }

    async fn execute(mut self, status: watch::Sender<String>) -> Result<Arc<Node>, StartError> {
        self.status = status;
        if self.facts.flags.force_new_cluster && !self.facts.is_forced() {
            tracing::warn!(
                "--force-new-cluster is ignored: it acts once, and the previous start had it too; remove it, and to \
                 use it again, start once without it"
            );
        }
        let (electable_from, founds) = loop {
            let last = self.facts.opened.as_ref().and_then(|it| it.last).unwrap_or_default();
            self.facts.is_ahead_of_forced =
                self.peers.is_ahead_of_forced(last.max(self.state.applied()));
            match plan(&self.facts) {
                Plan::Learn(question) => self.learn(question).await?,
                Plan::Mark(marker) => {
                    self.mark(marker.clone()).await?;
                    self.log_marker(&marker);
                }
                Plan::EndTerm(entry) => self.call_for_repair(Some(entry)).await?,
                Plan::Restart => {
                    let reason = match self.facts.holes {
                        Some(Holes::Filled) => "the holes in the log are filled",
                        _ => "the other members have gone on without this one",
                    };
                    self.world.fatal.raise(Restart(reason.to_owned()));
                    return std::future::pending().await;
                }
                Plan::BeginLog => self.begin_log().await?,
                Plan::RetryOwnState => self.retry_own_state().await?,
                Plan::Fetch { index_min, only } => self.fetch(index_min, only.as_deref()).await?,
                Plan::DropLog => {
                    log::drop_entries(self.log(), self.state.applied()).await?;
                    (self.facts.log_fits, self.facts.survivors) = (Some(true), None);
                }
                Plan::RaiseVote(vote) => {
                    log::durably(|done| self.log().save_vote(vote, done)).await?;
                    self.facts.roll_call.as_mut().expect("it has named the vote").missed_vote =
                        None;
                }
                Plan::Found => break (LogId::default(), true),
                Plan::Join => break (LogId::default(), false),
                Plan::Resume { electable_from } => break (electable_from, false),
                Plan::CatchUp { electable_from } => {
                    self.log_old_copy();
                    break (electable_from, false);
                }
                Plan::GoAlone { peer_urls, removed } => {
                    let own = self.own.member_id;
                    let mut dropped = self.facts.markers.dropped.clone();
                    let last = self.log().state().last.unwrap_or_default();
                    dropped.extend(removed.iter().map(|member| (*member, last)));
                    self.mark(Marker::Dropped(dropped.clone())).await?;
                    self.peer_side.note_dropped(dropped);
                    // Before the entry: a new history without entries is harmless, but two under one id are not.
                    let lineage = self.facts.markers.lineage.clone().child(Cause::Recovery, last);
                    let id = log_lane::draw_history(&self.world.random);
                    self.mark(Marker::History(lineage.named(id))).await?;
                    let (skipped, stores) =
                        (self.facts.flags.revisions_skipped, Arc::clone(&self.world.stores));
                    if skipped > 0 {
                        self.blocking(move || stores.require(Format::Sixth)).await??;
                    }
                    alone::append(self.log(), &self.peer_side, own, peer_urls, &removed, skipped)
                        .await?;
                    // The markers follow the entry, and precede serving. If the process is killed in between, no member
                    // can have joined, so the flag does no harm if it acts again.
                    self.mark(Marker::Removed(false)).await?;
                    self.mark(Marker::Forced(true)).await?;
                    break (LogId::default(), false);
                }
                Plan::Refuse(refusal) => return Err(refusal.into()),
                early @ (Plan::Adopt(_) | Plan::Lock | Plan::Identify(_) | Plan::Open { .. }) => {
                    unreachable!("{early:?} comes before the log is open")
                }
            }
        };
        self.run(electable_from, founds).await
    }

    /// Hands the parts over to the node.
    async fn run(self, electable_from: LogId, founds: bool) -> Result<Arc<Node>, StartError> {
        let purged = self.log().state().purged.unwrap_or_default();
        assert!(
            self.state.applied().index >= purged.index,
            "no entry is missing between state and log"
        );
        assert!(!self.facts.markers.divergence.is_diverged(), "a wrong state is never served");
        // Not earlier: an older release can take the directory back after a start that was refused.
        log::keep_format(&self.world, self.log(), &self.state)?;
        let stores = Arc::clone(&self.world.stores);
        self.blocking(move || stores.note_running()).await??;
        let (log, installer) = (self.log().clone(), self.installer());
        let parts = Parts {
            config: &self.config,
            world: &self.world,
            own: self.own,
            log,
            peers: self.peers,
            readers: self.readers,
            sender: self.sender,
            damage: self.damage,
            status: self.status,
            fence: self.fence,
            health: self.health,
            peer_side: &self.peer_side,
            electable_from,
            founds,
            lineage: self.facts.markers.lineage.clone(),
        };
        Ok(Node::start(parts, self.state, installer).await?)
    }

    async fn learn(&mut self, question: Question) -> Result<(), StartError> {
        let own = self.own.member_id;
        let applied = self.state.applied();
        match question {
            Question::Greetings => {
                let mut others = self.config.founders.clone();
                others.remove(&own);
                let replies = roll_call::greet(&self.peers, &others).await;
                self.facts.greetings = Some(replies.into_iter().map(|(_, reply)| reply).collect());
                self.facts.outdated = releases::outdated(&self.peers, own, &self.config.founders);
            }
            Question::Members(loss) => {
                self.peer_side.note_repair();
                let members = self.members_without_log();
                if members.len() > 1 && !self.facts.is_forced() {
                    tracing::warn!(reason = %loss, "no usable log; repairing it from the other members");
                    self.status.send_replace(format!("repairing the log: {loss}"));
                }
                self.facts.wait = Some(Wait { members, ..Wait::default() });
            }
            Question::Holes => self.facts.holes = Some(self.fill_holes().await?),
            Question::Commit => self.call_for_repair(None).await?,
            Question::Sources(lack @ Lack::LogLost) => {
                self.peer_side.note_repair();
                self.log_lack(&lack);
                let members = self.members_without_log();
                self.facts.search = Some(Search { members, ..Search::default() });
            }
            Question::Sources(lack) => {
                self.log_lack(&lack);
                let in_log = self.membership_in_log(Index(0)).await?.map(|(_since, known)| known);
                let checkpoint = || Some(self.world.stores.live().meta().ok()??.membership.1);
                let remembered = in_log.or_else(checkpoint).filter(|known| !known.nodes.is_empty());
                self.facts.search = Some(Search {
                    is_remembered: remembered.is_some(),
                    members: remembered.map_or_else(|| self.config.founders.clone(), |it| it.nodes),
                    ..Search::default()
                });
            }
            Question::LogFits => {
                let log = self.log().clone();
                let fits = self.blocking(move || log::has_entry(&log, applied)).await?;
                self.facts.log_fits = Some(fits.map_err(StartError::Log)?);
            }
            Question::Survivors => {
                let later = self.membership_in_log(applied.index).await?;
                let membership = later.map_or_else(|| self.state.membership().1.clone(), |it| it.1);
                let survivors =
                    alone::survivors(&self.peers, own, membership, &self.config.founders);
                self.facts.survivors = Some(survivors.await);
            }
            Question::RollCall => {
                let members = match self.membership_in_log(applied.index).await? {
                    None => self.state.membership().1.nodes.clone(),
                    Some((since, Membership { voters, nodes })) => {
                        // A member that went on alone has stopped before it applied that entry.
                        if voters == [BTreeSet::from([own])] {
                            self.peer_side
                                .refuse_former_members(since, nodes.keys().copied().collect());
                        }
                        nodes
                    }
                };
                let process = self.peer_side.process();
                let called =
                    roll_call::call(&self.peers, self.log(), self.own, process, &members, applied);
                self.facts.roll_call = Some(called.await);
                self.facts.outdated = releases::outdated(&self.peers, own, &members);
            }
        }
        Ok(())
    }

    /// Writes a marker. On a full disk it releases the reserve; if that is gone, it waits for space like a running member.
    async fn mark(&mut self, marker: Marker) -> Result<(), StartError> {
        let status = self.status.borrow().clone();
        self.facts.markers = loop {
            let (files, volume) = (self.world.markers.clone(), Arc::clone(&self.world.volume));
            let marker = marker.clone();
            let write = move || {
                volume.make_room_for_file();
                files.write(&marker).and_then(|()| files.read())
            };
            match self.blocking(write).await? {
                Err(DataDirError::Io { root, error }) if is_full(&error) => {
                    self.world.volume.note_failed_write();
                    if self.status.send_replace(NO_SPACE.to_owned()) != NO_SPACE {
                        tracing::warn!(directory = %root.display(), "{NO_SPACE}");
                    }
                    self.pause().await?;
                }
                written => break written?,
            }
        };
        self.status.send_replace(status);
        Ok(())
    }

    /// Waits for an election timeout, unless the member is told to stop.
    async fn pause(&self) -> Result<(), StartError> {
        let time = self.config.limits.timing().election;
        let stop = tokio::time::timeout(time, self.world.shutdown.begun()).await;
        if stop.is_ok() { Err(StartError::Stopped) } else { Ok(()) }
    }

    async fn fill_holes(&mut self) -> Result<Holes, StartError> {
        if self.remains.is_none() {
            let (disk, wal) = (Arc::clone(&self.world.disk), self.world.wal.clone());
            match self.blocking(move || Remains::read(disk, &wal)).await? {
                Err(error) if error.is_damage() => {}
                read => self.remains = Some(Arc::new(Mutex::new(read.map_err(StartError::Log)?))),
            }
        }
        let Some(remains) = &self.remains else { return Ok(Holes::Unfillable) };
        self.peer_side.serve_remains(Arc::clone(remains));
        let filler = Filler {
            own: self.own.member_id,
            peers: &self.peers,
            readers: &self.readers,
            random: &self.world.random,
            remains,
            applied: self.state.applied(),
        };
        let wait = self.facts.wait.as_ref().expect("the plan asks for the members first");
        Ok(filler.fill(&wait.members).await)
    }

    /// Asks the leader for a new entry, or to end the term of this one. If that fails, says why and pauses.
    async fn call_for_repair(&mut self, ends: Option<LogId>) -> Result<(), StartError> {
        let caller = Caller {
            own: self.own,
            process: self.peer_side.process(),
            dialer: &self.world.dialer,
            peers: &self.peers,
            timeout: self.config.limits.request_timeout(),
        };
        let wait = self.facts.wait.as_mut().expect("the plan asks for the members first");
        let called = match ends {
            None => caller.commit(wait).await,
            Some(entry) => caller.end_term(wait, entry).await,
        };
        self.facts.outdated = releases::outdated(&self.peers, self.own.member_id, &wait.members);
        // The member that has the entry may have started meanwhile.
        let open = self.facts.holes.take_if(|holes| matches!(holes, Holes::Open(_)));
        let Err(mut hindrance) = called else { return Ok(()) };
        if let Some(Holes::Open(hole)) = open {
            hindrance = Hindrance::Hole(hole, Box::new(hindrance));
        }
        self.log_hindrance(&hindrance);
        self.pause().await
    }

    async fn begin_log(&mut self) -> Result<(), StartError> {
        let applied = self.state.applied();
        log::begin_after(self.log(), applied).await?;
        let opened = self.facts.opened.as_mut().expect("the log is open");
        (opened.last, opened.purged, opened.has_vote) = (Some(applied), applied.index, true);
        Ok(())
    }

    /// The members in the state, which may be old or empty, and the further ones in the flags. The ids that follow from
    /// the flags may be wrong, so their members are recognised by their URLs too.
    fn members_without_log(&self) -> Members {
        let mut members = self.state.membership().1.nodes.clone();
        members.entry(self.own.member_id).or_insert_with(|| self.config.peer_urls.clone());
        let view = self.state.view();
        for (id, urls) in &self.config.founders {
            let is_known =
                *urls == self.config.peer_urls || members.values().any(|known| known == urls);
            if !is_known && !view.members().removed.contains(id) {
                members.entry(*id).or_insert_with(|| urls.clone());
            }
        }
        members
    }

    fn log(&self) -> &RaftLog {
        self.log.as_ref().expect("the plan goes on only with a log that could be opened")
    }

    fn installer(&self) -> Installer {
        let (stores, readers) = (Arc::clone(&self.world.stores), self.readers.clone());
        Installer::new(stores, self.log().clone(), readers, StateOptions::DEFAULT)
    }

    async fn retry_own_state(&mut self) -> Result<(), StartError> {
        self.facts.search.as_mut().expect("the plan asks for sources first").tried_own = true;
        let stores = Arc::clone(&self.world.stores);
        let state = self.blocking(move || stores.take_back()).await??;
        let Some(state) = state else {
            self.peer_side.serve_interim(Some(self.state.view()));
            return Ok(());
        };
        self.replace_state(state)
    }

    async fn fetch(
        &mut self,
        index_min: Index,
        only: Option<&[MemberId]>,
    ) -> Result<(), StartError> {
        self.status.send_replace("fetching the state from a peer".to_owned());
        let fetcher = Fetcher {
            cluster_id: self.own.cluster_id,
            member_id: self.own.member_id,
            dialer: &self.world.dialer,
            peers: &self.peers,
            readers: &self.readers,
            installer: &self.installer(),
            stores: &*self.world.stores,
        };
        let search = self.facts.search.as_mut().expect("the plan asks for sources first");
        let state = tokio::select! {
            state = fetcher.round(search, index_min, only) => state,
            () = self.world.shutdown.begun() => return Err(StartError::Stopped),
        };
        state.map_or(Ok(()), |state| self.replace_state(state))
    }

    /// Takes the state of a store that has just become the live one.
    fn replace_state(&mut self, state: State) -> Result<(), StartError> {
        self.facts.state =
            StateFacts { is_replacement: true, ..state_facts(&state, &self.world, self.own)? };
        self.peer_side.serve_interim(Some(state.view()));
        self.state = state;
        Ok(())
    }

    /// The newest membership in the log after an index, committed or not, with the index of its entry.
    async fn membership_in_log(
        &self,
        after: Index,
    ) -> Result<Option<(Index, Membership)>, StartError> {
        let log = self.log().clone();
        self.blocking(move || raft::newest_membership(&log, after))
            .await?
            .map_err(StartError::Entry)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StartError> {
        self.readers.run(work).await.ok_or(StartError::ReadersStopped)
    }

    /// Logs each reason once, and shows it to probes.
    fn log_hindrance(&self, hindrance: &Hindrance) {
        let status = format!("the repair of the damaged log waits: {hindrance}");
        if self.status.send_replace(status.clone()) != status {
            tracing::warn!(reason = %hindrance, "the repair of the damaged log waits");
        }
    }

    fn log_lack(&self, lack: &Lack) {
        if let Lack::Diverged = lack {
            let rebuilds = self.facts.markers.divergence.rebuilds;
            tracing::warn!(rebuilds, "the state {lack}; fetching a peer's");
        } else {
            tracing::warn!(reason = %lack, "no usable checkpoint; fetching the state from a peer");
        }
    }

    fn log_marker(&self, marker: &Marker) {
        match marker {
            Marker::Forced(true) => {
                tracing::warn!("--force-new-cluster has no effect on a member without data");
            }
            Marker::Diverged(_) => {
                tracing::info!(applied = %self.state.applied(), "the state is the majority's");
            }
            Marker::Repair(None) => {
                tracing::info!(applied = %self.state.applied(), "the log is repaired");
            }
            _ => {}
        }
    }

    /// AWAITED is durable by now, so a reader of the log may rely on this line.
    fn log_old_copy(&self) {
        if let Some(roll_call) =
            self.facts.roll_call.as_ref().filter(|it| it.acknowledged > it.last)
        {
            tracing::warn!(
                last = %roll_call.last, acknowledged = %roll_call.acknowledged,
                "this data directory is older than this member: it lacks entries that the member acknowledged, and takes \
                 part in no election until it has them again"
            );
        }
    }
}

/// The facts of the state in the live store.
fn state_facts(state: &State, world: &World, own: Identity) -> Result<StateFacts, StartError> {
    Ok(StateFacts {
        applied: state.applied(),
        is_own: world.stores.live().meta()?.is_some_and(|last| last.sequence > 1),
        has_removal: state.view().members().removed.contains(&own.member_id),
        is_replacement: false,
    })
}
