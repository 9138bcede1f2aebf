//! Connections to the other members, made on first use and again after they broke.
//!
//! Each member has one connection per purpose ([`Lane`]): a snapshot must not delay entries, nor entries a heartbeat.
//! Calls have deadlines, so that no caller waits for a peer that does not answer.

use std::error::Error as _;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use kvd_core::ids::{Incarnation, LogId, MemberId};
use kvd_net::transport::BoxIo;
use kvd_proto::peer::peer_client::PeerClient;
use kvd_proto::peer::{HelloReply, HelloRequest};
use kvd_telemetry::metrics::PeerMeters;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use super::contact::Round;
use super::dialer::Dialer;
use super::identity::{self, Identity, PROTOCOL};
use super::line::{Line, Removal};
use super::table::Table;
use crate::limits::PEER_MESSAGE_BYTES_MAX;
use crate::presence::Presence;

const NO_HTTP2: &str = "the peer URL leads to a server without HTTP/2, such as a proxy for HTTP/1.1: let it pass TCP on";

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Log entries.
    Entries,
    /// Heartbeats.
    Heartbeats,
    /// Snapshots and fetched state.
    Snapshots,
    /// Requests that clients wait for: proposals, read indexes, leases. They are served by a runtime that serves
    /// clients.
    Requests,
    /// Votes, and other small calls that members make for themselves.
    Calls,
}

/// Looks up a member in this member's state.
type Told<T> = Box<dyn Fn(MemberId) -> Option<T> + Send + Sync>;

/// Looks members up in this member's state, once that is open.
pub(crate) struct Directory {
    /// The incarnation under which a member published itself.
    pub(crate) incarnation: Told<Incarnation>,
    /// The current peer URLs of a member, which may have changed since a caller learned them.
    pub(crate) peer_urls: Told<Vec<String>>,
}

/// A client for another member.
pub(crate) type Client = PeerClient<Line>;

/// All connections of this member.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(super) inner: Arc<SharedPeers>,
}

pub(super) struct SharedPeers {
    pub(super) own: Identity,
    /// The peer URLs that this member tells others.
    own_urls: Vec<String>,
    pub(super) dialer: Dialer,
    /// Empty until this member's state is open.
    pub(super) directory: OnceLock<Directory>,
    pub(super) table: Mutex<Table>,
    /// Changes after each probe.
    pub(super) probed: watch::Sender<()>,
    /// Changes when probes are wanted at once.
    pub(super) hurry: watch::Sender<Round>,
    presence: Presence,
    removed: Removal,
    meters: PeerMeters,
}

/// How a call to a peer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// Nothing was sent: no connection.
    #[error("no connection: {0}")]
    NotSent(io::Error),
    /// The peer refused the call, with this reason.
    #[error("refused: {0}")]
    Refused(String),
    /// The call broke off, or failed at the peer.
    #[error("no answer: {}", cause_of(.0))]
    Failed(Status),
    #[error("no answer: it closed the connection")]
    Closed,
    #[error("no answer: nothing within {0:?}")]
    Timeout(Duration),
}

/// The innermost cause; the status itself prints all layers of the transport as Rust values.
fn cause_of(status: &Status) -> String {
    let cause = causes(status).last().map(ToString::to_string);
    match cause.unwrap_or_else(|| format!("{} ({:?})", status.message(), status.code())) {
        // This is how a response of HTTP/1.1 looks when it is read as HTTP/2.
        cause if cause.contains("frame with invalid size") => NO_HTTP2.to_owned(),
        cause => cause,
    }
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(status.source(), |error| (*error).source())
}

impl Peers {
    pub(crate) fn new(
        own: Identity,
        own_urls: Vec<String>,
        dialer: Dialer,
        meters: PeerMeters,
    ) -> Self {
        let (directory, table, probed, hurry) = Default::default();
        let (presence, removed) = (Presence::new(), Removal::new());
        let inner = SharedPeers {
            own,
            own_urls,
            dialer,
            directory,
            table,
            probed,
            hurry,
            presence,
            removed,
            meters,
        };
        Self { inner: Arc::new(inner) }
    }

    /// The clock of the limits between members.
    pub(crate) fn presence(&self) -> &Presence {
        &self.inner.presence
    }

    /// Metrics of the traffic between members.
    pub(crate) fn meters(&self) -> &PeerMeters {
        &self.inner.meters
    }

    /// Returns once another member said that this one was removed from the cluster.
    pub(crate) async fn told_removed(&self) {
        self.inner.removed.signal.begun().await;
    }

    /// Whether another member said that this one was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.inner.removed.signal.is_begun()
    }

    /// Notes that this member found its own removal in its log.
    pub(crate) fn note_removed(&self) {
        self.inner.removed.note(None);
    }

    /// Whether this member, whose last entry this is, was removed by force in favour of a member that lacks it.
    pub(crate) fn is_ahead_of_forced(&self, last: LogId) -> bool {
        self.inner.removed.forced_after.get().is_some_and(|forced| last > *forced)
    }

    /// From now on requests name the data directory with which their receiver was published, so that a member that lost
    /// its disk cannot answer under its old id. They also go to the receiver's current address.
    pub(crate) fn insist_on(&self, directory: Directory) {
        let _set_twice = self.inner.directory.set(directory);
    }

    /// Has the next gRPC calls to a member connect anew.
    pub(crate) fn drop_channels(&self, member: MemberId) {
        self.change(member, |it| it.channels.clear());
    }

    /// A client for one member and purpose, connected when first used.
    pub(crate) fn client(&self, to: MemberId, urls: &[String], lane: Lane) -> Client {
        let urls = self.address(to, urls);
        let channel = self.change(to, |it| match it.channels.get(&lane) {
            Some((known, channel)) if *known == urls => channel.clone(),
            _ => {
                let channel = connect_lazily(&self.inner.dialer, &urls);
                it.channels.insert(lane, (urls, channel.clone()));
                channel
            }
        });
        client(channel, self.inner.removed.clone())
    }

    /// A client for requests that clients wait for, at the member's current address.
    pub(crate) fn client_of(&self, member: MemberId) -> Client {
        self.client(member, &[], Lane::Requests)
    }

    /// Waits for a member's response to a call that needs no other member.
    pub(crate) async fn call<T>(
        &self,
        to: MemberId,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, CallError> {
        let response = async { Ok(call.await?.into_inner()) };
        self.limit(self.timing_to(to).call(), response).await
    }

    /// Waits for the result of a step with another member. A pause of this process does not count.
    pub(crate) async fn limit<T>(
        &self,
        limit: Duration,
        step: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        self.presence().timeout(limit, step).await.ok_or(CallError::Timeout(limit))?
    }

    /// Asks a member who it is and what it knows about this one, and tells it this member's address.
    pub(crate) async fn greet(
        &self,
        member: MemberId,
        urls: &[String],
    ) -> Result<HelloReply, CallError> {
        self.look_up(member, urls).await;
        let reply = self.hello(member, urls, self.greeting()).await;
        // Such a proxy may pass frames on, so that reports arrive, but no votes.
        if matches!(&reply, Err(CallError::Failed(status)) if cause_of(status) == NO_HTTP2) {
            tracing::warn!(%member, urls = urls.join(","), "{NO_HTTP2}");
        }
        let reply = reply?;
        if reply.removed {
            self.inner.removed.note(reply.forced_after.and_then(super::wire::from_log_id));
        }
        Ok(reply)
    }

    /// Asks a member for its version.
    pub(super) async fn ask(&self, member: MemberId, urls: &[String]) -> Result<(), CallError> {
        let question = HelloRequest { peer_urls: Vec::new(), ..self.greeting() };
        self.hello(member, urls, question).await.map(drop)
    }

    async fn hello(
        &self,
        member: MemberId,
        urls: &[String],
        greeting: HelloRequest,
    ) -> Result<HelloReply, CallError> {
        let mut client = self.client(member, urls, Lane::Calls);
        let reply = self.call(member, client.hello(self.request(member, greeting))).await;
        let known = reply.as_ref().map(|it| if it.removed { 0 } else { it.known_incarnation });
        self.note_standing(member, known);
        reply.inspect(|reply| self.heard_version(member, reply.protocol_minor))
    }

    /// See [`Dialer::look_up`].
    pub(crate) async fn look_up(&self, member: MemberId, urls: &[String]) {
        self.inner.dialer.look_up(&self.address(member, urls)).await;
    }

    /// Opens a connection that nothing else uses.
    pub(super) async fn connect(&self, to: MemberId, urls: &[String]) -> io::Result<BoxIo> {
        self.inner.dialer.connect_any(&self.address(to, urls)).await
    }

    /// See [`Self::told_removed`].
    pub(super) fn removal(&self) -> &Removal {
        &self.inner.removed
    }

    pub(super) fn greeting(&self) -> HelloRequest {
        let (protocol_major, protocol_minor) = PROTOCOL;
        let peer_urls = self.inner.own_urls.clone();
        HelloRequest { protocol_major, protocol_minor, peer_urls, moved: Vec::new() }
    }

    /// A request signed with this member's identity.
    pub(crate) fn request<T>(&self, to: MemberId, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let known = self.inner.directory.get().and_then(|known| (known.incarnation)(to));
        identity::sign(&mut request, &self.inner.own, to, known);
        request
    }
}

/// Makes a call on a connection of its own, as a process does that belongs to no cluster yet.
pub(crate) async fn ask_stranger<T, F: Future<Output = Result<tonic::Response<T>, Status>>>(
    dialer: &Dialer,
    urls: &[String],
    call: impl FnOnce(Client) -> F,
) -> Result<T, CallError> {
    dialer.look_up(urls).await;
    within(dialer.timing.call(), call(client(connect_lazily(dialer, urls), Removal::new()))).await
}

fn client(channel: Channel, removed: Removal) -> Client {
    PeerClient::new(Line::new(channel, removed))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

fn connect_lazily(dialer: &Dialer, urls: &[String]) -> Channel {
    let (timing, dialer, urls) = (dialer.timing, dialer.clone(), Arc::<[String]>::from(urls));
    let connector = tower::service_fn(move |_uri: http::Uri| {
        let (dialer, urls) = (dialer.clone(), Arc::clone(&urls));
        async move { dialer.connect_any(&urls).await.map(TokioIo::new) }
    });
    // This URI is a placeholder: the connector knows the addresses.
    Endpoint::from_static("http://member")
        .connect_timeout(timing.call())
        .http2_keep_alive_interval(timing.election)
        .keep_alive_timeout(timing.call())
        .initial_stream_window_size(Some(4 << 20))
        .initial_connection_window_size(Some(8 << 20))
        .connect_with_connector_lazy(connector)
}

impl CallError {
    /// Whether the peer has certainly not acted on the request, so that it may be sent again.
    pub(crate) fn had_no_effect(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Refused(_))
    }

    /// Whether the peer's host has refused the connection.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self, Self::NotSent(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

impl From<Status> for CallError {
    /// Sorts a failed call by whether the peer may have seen it.
    fn from(status: Status) -> Self {
        if causes(&status).any(|error| error.is::<tonic::ConnectError>()) {
            let kind = causes(&status).find_map(|it| it.downcast_ref()).map(io::Error::kind);
            let kind = kind.unwrap_or(io::ErrorKind::Other);
            return Self::NotSent(io::Error::new(kind, cause_of(&status)));
        }
        match status.code() {
            tonic::Code::FailedPrecondition | tonic::Code::InvalidArgument => {
                Self::Refused(status.message().to_owned())
            }
            _ => Self::Failed(status),
        }
    }
}

/// Waits for an answer, until the deadline at most.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, CallError> {
    let response = tokio::time::timeout(limit, call).await;
    Ok(response.map_err(|_elapsed| CallError::Timeout(limit))??.into_inner())
}

/// Waits until a deadline; without one, for ever.
pub(crate) async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
