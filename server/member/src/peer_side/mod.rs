//! Serves the calls of other members. It works before Raft runs: a starting peer asks which members exist and whether
//! its id is in use, and a peer without usable state fetches this member's state.

mod copies;
mod fork;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use futures_util::Stream;
use kvd_core::command::Membership;
use kvd_core::ids::{ClusterId, Incarnation, Index, LogId, MemberId};
use kvd_core::mutants::{Mutant, active};
use kvd_core::tables::{Member, Members};
use kvd_core::view::View;
use kvd_proto::members::ProgressReply;
use kvd_proto::peer;
use kvd_storage::log::RaftLog;
use kvd_storage::space::{Level, Measured, owed};
use kvd_telemetry::metrics::{PeerMeters, Traffic};
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};

pub(crate) use self::copies::SharedRemains;
use crate::agreement::verdict::disputed;
use crate::apply::Applier;
use crate::cluster::Cluster;
use crate::fatal::FatalSignal;
use crate::fence::Fence;
use crate::handover::Reason;
use crate::health::Health;
use crate::inquiry::{Inquiries, Respondent};
use crate::leases::Leases;
use crate::peer::identity::{Identity, PROTOCOL, PeerCaller};
use crate::peer::{identity, line, wire};
use crate::quorum::members::MemberChanges;
use crate::quorum::progress;
use crate::quorum::propose::Proposer;
use crate::raft::{Incoming, SnapshotSender};
use crate::threads::ReaderPool;
use crate::{agreement, raft};

/// The error of a member whose fence is raised: it sends nothing that comes from its state.
const DIVERGED: &str = "the state of this member differs from the majority's";

/// The parts of a member that exist before its state is open.
pub(crate) struct Parts {
    pub(crate) own: Identity,
    /// A random number that distinguishes this process from another one with the same data directory.
    pub(crate) process: u64,
    /// Whether an earlier process with this data directory became ready, so that the others have accepted it once.
    pub(crate) has_served: bool,
    /// `None` if the log is damaged or missing.
    pub(crate) log: Option<RaftLog>,
    pub(crate) snapshot_sender: SnapshotSender,
    /// Readers for consensus.
    pub(crate) readers: ReaderPool,
    pub(crate) health: Health,
    pub(crate) fatal: FatalSignal,
    pub(crate) fence: Fence,
    pub(crate) meters: PeerMeters,
}

/// Serves the calls of other members.
pub struct PeerSide {
    parts: Parts,
    state: OnceLock<Applier>,
    alone: OnceLock<Alone>,
    /// See [`Markers::dropped`](kvd_storage::datadir::Markers::dropped).
    dropped: OnceLock<BTreeMap<MemberId, LogId>>,
    running: OnceLock<Running>,
    repairs_log: AtomicBool,
    /// The readable part of this member's log, if that is damaged.
    remains: OnceLock<SharedRemains>,
    /// The state that this member has while it waits for another, or for its log.
    interim: Mutex<Option<View>>,
    other_receiver_logged: Once,
}

/// This member is the only voter since an entry that its state does not have yet.
struct Alone {
    since: Index,
    /// The remaining members; all others were removed.
    members: BTreeSet<MemberId>,
}

/// The parts of a member that exist once consensus runs.
pub(crate) struct Running {
    pub(crate) cluster: Cluster,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) changes: Arc<MemberChanges>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) inquiries: Inquiries,
}

impl PeerSide {
    /// The peer side of a member that is just starting.
    pub(crate) fn new(parts: Parts) -> Self {
        Self {
            parts,
            state: OnceLock::new(),
            alone: OnceLock::new(),
            dropped: OnceLock::new(),
            running: OnceLock::new(),
            repairs_log: AtomicBool::new(false),
            remains: OnceLock::new(),
            interim: Mutex::default(),
            other_receiver_logged: Once::new(),
        }
    }

    /// Tells the other members that this one has lost its log, until consensus runs.
    pub(crate) fn note_repair(&self) {
        self.repairs_log.store(true, Ordering::Relaxed);
    }

    /// A random number that distinguishes this process from another one with the same data directory.
    pub(crate) fn process(&self) -> u64 {
        self.parts.process
    }

    /// Notes that since this entry of the log, which is still to be applied, the cluster consists of these members, and
    /// only this one votes. So the entry is committed, and a former member that comes back must not overwrite it.
    pub(crate) fn refuse_former_members(&self, since: Index, members: BTreeSet<MemberId>) {
        let _set_twice = self.alone.set(Alone { since, members });
    }

    /// Notes the members that this one has removed by force, before it refuses any of them.
    pub(crate) fn note_dropped(&self, members: BTreeMap<MemberId, LogId>) {
        let _noted_before = self.dropped.set(members);
    }

    fn forced_after(&self, member: MemberId) -> Option<LogId> {
        self.dropped.get()?.get(&member).copied()
    }

    /// The metrics of the traffic with a member.
    pub fn traffic(&self, member: MemberId) -> Traffic {
        self.parts.meters.with(member)
    }

    /// Logs once if a caller expects another member at this address, and no member accepts this one any more. Then the
    /// cluster was restored or founded anew without it. Start scripts look for etcd's words, and delete the data, so
    /// the call alone is not enough: a member that catches up calls former members too.
    pub fn log_other_receiver(&self, metadata: &MetadataMap) {
        let Some(expected) = identity::other_receiver(metadata, &self.parts.own) else { return };
        let is_rejected = self.running.get().is_some_and(|it| !it.cluster.peers.is_accepted());
        if is_rejected && self.parts.has_served {
            self.other_receiver_logged.call_once(|| {
                tracing::warn!(
                    member = %self.parts.own.member_id, %expected,
                    "ignored streaming request; ID mismatch: the cluster expects another member at this peer URL"
                );
            });
        }
    }

    /// Notes that a member closed its stream of entries or heartbeats. Its process may have ended.
    pub fn hang_up(&self) {
        if let Some(running) = self.running.get() {
            running.cluster.peers.hurry();
        }
    }

    /// Begins to serve the calls that need the state.
    pub(crate) fn serve_state(&self, applier: Applier) {
        assert!(self.state.set(applier).is_ok(), "a process opens its state once");
        self.serve_interim(None);
    }

    /// Begins to serve the calls that need consensus.
    pub(crate) fn serve_consensus(&self, running: Running) {
        assert!(self.running.set(running).is_ok(), "a process starts consensus once");
    }

    /// Checks the caller's identity.
    pub fn check(&self, metadata: &MetadataMap) -> Result<PeerCaller, Status> {
        // Before its log is replayed, a member that has served cannot tell that the caller is from another history.
        if identity::knows_another_directory(metadata, &self.parts.own)
            && (!self.parts.has_served || self.running.get().is_some())
            && self.known(self.parts.own.member_id).is_none()
        {
            // When this member started, no other member answered the question whether its id is in use.
            self.parts.fatal.raise(format!(
                "member {} has already been bootstrapped with another data directory: restore that \
                 directory, or remove the member from the cluster and add it anew",
                self.parts.own.member_id
            ));
        }
        let caller = identity::check(metadata, &self.parts.own, |id| self.known(id))?;
        if self.removed(caller.member_id) {
            return Err(line::removed(caller.member_id, self.forced_after(caller.member_id)));
        }
        if let Some(running) = self.running.get() {
            running.cluster.peers.check_release(caller.member_id)?;
        }
        Ok(caller)
    }

    /// The refusal for a caller that says it is a member which was removed.
    pub fn removal(&self, metadata: &MetadataMap) -> Option<Status> {
        let caller = self.greet(metadata).ok()?.member_id;
        self.removed(caller).then(|| line::removed(caller, self.forced_after(caller)))
    }

    /// The peer URLs of the members in the state, and of those in the log, which may not be applied before they voted.
    pub fn peer_urls(&self) -> Vec<(MemberId, Vec<String>)> {
        let view = self.state.get().map(|state| state.published().view());
        let applied = view.iter().flat_map(|view| view.membership().1.nodes.clone());
        applied
            .chain(self.running.get().into_iter().flat_map(|it| it.cluster.raft.peer_urls()))
            .collect()
    }

    /// Checks the caller's identity, except for its data directory: a greeting peer asks for exactly that.
    pub fn greet(&self, metadata: &MetadataMap) -> Result<PeerCaller, Status> {
        identity::check(metadata, &self.parts.own, |_| None)
    }

    /// Tells the caller this member's identity and what it knows of the caller. An outdated caller is answered too:
    /// otherwise its `--force-new-cluster` would take this member for lost.
    pub fn hello(&self, caller: PeerCaller, request: peer::HelloRequest) -> peer::HelloReply {
        let known = self.known(caller.member_id);
        let applied = self.state.get().map(|state| state.published().at());
        let running = self.running.get();
        if let Some(running) = running {
            running.cluster.peers.heard_version(caller.member_id, request.protocol_minor);
            running.cluster.peers.heard_at(caller.member_id, request.peer_urls);
            let mut members = running.cluster.raft.peer_urls();
            for peer::MemberInfo { member_id, peer_urls, .. } in request.moved {
                if members.remove(&MemberId(member_id)).is_some() {
                    running.cluster.peers.heard_at(MemberId(member_id), peer_urls);
                }
            }
        }
        let acknowledged =
            running.and_then(|own| own.cluster.raft.acknowledged_by(caller.member_id));
        let log = self.parts.log.as_ref();
        peer::HelloReply {
            protocol_major: PROTOCOL.0,
            protocol_minor: PROTOCOL.1,
            member_id: self.parts.own.member_id.0,
            incarnation: self.parts.own.incarnation.0,
            known_incarnation: known.map_or(0, |incarnation| incarnation.0),
            removed: self.removed(caller.member_id),
            forced_after: self.forced_after(caller.member_id).map(wire::to_log_id),
            committed: log.and_then(|log| log.state().committed).max(applied).map(wire::to_log_id),
            acknowledged: acknowledged.map(wire::to_log_id),
            vote: log.and_then(raft::ballot),
            repairs_log: running.is_none() && self.repairs_log.load(Ordering::Relaxed),
            process: self.parts.process,
            health: None,
        }
    }

    /// Serves entries or a heartbeat from the leader.
    pub async fn append(&self, request: peer::AppendRequest) -> Result<peer::AppendReply, Status> {
        if !request.entries.is_empty() {
            self.check_disk()?;
        }
        if let Some(state) = self.state.get()
            && let Some(fork) = fork::found(&request, state.published().at())
            && self.parts.log.as_ref().is_some_and(|log| raft::is_followed(log, request.vote))
            && !active(Mutant::ForkFollowed)
        {
            self.parts.fatal.raise(fork.to_string());
            return Err(Status::failed_precondition(fork.to_string()));
        }
        self.running()?.cluster.raft.serve_append(request).await
    }

    /// Serves a candidate's request for a vote.
    pub async fn vote(&self, request: peer::VoteRequest) -> Result<peer::VoteReply, Status> {
        self.running()?.cluster.raft.serve_vote(request).await
    }

    /// Serves the leader's offer to hand leadership to this member.
    pub async fn transfer_leader(
        &self,
        request: peer::TransferLeaderRequest,
    ) -> Result<peer::TransferLeaderReply, Status> {
        if self.parts.fence.is_raised() {
            return Ok(peer::TransferLeaderReply { refused: DIVERGED.to_owned() });
        }
        self.running()?.cluster.raft.serve_transfer(request).await
    }

    /// Hands leadership over for a voter that has lost its log, unless the term that it names is over already.
    pub async fn end_term(
        &self,
        caller: MemberId,
        request: peer::EndTermRequest,
    ) -> Result<peer::EndTermReply, Status> {
        self.check_fence()?;
        let cluster = &self.running()?.cluster;
        let entry = request.entry.and_then(wire::from_log_id);
        let entry = entry.ok_or_else(|| Status::invalid_argument("no entry"))?;
        let has_entry = cluster.published.applied() >= entry.index;
        let votes = cluster.view().membership().1.is_voter(caller);
        if votes && cluster.raft.term() == entry.term {
            let name = cluster.name_of(caller);
            tracing::warn!(member = %caller, name, "a member has lost its log; handing leadership over for its repair");
            if let Err(error) = cluster.handovers.resign(Reason::Requested).await {
                tracing::debug!(%error, "leadership was not handed over; the member asks again");
            }
        }
        Ok(peer::EndTermReply { is_learner: has_entry && !votes })
    }

    /// Takes another member's report, and responds with this member's.
    pub fn exchange(&self, caller: MemberId, report: peer::Report) -> Result<peer::Report, Status> {
        let cluster = &self.running()?.cluster;
        cluster.peers.admit_report(caller, &report)?;
        cluster.note_report(caller, &report);
        cluster.peers.note_call(caller, report);
        let known_incarnation = Some(self.known(caller).map_or(0, |incarnation| incarnation.0));
        Ok(peer::Report { known_incarnation, ..cluster.report() })
    }

    /// Serves proposals that a follower forwards.
    pub async fn propose(
        &self,
        request: peer::ProposeRequest,
    ) -> Result<peer::ProposeReply, Status> {
        self.check_fence()?;
        let reply = self.running()?.proposer.serve(request).await?;
        self.unless_fenced(reply)
    }

    /// Serves a change of the membership that a follower forwards.
    pub async fn change_members(
        &self,
        request: peer::ChangeMembersRequest,
    ) -> Result<peer::Outcome, Status> {
        self.check_fence()?;
        let reply = self.running()?.changes.serve_change(request).await?;
        self.unless_fenced(reply)
    }

    /// The members of the cluster, for a member that is about to join.
    pub fn members(&self) -> Result<peer::MembersReply, Status> {
        let applier = self.state.get().ok_or_else(starting)?;
        self.check_fence()?;
        let view = applier.published().view();
        let info = |(id, member): (&MemberId, &Member)| peer::MemberInfo {
            member_id: id.0,
            peer_urls: member.peer_urls.clone(),
            started: member.incarnation.is_some(),
        };
        let members = view.members().present.iter().map(info).collect();
        let (cluster_id, applied) = (self.parts.own.cluster_id.0, view.at().index.0);
        Ok(peer::MembersReply { cluster_id, members, applied })
    }

    /// The cluster's id and its members, for programs that find the client URLs through a peer URL.
    pub fn member_list(&self) -> Result<(ClusterId, Members), Status> {
        self.check_fence()?;
        let view = self.state.get().ok_or_else(starting)?.published().view();
        Ok((self.parts.own.cluster_id, view.members().clone()))
    }

    /// Tells a follower how much of the log each member has.
    pub fn progress(&self) -> Result<ProgressReply, Status> {
        let running = self.running()?;
        let told = progress::seen(&running.cluster, &self.parts.snapshot_sender);
        told.ok_or_else(|| Status::unavailable("this member does not lead"))
    }

    /// Serves a follower's request for a read index.
    pub async fn read_index(
        &self,
        caller: MemberId,
        request: peer::ReadIndexRequest,
    ) -> Result<peer::ReadIndexReply, Status> {
        let index = self.running()?.cluster.raft.serve_read_index(caller, request).await;
        Ok(peer::ReadIndexReply { index: index.map_or(0, |index| index.0) })
    }

    /// Serves a follower's request to renew a lease.
    pub async fn lease_renew(
        &self,
        request: peer::LeaseRenewRequest,
    ) -> Result<peer::LeaseRenewReply, Status> {
        let renewed = self.running()?.leases.serve_renew(request).await;
        Ok(self.renewed(renewed))
    }

    /// Serves several renewals of a follower.
    pub async fn lease_renewals(
        &self,
        request: peer::LeaseRenewalsRequest,
    ) -> Result<peer::LeaseRenewalsReply, Status> {
        let renewed = self.running()?.leases.serve_renewals(request).await.into_iter();
        let renewed = renewed.map(|renewed| self.renewed(renewed)).collect();
        Ok(peer::LeaseRenewalsReply { renewed })
    }

    fn renewed(&self, renewed: Option<i64>) -> peer::LeaseRenewReply {
        use peer::lease_renew_reply::Result as Renewal;
        let renewed = renewed.filter(|_| !self.parts.fence.is_raised());
        let result = renewed.map_or(Renewal::NotLeading(true), Renewal::TtlSeconds);
        peer::LeaseRenewReply { result: Some(result) }
    }

    /// Serves a follower's request to look up a lease.
    pub async fn lease_time_to_live(
        &self,
        request: peer::LeaseTimeToLiveRequest,
    ) -> Result<peer::LeaseTimeToLiveReply, Status> {
        use peer::lease_time_to_live_reply::Result as Lookup;
        let found = self.running()?.leases.serve_time_to_live(request).await;
        let result = match found.filter(|_| !self.parts.fence.is_raised()) {
            Some(Some(found)) => Lookup::Found(peer::LeaseFound {
                left_seconds: found.left_seconds,
                granted_seconds: found.granted_seconds,
                keys: found.keys,
            }),
            Some(None) => Lookup::UnknownLease(true),
            None => Lookup::NotLeading(true),
        };
        Ok(peer::LeaseTimeToLiveReply { result: Some(result) })
    }

    /// Receives a snapshot from the leader.
    pub async fn install_snapshot(
        &self,
        leader: MemberId,
        stream: Streaming<peer::SnapshotChunk>,
    ) -> Result<peer::InstallSnapshotReply, Status> {
        // The transfer would not end, and meanwhile keep the leader from compacting its state and purging its log.
        self.check_stall(self.parts.health.disk().stalled)?;
        let incoming = Incoming::begin(stream).await?;
        self.ensure_undisputed(leader, incoming.members()).await?;
        self.running()?.cluster.raft.serve_snapshot(incoming, self.traffic(leader).received).await
    }

    /// Refuses the leader's state while another member's differs from it and no majority decides which one is right: by
    /// taking it, this member could turn the wrong state into the majority's. The members are read from the offered
    /// snapshot, because this member is behind and may not even know the leader.
    async fn ensure_undisputed(
        &self,
        leader: MemberId,
        members: &Membership,
    ) -> Result<(), Status> {
        let running = self.running()?;
        let applier = self.state.get().ok_or_else(starting)?;
        let peers = &running.cluster.peers;
        let own = self.parts.own.member_id;
        let nodes = members.nodes.clone();
        let told = agreement::hear(peers, own, nodes, applier, &self.parts.fence).await;
        if !told.contains_key(&leader) {
            return Err(Status::unavailable(format!(
                "{leader} does not answer with its state hashes"
            )));
        }
        let Some((index, by)) = disputed(leader, &told, &members.voters) else {
            return Ok(());
        };
        tracing::error!(%leader, %index, %by, "the leader's state is disputed and is rejected");
        Err(Status::failed_precondition(format!(
            "the state of {leader} at {index} differs from that of {by}"
        )))
    }

    /// Sends this member's state to a peer without usable state.
    pub async fn fetch_state(
        &self,
        request: peer::FetchStateRequest,
    ) -> Result<Pin<Box<dyn Stream<Item = Result<peer::SnapshotChunk, Status>> + Send>>, Status>
    {
        let applier = self.state.get().ok_or_else(starting)?;
        self.check_fence()?;
        let capture =
            applier.capture().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let at = capture.meta().applied.index;
        if at.0 < request.index_min {
            let wanted = request.index_min;
            return Err(Status::failed_precondition(format!(
                "the state is at {at}, before {wanted}"
            )));
        }
        Ok(self.parts.snapshot_sender.stream(capture))
    }

    /// The hashes of this member's state at the indexes that all members sample, and at the newest one.
    pub fn state_hashes(&self) -> Result<peer::StateHashesReply, Status> {
        let applier = self.state.get().ok_or_else(starting)?;
        Ok(agreement::reply(&agreement::samples(applier), self.parts.fence.is_raised()))
    }

    /// The point from which an incremental snapshot could extend this member's state.
    pub fn snapshot_base(&self) -> Result<peer::SnapshotBaseReply, Status> {
        Ok(self.running()?.cluster.raft.serve_snapshot_base())
    }

    /// Refuses entries that the log cannot write. The leader repeats those that get no answer, so during a stall they
    /// would pile up here, each time on a new connection.
    fn check_disk(&self) -> Result<(), Status> {
        let disk = self.parts.health.disk_watch();
        // Entries may arrive faster than the free space is measured.
        let Measured { room, stored } = disk.volume.measured();
        let later = |log: &RaftLog| owed(log.bytes_after(stored), room.plan.slack_bytes());
        let is_used_up = self.parts.log.as_ref().map_or(0, later) > room.entry_bytes();
        if disk.space() == Level::Critical || is_used_up {
            disk.volume.note_shortage();
            return Err(Status::unavailable("this member's device is full"));
        }
        self.check_stall(disk.log_stalled())
    }

    /// Refuses after a wait for the disk that is longer than the leader's timeout.
    fn check_stall(&self, waited: Duration) -> Result<(), Status> {
        if waited >= self.parts.health.timing().election {
            return Err(Status::unavailable("this member's device is stalled"));
        }
        Ok(())
    }

    /// Refuses a call that needs the state, if that is wrong. The code tells the caller that nothing was done.
    fn check_fence(&self) -> Result<(), Status> {
        if self.parts.fence.is_raised() {
            Err(Status::failed_precondition(DIVERGED))
        } else {
            Ok(())
        }
    }

    /// Keeps back a reply from a wrong state. The code tells the caller that its request may have been applied.
    fn unless_fenced<T>(&self, reply: T) -> Result<T, Status> {
        if self.parts.fence.is_raised() { Err(Status::unavailable(DIVERGED)) } else { Ok(reply) }
    }

    /// The part of the member that answers inquiries. It exists once clients are served.
    pub fn respondent(&self) -> Result<Arc<dyn Respondent>, Status> {
        self.running()?.inquiries.respondent().ok_or_else(starting)
    }

    fn running(&self) -> Result<&Running, Status> {
        self.running.get().ok_or_else(|| match self.repairs_log.load(Ordering::Relaxed) {
            true => Status::unavailable("the member repairs its log"),
            false => starting(),
        })
    }

    /// The incarnation that a member published, which identifies its data directory.
    fn known(&self, member: MemberId) -> Option<Incarnation> {
        if active(Mutant::IncarnationUnchecked) {
            return None;
        }
        let view = self.state.get()?.published().view();
        view.members().present.get(&member)?.incarnation
    }

    /// Whether this member knows that another one was removed.
    pub fn removed(&self, member: MemberId) -> bool {
        let view = self.state.get().map(|state| state.published().view());
        let applied = view.as_ref().map_or(Index(0), |view| view.at().index);
        let alone = self.alone.get().filter(|alone| applied < alone.since);
        view.is_some_and(|view| view.members().removed.contains(&member))
            || alone.is_some_and(|alone| !alone.members.contains(&member))
    }
}

fn starting() -> Status {
    Status::unavailable("the member is starting")
}
