//! The server's side of TLS.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{NoClientAuth, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::certificate::Certificate;
use crate::files::{FileError, Identity, Source, Trusted};
use crate::live::{Expiry, Live, Refreshed};
use crate::protocol::Protocol;
use crate::refusal::{Cause, End, Refusal, explained};
use crate::verify::{Allowed, ClientChecks};

/// The protocols that a server offers by ALPN. Clients that ask for none are served, too.
const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// How a server identifies itself, and which clients it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerSettings {
    /// The server's certificate and key.
    pub identity: Identity,
    /// Which certificates clients need; `None` if they need none.
    pub clients: Option<Clients>,
    /// Versions and cipher suites.
    pub protocol: Protocol,
}

/// Which certificates clients need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clients {
    /// The authorities that sign them; `None` for those of the operating system.
    pub authorities: Option<Source>,
    /// List of revoked certificates.
    pub revoked: Option<Source>,
    /// Whom they must belong to.
    pub allowed: Allowed,
}

/// Accepts encrypted connections.
pub struct Acceptor {
    live: Live<Side>,
}

/// An encrypted connection that a client opened.
#[derive(Debug)]
pub struct Accepted<T> {
    /// The connection.
    pub io: TlsStream<T>,
    /// The client's certificate, which was checked; `None` if the server demands none.
    pub client: Option<Certificate>,
}

/// The settings that an acceptor makes from its files.
struct Side {
    config: Arc<ServerConfig>,
    /// The authority and the names in the server's certificate, for messages.
    own: String,
    /// The authorities of clients; empty if clients need no certificate.
    authorities: Vec<Certificate>,
}

/// Presents the same certificate to every client.
#[derive(Debug)]
struct Always(Arc<CertifiedKey>);

impl ResolvesServerCert for Always {
    fn resolve(&self, _hello: rustls::server::ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

impl Acceptor {
    /// Reads the files.
    pub fn new(settings: ServerSettings) -> Result<Self, FileError> {
        let (clients, identity) = (settings.clients.clone(), settings.identity.clone());
        let authorities = clients.as_ref().and_then(|clients| clients.authorities.clone());
        let revoked = clients.and_then(|clients| clients.revoked);
        let certificates = std::iter::once(identity.certificate).chain(authorities).collect();
        let others = std::iter::once(identity.key).chain(revoked).collect();
        Ok(Self { live: Live::new(certificates, others, move || settings.read())? })
    }

    /// Encrypts a connection that a client opened. If the client is refused, the connection is returned, so that the
    /// client can be given time to read the reason.
    pub async fn accept<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: T,
    ) -> Result<Accepted<T>, (Refusal, T)> {
        let side = self.live.current();
        let accepting = TlsAcceptor::from(Arc::clone(&side.config)).accept(io).into_fallible();
        let io = explained(accepting, End::Client).await.map_err(|(mut refusal, io)| {
            if refusal.cause == Cause::RefusedByOther {
                refusal.text = format!("{refusal} ({})", side.own);
            }
            (refusal, io)
        })?;
        let certificates = io.get_ref().1.peer_certificates();
        let client = certificates.and_then(|chain| Certificate::parse(chain.first()?));
        Ok(Accepted { io, client })
    }

    /// Reads the files again if they have changed. New connections then use them.
    pub fn refresh(&self) -> Refreshed {
        self.live.refresh()
    }

    /// Whether both servers demand certificates, and none that one of them accepts passes the other's authorities.
    #[must_use]
    pub fn is_separate_from(&self, other: &Self) -> bool {
        let (own, other) = (self.live.current(), other.live.current());
        let (own, other) = (&own.authorities, &other.authorities);
        let is_shared = |own: &Certificate| other.iter().any(|other| own.is_related_to(other));
        !own.is_empty() && !other.is_empty() && !own.iter().any(is_shared)
    }

    /// When the server's certificates and those of the authorities expire.
    #[must_use]
    pub fn expiries(&self) -> Vec<Expiry> {
        self.live.expiries()
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").field("own", &self.live.current().own).finish()
    }
}

impl ServerSettings {
    fn read(&self) -> Result<Side, FileError> {
        let about_file = |reason: String| self.identity.certificate.error(reason);
        let key = self.identity.load()?;
        let own = key.cert.first().and_then(|der| Certificate::parse(der));
        let own = own.map_or_else(String::new, |own| {
            format!("it was signed by {}, for {}", own.issuer, own.names().join(", "))
        });
        let builder = ServerConfig::builder_with_provider(self.protocol.provider())
            .with_protocol_versions(&self.protocol.versions())
            .map_err(|error| about_file(error.to_string()))?;
        let checks = self.clients.as_ref().map(Clients::read).transpose()?;
        let authorities = checks.iter().flat_map(ClientChecks::authorities).cloned().collect();
        let builder = match checks {
            None => builder.with_client_cert_verifier(Arc::new(NoClientAuth)),
            Some(checks) => builder.with_client_cert_verifier(Arc::new(checks)),
        };
        let mut config = builder.with_cert_resolver(Arc::new(Always(key)));
        config.alpn_protocols = ALPN.map(<[u8]>::to_vec).to_vec();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Side { config: Arc::new(config), own, authorities })
    }
}

impl Clients {
    fn read(&self) -> Result<ClientChecks, FileError> {
        let authorities = Trusted::read(self.authorities.as_ref())?;
        let revoked = self.revoked.as_ref().map_or(Ok(BTreeSet::new()), Source::revoked)?;
        Ok(ClientChecks::new(authorities, revoked, self.allowed.clone()))
    }
}
