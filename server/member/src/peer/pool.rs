//! Connections to the other members, made on first use and again after they broke.
//!
//! Each member has one connection per purpose ([`Lane`]): a snapshot must not delay entries, nor entries a heartbeat.
//! Calls have deadlines, so that no caller waits for a peer that does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use kvd_config::Url;
use kvd_core::ids::{Incarnation, MemberId};
use kvd_net::shutdown::Shutdown;
use kvd_net::transport::BoxIo;
use kvd_proto::peer::peer_client::PeerClient;
use kvd_proto::peer::{HelloReply, HelloRequest};
use kvd_telemetry::metrics::PeerMeters;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use super::address::Address;
use super::dialer::Dialer;
use super::identity::{self, Identity, OTHER_CLUSTER, OUTDATED, PREVIOUS_MINOR, PROTOCOL};
use super::line::{self, Line};
use super::suspicion::Suspicion;
use crate::limits::{PEER_CONNECT_TIMEOUT, PEER_MESSAGE_BYTES_MAX};

/// How long a host may take to accept a connection. Its operating system does that, however slow the member is.
const ACCEPTS: Duration = Duration::from_millis(300);

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Log entries.
    Entries,
    /// Heartbeats, votes.
    Heartbeats,
    /// Snapshots and fetched state.
    Snapshots,
    /// Requests that clients wait for: proposals, read indexes, leases. They are served by a runtime that serves
    /// clients.
    Requests,
    /// Calls that members make for themselves.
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
    own: Identity,
    /// The peer URLs that this member tells others.
    own_urls: Vec<String>,
    pub(super) dialer: Dialer,
    /// Empty until this member's state is open.
    pub(super) directory: OnceLock<Directory>,
    reached: Mutex<Reached>,
    /// Begun as soon as another member says that this one was removed.
    removed: Shutdown,
    meters: PeerMeters,
}

/// How the other members are reached.
#[derive(Default)]
pub(super) struct Reached {
    pub(super) addresses: BTreeMap<MemberId, Address>,
    pub(super) suspicions: BTreeMap<MemberId, Suspicion>,
    /// By member and purpose, with the URLs for which each was made.
    channels: BTreeMap<(MemberId, Lane), (Vec<String>, Channel)>,
    /// The members that were last heard with a release before the previous one.
    outdated: BTreeSet<MemberId>,
    /// The result of the last greeting of each member.
    standings: BTreeMap<MemberId, Standing>,
}

/// How another member regards this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It does not respond, or does not know this data directory.
    #[default]
    Unknown,
    /// It counts this member, with this data directory, among the members.
    Accepted,
    /// It belongs to another cluster.
    Foreign,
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
    let causes = std::iter::successors(status.source(), |error| (*error).source());
    causes
        .last()
        .map_or_else(|| format!("{} ({:?})", status.message(), status.code()), ToString::to_string)
}

impl Peers {
    pub(crate) fn new(
        own: Identity,
        own_urls: Vec<String>,
        dialer: Dialer,
        meters: PeerMeters,
    ) -> Self {
        let (directory, reached, removed) = (OnceLock::new(), Mutex::default(), Shutdown::new());
        let inner = SharedPeers { own, own_urls, dialer, directory, reached, removed, meters };
        Self { inner: Arc::new(inner) }
    }

    /// Metrics of the traffic between members.
    pub(crate) fn meters(&self) -> &PeerMeters {
        &self.inner.meters
    }

    /// Returns once another member said that this one was removed from the cluster.
    pub(crate) async fn told_removed(&self) {
        self.inner.removed.begun().await;
    }

    /// Whether another member said that this one was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.inner.removed.is_begun()
    }

    /// Notes that this member found its own removal in its log.
    pub(crate) fn note_removed(&self) {
        line::note(&self.inner.removed);
    }

    /// From now on requests name the data directory with which their receiver was published, so that a member that lost
    /// its disk cannot answer under its old id. They also go to the receiver's current address.
    pub(crate) fn insist_on(&self, directory: Directory) {
        let _set_twice = self.inner.directory.set(directory);
    }

    /// Drops connections to members that were removed from the cluster.
    pub(crate) fn keep(&self, is_member: impl Fn(MemberId) -> bool) {
        let mut reached = self.reached();
        reached.channels.retain(|(member, _), _| is_member(*member));
        reached.addresses.retain(|member, _| is_member(*member));
        reached.outdated.retain(|member| is_member(*member));
        reached.standings.retain(|member, _| is_member(*member));
        reached.suspicions.retain(|member, _| is_member(*member));
    }

    /// Has the next gRPC calls to a member connect anew.
    pub(crate) fn drop_channels(&self, member: MemberId) {
        self.reached().channels.retain(|(to, _), _| *to != member);
    }

    /// A client for one member and purpose, connected when first used.
    pub(crate) fn client(&self, to: MemberId, urls: &[String], lane: Lane) -> Client {
        let urls = self.address(to, urls);
        let mut reached = self.reached();
        let channel = match reached.channels.get(&(to, lane)) {
            Some((known, channel)) if *known == urls => channel.clone(),
            _ => {
                let channel = connect_lazily(&self.inner.dialer, &urls);
                reached.channels.insert((to, lane), (urls, channel.clone()));
                channel
            }
        };
        drop(reached);
        client(channel, self.inner.removed.clone())
    }

    /// A client for requests that clients wait for, at the member's current address.
    pub(crate) fn client_of(&self, member: MemberId) -> Client {
        self.client(member, &[], Lane::Requests)
    }

    /// Asks a member who it is and what it knows about this one. A host that is switched off is given up sooner than a
    /// member that is slow.
    pub(crate) async fn greet(
        &self,
        member: MemberId,
        urls: &[String],
        limit: Duration,
    ) -> Result<HelloReply, CallError> {
        if !accepts(&self.inner.dialer, &self.address(member, urls)).await {
            return Err(CallError::NotSent(io::Error::other("it accepts no connection")));
        }
        let reply = self.hello(member, urls, self.greeting(), limit).await?;
        if reply.removed {
            self.note_removed();
        }
        Ok(reply)
    }

    /// Asks a member for its version and its health, which it tells without its disk.
    pub(crate) async fn ask(
        &self,
        member: MemberId,
        urls: &[String],
        limit: Duration,
    ) -> Result<HelloReply, CallError> {
        let greeting = HelloRequest { peer_urls: Vec::new(), ..self.greeting() };
        self.hello(member, urls, greeting, limit).await
    }

    async fn hello(
        &self,
        member: MemberId,
        urls: &[String],
        greeting: HelloRequest,
        limit: Duration,
    ) -> Result<HelloReply, CallError> {
        let mut client = self.client(member, urls, Lane::Calls);
        let reply = within(limit, client.hello(self.request(member, greeting))).await;
        let own = self.inner.own.incarnation;
        let standing = match &reply {
            Ok(reply) if reply.known_incarnation == own.0 && !reply.removed => Standing::Accepted,
            Err(CallError::Refused(why)) if why.starts_with(OTHER_CLUSTER) => Standing::Foreign,
            _ => Standing::Unknown,
        };
        self.reached().standings.insert(member, standing);
        reply.inspect(|reply| self.heard_version(member, reply.protocol_minor))
    }

    /// Whether any other member accepted this one when it was last greeted.
    pub(crate) fn is_accepted(&self) -> bool {
        let is_other = |member: &MemberId| *member != self.inner.own.member_id;
        let standings = &self.reached().standings;
        standings.iter().any(|(member, it)| is_other(member) && *it == Standing::Accepted)
    }

    /// How a member regarded this one when it was last greeted.
    pub(crate) fn standing_with(&self, member: MemberId) -> Standing {
        self.reached().standings.get(&member).copied().unwrap_or_default()
    }

    /// Notes a member's minor version of the protocol.
    pub(crate) fn heard_version(&self, member: MemberId, minor: u32) {
        if minor >= PREVIOUS_MINOR {
            self.reached().outdated.remove(&member);
        } else if self.reached().outdated.insert(member) {
            tracing::warn!(%member, "this member is refused: it runs {OUTDATED}");
        }
    }

    /// Refuses a member that was last heard with a release before the previous one. It would stop at newer entries.
    pub(crate) fn check_release(&self, member: MemberId) -> Result<(), Status> {
        match self.reached().outdated.contains(&member) {
            true => Err(Status::failed_precondition(format!("member {member} runs {OUTDATED}"))),
            false => Ok(()),
        }
    }

    /// Why a member does not answer, in words for the operator.
    pub(crate) async fn why(&self, member: MemberId) -> String {
        let urls = self.address(member, &[]);
        let parsed: Vec<Url> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        let connected = tokio::time::timeout(ACCEPTS, self.inner.dialer.knock_any(&parsed)).await;
        let reason = match connected {
            Ok(Ok(())) => match self.greet(member, &urls, PEER_CONNECT_TIMEOUT).await {
                Ok(reply) if reply.repairs_log => "it repairs its log".to_owned(),
                Ok(reply) if reply.protocol_minor < PREVIOUS_MINOR => format!("it runs {OUTDATED}"),
                Ok(_greeted) => "it answers".to_owned(),
                Err(error) => error.to_string(),
            },
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "its host accepts no connection".to_owned(),
        };
        format!("{}: {reason}", urls.join(","))
    }

    pub(super) fn reached(&self) -> MutexGuard<'_, Reached> {
        // A panic aborts the process; either way the content is whole.
        self.inner.reached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a connection that nothing else uses.
    pub(super) async fn connect(&self, to: MemberId, urls: &[String]) -> io::Result<BoxIo> {
        let urls = self.address(to, urls);
        let urls: Vec<Url> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        self.inner.dialer.connect_any(&urls).await
    }

    /// See [`Self::told_removed`].
    pub(super) fn removal(&self) -> &Shutdown {
        &self.inner.removed
    }

    pub(super) fn greeting(&self) -> HelloRequest {
        let (protocol_major, protocol_minor) = PROTOCOL;
        let peer_urls = self.inner.own_urls.clone();
        HelloRequest { protocol_major, protocol_minor, peer_urls }
    }

    /// A request signed with this member's identity.
    pub(crate) fn request<T>(&self, to: MemberId, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let known = self.inner.directory.get().and_then(|known| (known.incarnation)(to));
        identity::sign(&mut request, &self.inner.own, to, known);
        request
    }
}

/// A separate client, for a process that belongs to no cluster yet, connected on first use.
pub(crate) fn stranger(dialer: &Dialer, urls: &[String]) -> Client {
    client(connect_lazily(dialer, urls), Shutdown::new())
}

/// Whether a host behind one of these URLs accepts connections: it does so within a moment, or never.
pub(crate) async fn accepts(dialer: &Dialer, urls: &[String]) -> bool {
    let urls: Vec<Url> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    let connected = tokio::time::timeout(ACCEPTS, dialer.knock_any(&urls)).await;
    connected.is_ok_and(|connected| connected.is_ok())
}

fn client(channel: Channel, removed: Shutdown) -> Client {
    PeerClient::new(Line::new(channel, removed))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

fn connect_lazily(dialer: &Dialer, urls: &[String]) -> Channel {
    let dialer = dialer.clone();
    let urls: Arc<[Url]> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    let connector = tower::service_fn(move |_uri: http::Uri| {
        let (dialer, urls) = (dialer.clone(), Arc::clone(&urls));
        async move { dialer.connect_any(&urls).await.map(TokioIo::new) }
    });
    // This URI is a placeholder: the connector knows the addresses.
    Endpoint::from_static("http://member")
        .connect_timeout(PEER_CONNECT_TIMEOUT)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(2))
        .initial_stream_window_size(Some(4 << 20))
        .initial_connection_window_size(Some(8 << 20))
        .connect_with_connector_lazy(connector)
}

impl CallError {
    /// Whether the peer has certainly not acted on the request, so that it may be sent again.
    pub(crate) fn had_no_effect(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Refused(_))
    }
}

impl From<Status> for CallError {
    /// Sorts a failed call by whether the peer may have seen it.
    fn from(status: Status) -> Self {
        let mut source = status.source();
        while let Some(error) = source {
            if error.is::<tonic::ConnectError>() {
                return Self::NotSent(io::Error::other(format!("{status}: {error}")));
            }
            source = error.source();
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
