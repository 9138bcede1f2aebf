//! openraft's network over the peer connections. Every call has a deadline: a peer that does not answer in time counts
//! as unreachable, and openraft backs off.

mod heartbeats;
mod pipeline;

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use kvd_core::ids::{LogId, MemberId};
use kvd_proto::peer::{AppendReply, AppendRequest};
use kvd_storage::log::RaftLog;
use kvd_storage::space::SpaceWatch;
use kvd_telemetry::metrics::Traffic;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

pub(super) use self::heartbeats::Calls;
use super::payload::Malformed;
use super::server::may_be_elected;
use super::snapshot::{self, SnapshotData};
use super::types::{PeerNode, RaftLogId, RaftVote, TypeConfig};
use super::wire;
use crate::peer::link::Link;
use crate::peer::pool::{CallError, Lane, Peers};

/// The outcome of each request. The stream ends after the first one that is not a full success.
type Answers<'a> = BoxStream<'a, Answer>;
type Answer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Makes a client for each member.
pub(crate) struct NetworkFactory {
    pub(crate) peers: Peers,
    pub(crate) calls: Arc<Calls>,
    /// Sends snapshots, each transfer at a limited rate.
    pub(crate) snapshot_sender: snapshot::Sender,
    pub(crate) purging: Purging,
    /// See `Parts::electable_from`.
    pub(crate) electable_from: LogId,
}

/// How far the log is to be purged, and whether a slow follower prevents that.
#[derive(Clone)]
pub(crate) struct Purging {
    log: RaftLog,
    volume: Arc<SpaceWatch>,
    /// The end of the part to purge, in openraft's indexes, exclusive.
    upto: Arc<AtomicU64>,
}

impl Purging {
    pub(crate) fn new(log: RaftLog, volume: Arc<SpaceWatch>) -> Self {
        Self { log, volume, upto: Arc::default() }
    }

    /// The log.
    pub(crate) fn log(&self) -> &RaftLog {
        &self.log
    }

    /// Notes that openraft is asked to purge the log below this entry.
    pub(crate) fn begin(&self, end: u64) {
        self.upto.fetch_max(end, Ordering::Relaxed);
    }

    /// Whether a follower that has this many entries keeps the log from being purged although it exceeds its size
    /// limit.
    fn is_held_up(&self, entries: u64) -> bool {
        let is_too_large = |bytes| {
            let room = self.volume.room();
            // The log is purged in steps.
            let steps = 2 * (room.plan.slack_bytes() + room.plan.segment_bytes(bytes));
            bytes > room.log_bytes_max(bytes) + steps
        };
        entries < self.upto.load(Ordering::Relaxed) && is_too_large(self.log.bytes())
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> Network {
        self.network(target, node, Lane::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &PeerNode) -> Network {
        self.network(target, node, Lane::Heartbeats)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &PeerNode) -> Network {
        self.network(target, node, Lane::Snapshots)
    }
}

impl NetworkFactory {
    fn network(&self, target: u64, node: &PeerNode, lane: Lane) -> Network {
        Network {
            peers: self.peers.clone(),
            target: MemberId(target),
            urls: node.peer_urls.clone(),
            lane,
            calls: Arc::clone(&self.calls),
            snapshot_sender: self.snapshot_sender.clone(),
            purging: self.purging.clone(),
            electable_from: self.electable_from,
            meters: self.peers.meters().with(MemberId(target)),
            link: None,
            is_overtaken: false,
        }
    }
}

/// Sends calls to one member for one purpose.
pub(crate) struct Network {
    peers: Peers,
    target: MemberId,
    urls: Vec<String>,
    lane: Lane,
    calls: Arc<Calls>,
    snapshot_sender: snapshot::Sender,
    purging: Purging,
    electable_from: LogId,
    meters: Traffic,
    /// The open link, while no caller waits for an answer on it.
    link: Option<Link<AppendRequest>>,
    /// Whether the answer to an earlier heartbeat is still to come on that link.
    is_overtaken: bool,
}

impl Network {
    fn append<'a>(
        &'a mut self,
        mut requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'a,
    ) -> Answers<'a> {
        if self.lane != Lane::Heartbeats {
            return self.pipeline(requests);
        }
        // openraft makes a stream for each heartbeat.
        let answer = async move { Some(self.heartbeat(requests.next().await?).await) };
        stream::once(answer).filter_map(std::future::ready).boxed()
    }

    /// The open link, or a new one.
    async fn take_link(&mut self) -> Result<Link<AppendRequest>, CallError> {
        let Self { peers, target, urls, lane, link, .. } = self;
        match link.take() {
            Some(link) => Ok(link),
            None => {
                let opened = Box::pin(Link::open(peers, *target, urls, *lane));
                peers.limit(peers.timing_to(*target).call(), opened).await
            }
        }
    }

    async fn ask_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if !may_be_elected(request.last_log_id.as_ref(), self.electable_from) {
            return Err(unreachable("this member lacks entries that it once acknowledged"));
        }
        let message = self.peers.request(self.target, wire::to_vote(&request, pre_vote));
        let mut client = self.peers.client(self.target, &self.urls, Lane::Calls);
        let reply = self.peers.call(self.target, client.vote(message)).await;
        // The connection may be dead without a sign, and the next election must not wait for it.
        if let Err(CallError::Timeout(_)) = reply {
            self.peers.drop_channels(self.target);
        }
        wire::from_vote_reply(reply.map_err(unreachable)?).map_err(malformed)
    }
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotData;

    /// openraft itself only calls `stream_append`.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Answer {
        let request = stream::once(std::future::ready(request));
        let answer = self.append(request).next().await;
        let none = || Err(unreachable(CallError::Closed));
        answer.unwrap_or_else(none)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<Answers<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(std::future::ready(Ok(self.append(requests))))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let _awaited = self.calls.await_vote();
        self.ask_vote(request, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_vote(request, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let client = self.peers.client(self.target, &self.urls, Lane::Snapshots);
        let sending = self.snapshot_sender.send(&self.peers, self.target, client, &vote, snapshot);
        tokio::select! {
            sent = sending => {
                let vote = sent.map_err(|error| StreamingError::Unreachable(
                    Unreachable::from_string(format!("snapshot to member {}: {error}", self.target)),
                ))?;
                Ok(SnapshotResponse::new(vote))
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = self.peers.request(self.target, wire::to_transfer(&request));
        let mut client = self.peers.client(self.target, &self.urls, Lane::Calls);
        let call = client.transfer_leader(message);
        let reply = self.peers.call(self.target, call).await.map_err(unreachable)?;
        if reply.refused.is_empty() {
            Ok(Ok(()))
        } else {
            Err(unreachable(CallError::Refused(reply.refused)))
        }
    }
}

/// Reads the reply to a request with the entries after `previous`, up to `last`.
fn outcome(reply: AppendReply, previous: Option<RaftLogId>, last: Option<RaftLogId>) -> Answer {
    wire::from_append_reply(reply, previous, last).map_err(malformed)
}

fn unreachable(error: impl Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error.to_string()))
}

fn malformed(error: Malformed) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(error.to_string()))
}
