//! Answers the gRPC calls of other members: checks which member calls, and passes the request on.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{FuturesOrdered, Stream, StreamExt as _, TryStreamExt as _};
use kvd_proto::members::{ProgressReply, ProgressRequest};
use kvd_proto::peer;
use kvd_proto::peer::peer_server::Peer;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use kvd_member::limits::APPENDS_UNDER_WAY_MAX;
use kvd_member::peer_side::PeerSide;

/// The service between members.
pub(crate) struct PeerService {
    node: Arc<PeerSide>,
}

impl PeerService {
    /// Serves a node to its peers.
    pub(crate) fn new(node: Arc<PeerSide>) -> Self {
        Self { node }
    }
}

type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Peer for PeerService {
    type AppendStream = Replies<peer::AppendReply>;
    type FetchStateStream = Replies<peer::SnapshotChunk>;

    async fn hello(
        &self,
        request: Request<peer::HelloRequest>,
    ) -> Result<Response<peer::HelloReply>, Status> {
        let caller = self.node.greet(request.metadata())?;
        Ok(Response::new(self.node.hello(caller, request.into_inner())))
    }

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let caller = self.node.check(request.metadata())?;
        let traffic = self.node.traffic(caller.member_id);
        let (replies, stream) = mpsc::channel(APPENDS_UNDER_WAY_MAX);
        let node = Arc::clone(&self.node);
        let mut requests = request.into_inner();
        tokio::spawn(async move {
            let mut under_way = FuturesOrdered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(reply) = under_way.next() => {
                        let failed = Result::is_err(&reply);
                        traffic.sent.inc_by(Result::as_ref(&reply).map_or(0, peer::AppendReply::encoded_len) as u64);
                        if replies.send(reply).await.is_err() || failed {
                            break;
                        }
                    }
                    request = requests.message(), if under_way.len() < APPENDS_UNDER_WAY_MAX => {
                        let Ok(Some(request)) = request else { break };
                        traffic.received.inc_by(request.encoded_len() as u64);
                        under_way.push_back(node.append(request));
                    }
                }
            }
            node.hang_up();
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn vote(
        &self,
        request: Request<peer::VoteRequest>,
    ) -> Result<Response<peer::VoteReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.vote(request.into_inner()).await.map(Response::new)
    }

    async fn transfer_leader(
        &self,
        request: Request<peer::TransferLeaderRequest>,
    ) -> Result<Response<peer::TransferLeaderReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.transfer_leader(request.into_inner()).await.map(Response::new)
    }

    async fn end_term(
        &self,
        request: Request<peer::EndTermRequest>,
    ) -> Result<Response<peer::EndTermReply>, Status> {
        let caller = self.node.check(request.metadata())?.member_id;
        self.node.end_term(caller, request.into_inner()).await.map(Response::new)
    }

    async fn propose(
        &self,
        request: Request<peer::ProposeRequest>,
    ) -> Result<Response<peer::ProposeReply>, Status> {
        self.node.check(request.metadata())?;
        Ok(Response::new(self.node.propose(request.into_inner()).await?))
    }

    async fn change_members(
        &self,
        request: Request<peer::ChangeMembersRequest>,
    ) -> Result<Response<peer::Outcome>, Status> {
        self.node.check(request.metadata())?;
        Ok(Response::new(self.node.change_members(request.into_inner()).await?))
    }

    async fn members(
        &self,
        _request: Request<peer::MembersRequest>,
    ) -> Result<Response<peer::MembersReply>, Status> {
        Ok(Response::new(self.node.members()?))
    }

    async fn progress(
        &self,
        request: Request<ProgressRequest>,
    ) -> Result<Response<ProgressReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.progress().map(Response::new)
    }

    async fn read_index(
        &self,
        request: Request<peer::ReadIndexRequest>,
    ) -> Result<Response<peer::ReadIndexReply>, Status> {
        let caller = self.node.check(request.metadata())?.member_id;
        Ok(Response::new(self.node.read_index(caller, request.into_inner()).await?))
    }

    async fn lease_renew(
        &self,
        request: Request<peer::LeaseRenewRequest>,
    ) -> Result<Response<peer::LeaseRenewReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.lease_renew(request.into_inner()).await.map(Response::new)
    }

    async fn lease_time_to_live(
        &self,
        request: Request<peer::LeaseTimeToLiveRequest>,
    ) -> Result<Response<peer::LeaseTimeToLiveReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.lease_time_to_live(request.into_inner()).await.map(Response::new)
    }

    async fn state_hashes(
        &self,
        request: Request<peer::StateHashesRequest>,
    ) -> Result<Response<peer::StateHashesReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.state_hashes().map(Response::new)
    }

    async fn fetch_records(
        &self,
        request: Request<peer::FetchRecordsRequest>,
    ) -> Result<Response<peer::FetchRecordsReply>, Status> {
        let sent = self.node.traffic(self.node.check(request.metadata())?.member_id).sent;
        let reply = self.node.fetch_records(request.into_inner()).await?;
        sent.inc_by(reply.encoded_len() as u64);
        Ok(Response::new(reply))
    }

    async fn fetch_entries(
        &self,
        request: Request<peer::FetchEntriesRequest>,
    ) -> Result<Response<peer::FetchEntriesReply>, Status> {
        let sent = self.node.traffic(self.node.check(request.metadata())?.member_id).sent;
        let reply = self.node.fetch_entries(request.into_inner()).await?;
        sent.inc_by(reply.encoded_len() as u64);
        Ok(Response::new(reply))
    }

    async fn applied_entries(
        &self,
        request: Request<peer::AppliedEntriesRequest>,
    ) -> Result<Response<peer::AppliedEntriesReply>, Status> {
        let sent = self.node.traffic(self.node.check(request.metadata())?.member_id).sent;
        let reply = self.node.applied_entries(request.into_inner()).await?;
        sent.inc_by(reply.encoded_len() as u64);
        Ok(Response::new(reply))
    }

    async fn exchange(
        &self,
        request: Request<peer::Report>,
    ) -> Result<Response<peer::Report>, Status> {
        let caller = self.node.check(request.metadata())?.member_id;
        self.node.exchange(caller, request.into_inner()).map(Response::new)
    }

    async fn accounts(
        &self,
        request: Request<peer::AccountsRequest>,
    ) -> Result<Response<peer::AccountsReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.respondent()?.accounts(request.into_inner()).await.map(Response::new)
    }

    async fn survey(
        &self,
        request: Request<peer::SurveyRequest>,
    ) -> Result<Response<peer::SurveyReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.respondent()?.survey().await.map(Response::new)
    }

    async fn snapshot_base(
        &self,
        request: Request<peer::SnapshotBaseRequest>,
    ) -> Result<Response<peer::SnapshotBaseReply>, Status> {
        self.node.check(request.metadata())?;
        self.node.snapshot_base().map(Response::new)
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotChunk>>,
    ) -> Result<Response<peer::InstallSnapshotReply>, Status> {
        let leader = self.node.check(request.metadata())?.member_id;
        self.node.install_snapshot(leader, request.into_inner()).await.map(Response::new)
    }

    async fn fetch_state(
        &self,
        request: Request<peer::FetchStateRequest>,
    ) -> Result<Response<Self::FetchStateStream>, Status> {
        let sent = self.node.traffic(self.node.check(request.metadata())?.member_id).sent;
        let chunks = self.node.fetch_state(request.into_inner()).await?.inspect_ok(move |chunk| {
            sent.inc_by(chunk.data.len() as u64);
        });
        Ok(Response::new(Box::pin(chunks)))
    }
}
