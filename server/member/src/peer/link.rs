//! Requests of one kind to one member, which responds in their order. Several may be in flight.
//!
//! A link uses [`Frames`] on a connection of its own. A member behind a proxy that passes only gRPC gets calls instead;
//! only this file knows the difference.

use futures_util::future::join_all;
use futures_util::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use kvd_core::ids::MemberId;
use kvd_proto::peer::{
    AppendReply, AppendRequest, LeaseRenewRequest, LeaseRenewalsReply, LeaseRenewalsRequest,
    ProposeReply, ProposeRequest, ReadIndexReply, ReadIndexRequest, Report,
};
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use sync_wrapper::SyncWrapper;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::frames::Frames;
use super::identity::PREVIOUS_MINOR;
use super::pool::{CallError, Client, Lane, Peers};
use super::upgrade::{APPENDS, PROPOSALS, READS, RENEWALS, REPORTS};
use crate::limits::APPENDS_UNDER_WAY_MAX;

/// An open link for requests of the type `Q`.
pub(crate) struct Link<Q: Linked> {
    transport: Transport<Q>,
    /// See [`Peers::sever`]. Only links for clients' requests have it: the others have short timeouts of their own.
    severed: Option<watch::Receiver<()>>,
}

enum Transport<Q: Linked> {
    Frames(Frames),
    Grpc { requests: mpsc::Sender<Q>, replies: SyncWrapper<Replies<Q>>, sent: Counter },
}

impl<Q: Linked> Link<Q> {
    /// Connects to a member. `urls` and `lane` are as for [`Peers::client`]. No request is sent yet, so after an error
    /// the caller may try again.
    pub(crate) async fn open(
        peers: &Peers,
        to: MemberId,
        urls: &[String],
        lane: Lane,
    ) -> Result<Self, CallError> {
        let severed = Some(peers.note_opening(to)).filter(|_| lane == Lane::Requests);
        let frames = peers.frames(to, urls, Q::PATH).await?;
        peers.note_opened(to);
        // An outdated member may accept frames too. A first report needs no question, because its reply has the version.
        let may_send =
            peers.minor_of(to).map_or(Q::PATH == REPORTS, |minor| minor >= PREVIOUS_MINOR);
        if frames.is_none() || !may_send {
            peers.ask(to, urls).await?;
            peers.check_release(to)?;
        }
        if let Some(frames) = frames {
            return Ok(Self { transport: Transport::Frames(frames), severed });
        }
        let callee = Callee { peers: peers.clone(), id: to, client: peers.client(to, urls, lane) };
        // `reply` empties the queue. Only appends are sent several times in a row without it.
        let (requests, queued) = mpsc::channel(APPENDS_UNDER_WAY_MAX);
        let replies = Q::over_grpc(callee, ReceiverStream::new(queued)).await?;
        let traffic = peers.meters().with(to);
        let replies = replies.inspect_ok(move |reply| {
            traffic.received.inc_by(reply.encoded_len() as u64);
        });
        let replies = SyncWrapper::new(replies.boxed());
        let transport = Transport::Grpc { requests, replies, sent: traffic.sent };
        Ok(Self { transport, severed })
    }

    /// A link on which these replies arrive.
    #[cfg(test)]
    pub(crate) fn with_replies(replies: mpsc::Receiver<Q::Reply>) -> Self {
        let replies = SyncWrapper::new(ReceiverStream::new(replies).map(Ok).boxed());
        let transport =
            Transport::Grpc { requests: mpsc::channel(1).0, replies, sent: Counter::default() };
        Self { transport, severed: None }
    }

    /// Whether the process at the other end honors the claims of forwarded proposals. Only a connection of the
    /// link's own proves that: gRPC connects anew unnoticed, perhaps to another release.
    pub(crate) fn honors_claims(&self) -> bool {
        matches!(self.transport, Transport::Frames(_))
    }

    /// Queues a request, which leaves while [`Self::reply`] waits.
    pub(crate) fn send(&mut self, request: Q) -> Result<(), CallError> {
        match &mut self.transport {
            Transport::Frames(frames) => {
                frames.put(&request);
                Ok(())
            }
            Transport::Grpc { requests, sent, .. } => {
                sent.inc_by(request.encoded_len() as u64);
                requests.try_send(request).map_err(|_closed| CallError::Closed)
            }
        }
    }

    /// The reply to the oldest request. Nothing is lost if the future is dropped.
    ///
    /// After an error that [had no effect](CallError::had_no_effect), the link goes on with the next request. After
    /// any other error, the outcome of all requests in flight is unknown, and the link must be dropped.
    pub(crate) async fn reply(&mut self) -> Result<Q::Reply, CallError> {
        let reply = async {
            match &mut self.transport {
                Transport::Frames(frames) => frames.next().await,
                Transport::Grpc { replies, .. } => replies.get_mut().next().await.transpose(),
            }
        };
        let reply = match &mut self.severed {
            None => reply.await,
            Some(severed) => tokio::select! {
                biased;
                reply = reply => reply,
                Ok(()) = severed.changed() => Ok(None),
            },
        };
        reply?.ok_or(CallError::Closed)
    }
}

/// A link to the current leader, for one request at a time.
pub(crate) struct LeaderLink<Q: Linked> {
    peers: Peers,
    /// The link to the leader that was asked last, while no reply is missing on it.
    idle: Option<(MemberId, Link<Q>)>,
}

impl<Q: Linked> LeaderLink<Q> {
    pub(crate) fn new(peers: Peers) -> Self {
        Self { peers, idle: None }
    }

    /// The leader's reply. After an error, or if the future is dropped, the next request opens another link.
    pub(crate) async fn ask(
        &mut self,
        leader: MemberId,
        request: Q,
    ) -> Result<Q::Reply, CallError> {
        let mut link = match self.idle.take().filter(|(to, _)| *to == leader) {
            Some((_, link)) => link,
            None => Box::pin(Link::open(&self.peers, leader, &[], Lane::Requests)).await?,
        };
        link.send(request)?;
        let reply = link.reply().await?;
        self.idle = Some((leader, link));
        Ok(reply)
    }
}

/// A request that travels on a [`Link`].
pub(crate) trait Linked: Message + Sized + 'static {
    type Reply: Message + Default + 'static;

    /// The path at which members accept frames with such requests.
    const PATH: &'static str;

    /// Sends the requests without frames.
    fn over_grpc(
        callee: Callee,
        requests: ReceiverStream<Self>,
    ) -> impl Future<Output = Result<Replies<Self>, Status>> + Send;
}

type Replies<Q> = BoxStream<'static, Result<<Q as Linked>::Reply, Status>>;

/// A member that frames do not reach.
#[derive(Clone)]
pub(crate) struct Callee {
    peers: Peers,
    id: MemberId,
    client: Client,
}

impl Callee {
    fn signed<T>(&self, message: T) -> Request<T> {
        self.peers.request(self.id, message)
    }

    /// Makes a call for each request, without waiting for the earlier ones.
    fn call_each<Q: Linked, F>(
        self,
        requests: ReceiverStream<Q>,
        call: impl Fn(Self, Q) -> F + Send + 'static,
    ) -> Replies<Q>
    where
        F: Future<Output = Result<Q::Reply, Status>> + Send + 'static,
    {
        requests.map(move |request| call(self.clone(), request)).buffered(usize::MAX).boxed()
    }
}

impl Linked for AppendRequest {
    type Reply = AppendReply;
    const PATH: &'static str = APPENDS;

    /// One call carries all, because the follower must get them in order.
    async fn over_grpc(
        mut to: Callee,
        requests: ReceiverStream<Self>,
    ) -> Result<Replies<Self>, Status> {
        Ok(to.client.append(to.signed(requests)).await?.into_inner().boxed())
    }
}

impl Linked for ProposeRequest {
    type Reply = ProposeReply;
    const PATH: &'static str = PROPOSALS;

    async fn over_grpc(
        to: Callee,
        requests: ReceiverStream<Self>,
    ) -> Result<Replies<Self>, Status> {
        Ok(to.call_each(requests, |mut to, request| async move {
            to.client.propose(to.signed(request)).await.map(Response::into_inner)
        }))
    }
}

impl Linked for ReadIndexRequest {
    type Reply = ReadIndexReply;
    const PATH: &'static str = READS;

    async fn over_grpc(
        to: Callee,
        requests: ReceiverStream<Self>,
    ) -> Result<Replies<Self>, Status> {
        Ok(to.call_each(requests, |mut to, request| async move {
            to.client.read_index(to.signed(request)).await.map(Response::into_inner)
        }))
    }
}

impl Linked for LeaseRenewalsRequest {
    type Reply = LeaseRenewalsReply;
    const PATH: &'static str = RENEWALS;

    /// Each lease needs a call of its own. If that fails, the lease has no result.
    async fn over_grpc(
        to: Callee,
        requests: ReceiverStream<Self>,
    ) -> Result<Replies<Self>, Status> {
        let renew = |mut to: Callee, id| async move {
            let reply = to.client.lease_renew(to.signed(LeaseRenewRequest { id })).await;
            reply.map(Response::into_inner).unwrap_or_default()
        };
        Ok(to.call_each(requests, move |to, request| {
            let renewals = join_all(request.ids.into_iter().map(|id| renew(to.clone(), id)));
            async { Ok(LeaseRenewalsReply { renewed: renewals.await }) }
        }))
    }
}

impl Linked for Report {
    type Reply = Self;
    const PATH: &'static str = REPORTS;

    async fn over_grpc(
        to: Callee,
        requests: ReceiverStream<Self>,
    ) -> Result<Replies<Self>, Status> {
        Ok(to.call_each(requests, |mut to, request| async move {
            to.client.exchange(to.signed(request)).await.map(Response::into_inner)
        }))
    }
}
