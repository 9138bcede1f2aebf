//! The client's options.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

#[cfg(feature = "tls")]
use crate::tls::Tls;

/// Size of the largest message, in bytes; etcd's server has the same limit.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// How to reach a cluster. Start with [`Options::new`], then change the defaults as needed.
///
/// ```
/// use std::time::Duration;
/// use kvd_client::Options;
///
/// let options = Options::new(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"])
///     .request_timeout(Duration::from_secs(10))
///     .connect_timeout(Duration::from_millis(500));
/// ```
///
/// Endpoints that begin with `https` are encrypted; `Options::tls` says how.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// `host:port`, `http://host:port`, `https://host:port` or `unix:///path`, one for each member that the client may
    /// use. Behind a proxy, `https://host:port/m/NAME` is the member with that name. As in etcd's client, `:port`
    /// means this machine, `unix:path` and `unixs:path` need no slashes, and other parts of a URL are ignored.
    pub endpoints: Vec<String>,
    /// Encryption of connections. Endpoints without a scheme are encrypted if this is set.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,
    /// How the client proves who it is; `None` if its certificate or nothing does.
    pub credentials: Option<Credentials>,
    /// Whether lookups in DNS leave out endpoints that are not encrypted.
    pub discovers_encrypted_only: bool,
    /// Where to look for endpoints besides these.
    pub discovery: Discovery,
    /// Interval between endpoint lookups; a failed lookup is repeated sooner.
    pub discovery_interval: Duration,
    /// Whether the client uses the endpoint that answers soonest.
    pub prefers_nearest: bool,
    /// The DNS server to use instead of the system's.
    pub name_server: Option<SocketAddr>,
    /// Time limit for making one connection.
    pub connect_timeout: Duration,
    /// Time limit for one call, including all attempts and pauses.
    pub request_timeout: Duration,
    /// How long a read waits for an endpoint that is alive before it tries another; doubled at every attempt.
    pub attempt_timeout: Duration,
    /// If a call has no response after this time, the client checks that the endpoint is alive.
    pub silence_after: Duration,
    /// If an endpoint does not answer that check within this time, the client treats it as dead.
    pub silence_timeout: Duration,
    /// Interval between keep-alive pings on a connection with calls in flight.
    pub keep_alive_interval: Duration,
    /// If a ping is not answered within this time, the connection is closed.
    pub keep_alive_timeout: Duration,
    /// Size of the largest request of a call, in bytes. A larger one is refused without being sent.
    pub request_bytes_max: usize,
    /// Size of the largest response, in bytes. After a larger one, a read is refused, and a write's outcome is unknown.
    pub response_bytes_max: usize,
}

impl Options {
    /// Options for these endpoints. The timeouts are etcdctl's, except for the keep-alive interval: etcd's servers
    /// close connections that are pinged more often than every 5 s.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            #[cfg(feature = "tls")]
            tls: None,
            credentials: None,
            discovers_encrypted_only: false,
            discovery: Discovery::Fixed,
            discovery_interval: Duration::from_secs(30),
            prefers_nearest: false,
            name_server: None,
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            attempt_timeout: Duration::from_secs(1),
            silence_after: Duration::from_millis(300),
            silence_timeout: Duration::from_millis(400),
            keep_alive_interval: Duration::from_secs(6),
            keep_alive_timeout: Duration::from_secs(6),
            request_bytes_max: MESSAGE_BYTES_MAX,
            response_bytes_max: MESSAGE_BYTES_MAX,
        }
    }

    /// Sets the encryption of connections. Default: that of [`Tls::new`], for `https` endpoints only.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Logs in as a user. Default: no user, or the one in the client's certificate.
    #[must_use]
    pub fn user(self, name: impl Into<String>, password: impl Into<String>) -> Self {
        let (user, password) = (name.into(), password.into());
        Self { credentials: Some(Credentials::Password { user, password }), ..self }
    }

    /// Whether endpoints without a scheme are encrypted.
    pub(crate) fn has_tls(&self) -> bool {
        #[cfg(feature = "tls")]
        return self.tls.is_some();
        #[cfg(not(feature = "tls"))]
        false
    }

    /// Leaves out endpoints in DNS that are not encrypted. Default: all are used.
    #[must_use]
    pub fn discover_encrypted_only(self) -> Self {
        Self { discovers_encrypted_only: true, ..self }
    }

    /// Uses the endpoint that answers soonest, and measures again after each [`Self::discovery_interval`]. This makes
    /// serializable reads quicker if members are in several zones; other calls must still reach the leader. Default:
    /// clients spread evenly over all endpoints.
    #[must_use]
    pub fn prefer_nearest(self) -> Self {
        Self { prefers_nearest: true, ..self }
    }

    /// Sets where to look for endpoints. Default: only the given ones.
    #[must_use]
    pub fn discovery(self, discovery: Discovery) -> Self {
        Self { discovery, ..self }
    }

    /// Sets the interval between endpoint lookups. Default: 30 s.
    #[must_use]
    pub fn discovery_interval(self, discovery_interval: Duration) -> Self {
        Self { discovery_interval, ..self }
    }

    /// Sets the time limit for making one connection. Default: 2 s.
    #[must_use]
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Sets the time limit for one call, including all attempts and pauses. Default: 5 s.
    #[must_use]
    pub fn request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout, ..self }
    }

    /// Sets how long a read waits for an endpoint that is alive before it tries another; doubled at every attempt.
    /// Default: 1 s.
    #[must_use]
    pub fn attempt_timeout(self, attempt_timeout: Duration) -> Self {
        Self { attempt_timeout, ..self }
    }

    /// Sets after which time without a response the client checks that the endpoint is alive. Default: 300 ms.
    #[must_use]
    pub fn silence_after(self, silence_after: Duration) -> Self {
        Self { silence_after, ..self }
    }

    /// Sets how long the client waits for that check before it treats the endpoint as dead. Default: 400 ms.
    #[must_use]
    pub fn silence_timeout(self, silence_timeout: Duration) -> Self {
        Self { silence_timeout, ..self }
    }

    /// Sets the interval between keep-alive pings on a connection with calls in flight. Default: 6 s. etcd's servers
    /// close connections that are pinged more often than every 5 s.
    #[must_use]
    pub fn keep_alive_interval(self, keep_alive_interval: Duration) -> Self {
        Self { keep_alive_interval, ..self }
    }

    /// Sets how long a ping may stay unanswered before the connection is closed. Default: 6 s.
    #[must_use]
    pub fn keep_alive_timeout(self, keep_alive_timeout: Duration) -> Self {
        Self { keep_alive_timeout, ..self }
    }

    /// Sets the DNS server to use instead of the system's.
    #[must_use]
    pub fn name_server(self, name_server: SocketAddr) -> Self {
        Self { name_server: Some(name_server), ..self }
    }
}

/// Where the client finds its endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Discovery {
    /// Only the given endpoints.
    #[default]
    Fixed,
    /// All addresses (A and AAAA records) of the given host names.
    Addresses,
    /// The endpoints in the SRV records of a domain, as etcdctl looks them up: `_etcd-client-ssl._tcp.<domain>` for
    /// encrypted ones and `_etcd-client._tcp.<domain>` for the others. With a name, the service is
    /// `_etcd-client-ssl-<name>` or `_etcd-client-<name>`. No endpoint needs to be given.
    Service {
        /// The domain.
        domain: String,
        /// Part of the service's name.
        name: Option<String>,
    },
    /// The client addresses that the members advertise. The given endpoints are used until a member has answered, and
    /// again when no member answers.
    Members,
}

/// How a client proves who it is, besides its certificate.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Credentials {
    /// A user's name and password.
    Password {
        /// The name.
        user: String,
        /// The password.
        password: String,
    },
    /// A token that another program has issued.
    Token(String),
}

/// Leaves out passwords and tokens.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { user, .. } => write!(f, "Password({user:?})"),
            Self::Token(_) => f.write_str("Token"),
        }
    }
}
