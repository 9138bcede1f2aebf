//! openraft's network over the peer connections. Every call has a deadline: a peer that does not answer in time counts
//! as unreachable, and openraft backs off.

mod heartbeats;
mod pipeline;

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use kvd_core::ids::{LogId, MemberId};
use kvd_proto::peer::{AppendReply, AppendRequest};
use kvd_storage::log::RaftLog;
use kvd_telemetry::metrics::Traffic;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

use self::heartbeats::HeartbeatLink;
use super::payload::Malformed;
use super::server::may_be_elected;
use super::snapshot::{self, SnapshotData};
use super::types::{PeerNode, RaftLogId, RaftVote, TypeConfig};
use super::{SnapshotError, wire};
use crate::config::FreeBytes;
use crate::limits::{LOG_SLACK_BYTES, log_bytes_max};
use crate::peer::link::Link;
use crate::peer::pool::{CallError, Lane, Peers, within};

/// The outcome of each request. The stream ends after the first one that is not a full success.
type Answers<'a> = BoxStream<'a, Answer>;
type Answer = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Makes a client for each member.
pub(crate) struct NetworkFactory {
    pub(crate) peers: Peers,
    /// A follower that does not answer an append within this time counts as unreachable.
    pub(crate) append_timeout: Duration,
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
    free_bytes: FreeBytes,
    /// The end of the part to purge, in openraft's indexes, exclusive.
    upto: Arc<AtomicU64>,
}

impl Purging {
    pub(crate) fn new(log: RaftLog, free_bytes: FreeBytes) -> Self {
        Self { log, free_bytes, upto: Arc::default() }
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
        let is_too_large =
            |bytes| bytes > log_bytes_max(bytes, (self.free_bytes)()) + LOG_SLACK_BYTES;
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
            append_timeout: self.append_timeout,
            snapshot_sender: self.snapshot_sender.clone(),
            purging: self.purging.clone(),
            electable_from: self.electable_from,
            meters: self.peers.meters().with(MemberId(target)),
            link: None,
            heartbeats: HeartbeatLink::default(),
        }
    }
}

/// Sends calls to one member for one purpose.
pub(crate) struct Network {
    peers: Peers,
    target: MemberId,
    urls: Vec<String>,
    lane: Lane,
    append_timeout: Duration,
    snapshot_sender: snapshot::Sender,
    purging: Purging,
    electable_from: LogId,
    meters: Traffic,
    /// The open link for entries, while no request on it waits for an answer.
    link: Option<Link<AppendRequest>>,
    heartbeats: HeartbeatLink,
}

impl Network {
    fn append<'a>(
        &'a mut self,
        mut requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'a,
    ) -> Answers<'a> {
        if self.lane != Lane::Heartbeats {
            return self.pipeline(requests);
        }
        // openraft makes a stream for each heartbeat, and drops it after a timeout.
        let answer = async move { Some(self.heartbeat(requests.next().await?).await) };
        stream::once(answer).filter_map(std::future::ready).boxed()
    }

    fn open_link(&self) -> BoxFuture<'static, Result<Link<AppendRequest>, CallError>> {
        // TCP, TLS and the upgrade to frames take a round trip each.
        let limit = self.append_timeout * 3 / 2;
        let (peers, target, urls, lane) =
            (self.peers.clone(), self.target, self.urls.clone(), self.lane);
        Box::pin(async move {
            let opened = tokio::time::timeout(limit, Link::open(&peers, target, &urls, lane)).await;
            opened.map_err(|_elapsed| CallError::Timeout(limit))?
        })
    }

    async fn ask_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre_vote: bool,
        limit: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if !may_be_elected(request.last_log_id.as_ref(), self.electable_from) {
            return Err(unreachable("this member lacks entries that it once acknowledged"));
        }
        let message = self.peers.request(self.target, wire::to_vote(&request, pre_vote));
        let mut client = self.peers.client(self.target, &self.urls, Lane::Heartbeats);
        let reply = within(limit, client.vote(message)).await.map_err(unreachable)?;
        wire::from_vote_reply(reply).map_err(malformed)
    }
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotData;

    /// openraft itself only calls `stream_append`.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = stream::once(std::future::ready(request));
        let answer = self.append(request).next().await;
        let none = || Err(unreachable(CallError::Closed));
        answer.unwrap_or_else(none).map(Into::into)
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
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_vote(request, false, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_vote(request, true, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let client = self.peers.client(self.target, &self.urls, Lane::Snapshots);
        let sending = self.snapshot_sender.send(&self.peers, self.target, client, &vote, snapshot);
        // A receiver that does not read would pin the View, and compaction could not free what the View holds.
        let limit = option.hard_ttl();
        tokio::select! {
            sent = tokio::time::timeout(limit, sending) => {
                let sent = sent.unwrap_or(Err(SnapshotError::Timeout(limit)));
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
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = self.peers.request(self.target, wire::to_transfer(&request));
        let mut client = self.peers.client(self.target, &self.urls, Lane::Heartbeats);
        let call = client.transfer_leader(message);
        let reply = within(option.soft_ttl(), call).await.map_err(unreachable)?;
        if reply.refused.is_empty() {
            Ok(Ok(()))
        } else {
            Err(unreachable(CallError::Refused(reply.refused)))
        }
    }
}

/// Reads the reply to a request with the entries after `previous`, up to `last`.
fn outcome(reply: AppendReply, previous: Option<RaftLogId>, last: Option<RaftLogId>) -> Answer {
    match wire::from_append_reply(reply).map_err(malformed)? {
        // Without a previous entry there is nothing that the entries could conflict with.
        AppendEntriesResponse::Conflict if previous.is_none() => {
            Err(malformed(Malformed::Missing("previous entry")))
        }
        response => Ok(response.into_stream_result(previous, last)),
    }
}

fn unreachable(error: impl Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error.to_string()))
}

fn malformed(error: Malformed) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(error.to_string()))
}
