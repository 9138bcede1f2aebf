//! The server's side of TLS.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::certificate::Certificate;
use crate::chain::{Trusted, Warning};
use crate::crypto::{CHEAP_GROUPS, COSTLY_GROUPS, HYBRID_GROUPS};
use crate::files::{FileError, Identity, Source};
use crate::hello::{Greeted, Hello, revealing};
use crate::live::{Certificates, Expiry, Live, Refreshed};
use crate::protocol::Protocol;
use crate::refusal::{Cause, End, Own, Refusal};
use crate::verify::{Allowed, Checks, Trust, own_fault};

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
    pub io: TlsStream<Greeted<T>>,
    /// The client's certificate, which was checked; `None` if the server demands none.
    pub client: Option<Certificate>,
    /// The warnings about that certificate and its authorities.
    pub warnings: Vec<Warning>,
}

/// The settings that an acceptor makes from its files.
struct Side {
    key: Arc<CertifiedKey>,
    protocol: Protocol,
    /// The authority and the names in the server's certificate, for messages.
    own: String,
    /// `None` if clients need no certificate.
    trust: Option<Arc<Trust>>,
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
        let certificates = Certificates { chain: Some(identity.certificate), authorities };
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
        let (io, hello) = Greeted::read(io).await;
        let checks = Checks::new(side.trust.clone(), End::Client, None);
        let config = match side.config(hello, Arc::clone(&checks)) {
            Ok(config) => Arc::new(config),
            Err(error) => {
                return Err((Refusal::new(Cause::Protocol, error.to_string()), io.into_inner()));
            }
        };
        let accepted = TlsAcceptor::from(config).accept(io).into_fallible().await;
        let found = checks.take_found();
        let mut io = accepted.map_err(|(error, io)| {
            (found.refusal.unwrap_or_else(|| side.explain(&error)), io.into_inner())
        })?;
        io.get_mut().0.settle();
        let certificates = io.get_ref().1.peer_certificates();
        let client = certificates.and_then(|chain| Certificate::parse(chain.first()?));
        Ok(Accepted { io, client, warnings: found.warnings })
    }

    /// Reads the files again if they have changed. New connections then use them.
    pub fn refresh(&self) -> Refreshed {
        self.live.refresh()
    }

    /// Whether both servers demand certificates, and none that one of them accepts passes the other's authorities.
    #[must_use]
    pub fn is_separate_from(&self, other: &Self) -> bool {
        let (own, other) = (self.live.current(), other.live.current());
        let (Some(own), Some(other)) = (&own.trust, &other.trust) else { return false };
        let is_shared = |own: &Trusted| {
            other.authorities.iter().any(|other| own.certificate.is_related_to(&other.certificate))
        };
        !own.authorities.iter().any(is_shared)
    }

    /// When the server's certificates and those of the authorities expire.
    #[must_use]
    pub fn expiries(&self) -> Vec<Expiry> {
        self.live.findings().expiries
    }

    /// The warnings about the server's certificates and those of the authorities.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        self.live.findings().warnings
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").field("own", &self.live.current().own).finish()
    }
}

impl ServerSettings {
    fn read(&self) -> Result<Side, FileError> {
        let key = self.identity.load()?;
        let own = key.cert.first().and_then(|der| Certificate::parse(der));
        let own = own.map_or_else(String::new, |own| {
            format!("it was signed by {}, for {}", own.issuer, own.names().join(", "))
        });
        let trust = self.clients.as_ref().map(Clients::read).transpose()?.map(Arc::new);
        Ok(Side { key, protocol: self.protocol.clone(), own, trust })
    }
}

impl Side {
    /// The library's settings for one client.
    fn config(&self, hello: Hello, checks: Arc<Checks>) -> Result<ServerConfig, rustls::Error> {
        let mut provider = CryptoProvider::clone(&self.protocol.provider());
        provider.kx_groups = match hello.has_cheap_group {
            true => CHEAP_GROUPS.to_vec(),
            false => [&COSTLY_GROUPS[..], &HYBRID_GROUPS].concat(),
        };
        if hello.hides_name {
            provider.cipher_suites = provider.cipher_suites.into_iter().map(revealing).collect();
        }
        let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&self.protocol.versions())?
            .with_client_cert_verifier(checks)
            .with_cert_resolver(Arc::new(Always(Arc::clone(&self.key))));
        config.alpn_protocols = ALPN.map(<[u8]>::to_vec).to_vec();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Explains a failed handshake in which the client's certificate was not at fault.
    fn explain(&self, error: &std::io::Error) -> Refusal {
        let own = || {
            own_fault(&self.key.cert, End::Server, self.trust.as_deref())
                .map_or(Own::Sound, Own::Faulty)
        };
        let mut refusal = Refusal::of(error, End::Client, own);
        if refusal.cause == Cause::RefusedByOther {
            refusal.text = format!("{refusal} ({})", self.own);
        }
        refusal
    }
}

impl Clients {
    fn read(&self) -> Result<Trust, FileError> {
        let authorities = Trusted::read(self.authorities.as_ref())?;
        let revoked = self.revoked.as_ref().map_or(Ok(BTreeSet::new()), Source::revoked)?;
        Ok(Trust::new(authorities, revoked, self.allowed.clone()))
    }
}
