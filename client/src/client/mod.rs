//! The client: its connections, the clients derived from it, and the attempts of a call.
//!
//! A call may need a login or a session for request ids, and each of these is a call itself.

mod attempts;
mod login;
mod once;
mod reading;
mod refresh;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::transport::Channel;

pub(crate) use self::attempts::Call;
pub(crate) use self::login::{Login, without_deadline};
use self::once::Sessions;
pub use self::reading::ReadingChannel;
use crate::balance::{Balance, Endpoint};
use crate::discover;
use crate::error::Error;
use crate::hub::Hub;
use crate::namespace::Namespace;
use crate::options::Options;

/// A client of one cluster. Clones share its connections.
///
/// The connections are driven by the tokio runtime in which the client was created. Keep that runtime running between
/// calls. If it stops, as a current-thread runtime does between two `block_on` calls, the client notices a broken
/// connection too late, and the next write ends with [`Error::Unknown`] although nothing happened.
#[derive(Clone)]
pub struct Client {
    options: Arc<Options>,
    balance: Arc<Balance>,
    watches: Arc<Hub>,
    namespace: Namespace,
    /// The user, if the client logs in.
    login: Option<Arc<Login>>,
    /// Source of request ids, if this client uses them.
    sessions: Option<Arc<Sessions>>,
    /// The trace that the calls belong to, if any.
    trace_id: Option<u128>,
    request_timeout: Duration,
}

impl Client {
    /// Connects, and waits until one endpoint has answered, so that wrong addresses are reported here.
    pub async fn connect(options: Options) -> Result<Self, Error> {
        let found = discover::first(&options).await?;
        let client = Self::starting_at(&found, options)?;
        client.any_status().await?;
        Ok(client)
    }

    /// Creates a client that connects at the first call and looks up endpoints in the background. Must be called within
    /// a tokio runtime.
    pub fn lazy(options: Options) -> Result<Self, Error> {
        Self::starting_at(&options.endpoints.clone(), options)
    }

    fn starting_at(endpoints: &[String], options: Options) -> Result<Self, Error> {
        let options = discover::expect_names(options);
        let balance = Balance::new(endpoints, &options)?;
        refresh::start(&balance, &options);
        Ok(Self::of(balance, options))
    }

    /// A client on existing connections.
    fn of(balance: Arc<Balance>, options: Options) -> Self {
        let request_timeout = options.request_timeout;
        let (watches, namespace, sessions, trace_id) = Default::default();
        let login =
            options.credentials.clone().map(|credentials| Arc::new(Login::new(credentials)));
        let options = Arc::new(options);
        Self { options, balance, watches, namespace, login, sessions, trace_id, request_timeout }
    }

    /// Returns this client with another deadline for its calls.
    #[must_use]
    pub fn with_timeout(&self, request_timeout: Duration) -> Self {
        Self { request_timeout, ..self.clone() }
    }

    /// Returns a client whose calls belong to this trace, by W3C Trace Context: the servers send it to their collector,
    /// and kvd's members tell each step ([`Client::steps`]). Draw a random id, or use that of your own trace.
    #[must_use]
    pub fn traced(&self, trace_id: u128) -> Self {
        Self { trace_id: Some(trace_id), ..self.clone() }
    }

    /// Returns a client that sees only the keys that begin with `prefix`, and sees them without the prefix. Namespaces
    /// can be nested.
    #[must_use]
    pub fn within(&self, prefix: impl AsRef<[u8]>) -> Self {
        Self { namespace: self.namespace.within(prefix.as_ref()), ..self.clone() }
    }

    /// Returns a client that sends all calls to `endpoint`. If this client has a connection to it, both share that
    /// connection.
    pub fn at(&self, endpoint: &str) -> Result<Self, Error> {
        let known = self.balance.endpoints().into_iter().find(|known| known.name == endpoint);
        let endpoint = match known {
            Some(known) => known,
            None => Arc::new(Endpoint::new(endpoint, &self.options)?),
        };
        let balance = Balance::at(endpoint, &self.options)?;
        Ok(Self { balance, ..self.without_watches() })
    }

    /// The endpoints that the client currently knows.
    pub fn endpoints(&self) -> impl Iterator<Item = String> + use<> {
        self.balance.endpoints().into_iter().map(|endpoint| endpoint.name.clone())
    }

    /// Replaces the endpoints. Endpoints that are in both lists keep their connections.
    pub fn set_endpoints<E: Into<String>>(
        &self,
        endpoints: impl IntoIterator<Item = E>,
    ) -> Result<(), Error> {
        let names: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        self.balance.replace(&names)
    }

    /// The channel that the next call would use, for gRPC services that this library does not wrap. Calls on this
    /// channel do not fail over to another endpoint. If the endpoint has a path, the caller must add it. For
    /// reads, [`Client::reading_channel`] does both.
    pub fn channel(&self) -> Channel {
        self.balance.pick().0.channel().channel
    }

    /// The watches of this client.
    pub(crate) fn hub(&self) -> &Hub {
        &self.watches
    }

    /// Returns this client with a watch hub of its own.
    pub(crate) fn without_watches(&self) -> Self {
        Self { watches: Arc::default(), ..self.clone() }
    }

    /// Returns this client without a user, as which it logs in.
    fn without_login(&self) -> Self {
        Self { login: None, ..self.clone() }
    }

    /// The user, if the client logs in.
    pub(crate) fn login(&self) -> Option<&Login> {
        self.login.as_deref()
    }

    /// Returns this client with request ids from `sessions`.
    fn with_sessions(&self, sessions: Arc<Sessions>) -> Self {
        Self { sessions: Some(sessions), ..self.clone() }
    }

    /// Source of request ids, if any.
    fn sessions(&self) -> Option<&Sessions> {
        self.sessions.as_deref()
    }

    /// The trace that the calls belong to, if any.
    fn trace_id(&self) -> Option<u128> {
        self.trace_id
    }

    /// The options that the client was created with.
    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// The part of the key space that this client sees.
    pub(crate) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// The endpoints.
    pub(crate) fn balance(&self) -> &Arc<Balance> {
        &self.balance
    }

    /// Time limit of each call.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// The deadline of a call that begins now.
    pub(crate) fn deadline(&self) -> Instant {
        let now = Instant::now();
        // If the clock cannot represent the deadline, the call has practically none.
        now.checked_add(self.request_timeout).unwrap_or(now + Duration::from_secs(1 << 30))
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints: Vec<String> = self.endpoints().collect();
        f.debug_struct("Client").field("endpoints", &endpoints).finish()
    }
}
