//! The client's side of TLS.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::ClientConfig;
use rustls::SignatureScheme;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::certificate::Certificate;
use crate::chain::{Trusted, Warning};
use crate::files::{FileError, Identity, Source};
use crate::live::{Certificates, Expiry, Live, Refreshed};
use crate::protocol::Protocol;
use crate::refusal::{End, Own, Refusal};
use crate::verify::{Allowed, Checks, Trust, own_fault};

/// How a client identifies itself, and which servers it accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientSettings {
    /// The authorities that sign the certificates of servers; `None` for those of the operating system.
    pub authorities: Option<Source>,
    /// The client's certificate and key.
    pub identity: Option<Identity>,
    /// The name that a server's certificate must have, instead of the one in the address.
    pub server_name: Option<String>,
    /// Whom the certificates of servers must belong to.
    pub allowed: Allowed,
    /// Whether any certificate is accepted. The connection is then encrypted, but may be with an impostor.
    pub skips_verification: bool,
    /// Versions and cipher suites.
    pub protocol: Protocol,
}

/// Makes encrypted connections.
pub struct Connector {
    live: Live<Side>,
    server_name: Option<String>,
}

/// The settings that a connector makes from its files.
#[derive(Debug)]
struct Side {
    /// Each connection puts its own checks into a copy.
    config: ClientConfig,
    key: Option<Arc<CertifiedKey>>,
    /// `None` if any server is accepted.
    trust: Option<Arc<Trust>>,
}

/// Presents the same certificate to every server that asks for one.
#[derive(Debug)]
struct Always(Arc<CertifiedKey>);

impl ResolvesClientCert for Always {
    fn resolve(
        &self,
        _authorities: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl Connector {
    /// Reads the files.
    pub fn new(settings: ClientSettings) -> Result<Self, FileError> {
        let identity = settings.identity.clone();
        let (certificate, key) = identity.map(|own| (own.certificate, own.key)).unzip();
        let certificates =
            Certificates { chain: certificate, authorities: settings.authorities.clone() };
        let server_name = settings.server_name.clone();
        let live = Live::new(certificates, key.into_iter().collect(), move || settings.read())?;
        Ok(Self { live, server_name })
    }

    /// Encrypts a connection to `host`, a name or an address.
    pub async fn connect<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        io: T,
    ) -> Result<Encrypted<T>, Refusal> {
        let host = self.server_name.as_deref().unwrap_or(host);
        // The library sends no name for an address. The checks have the host as it is.
        let name = ServerName::try_from(host.to_owned()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let side = self.live.current();
        let checks = Checks::new(side.trust.clone(), End::Server, Some(host));
        let mut config = side.config.clone();
        config.dangerous().set_certificate_verifier(Arc::<Checks>::clone(&checks));
        match TlsConnector::from(Arc::new(config)).connect(name, io).await {
            Ok(io) => Ok(Encrypted { io, side }),
            Err(error) => Err(checks
                .take_found()
                .refusal
                .unwrap_or_else(|| Refusal::of(&error, End::Server, || side.own()))),
        }
    }

    /// Reads the files again if they have changed. New connections then use them.
    pub fn refresh(&self) -> Refreshed {
        self.live.refresh()
    }

    /// The certificate that servers get from this client.
    #[must_use]
    pub fn certificate(&self) -> Option<Certificate> {
        Certificate::parse(self.live.current().key.as_ref()?.cert.first()?)
    }

    /// Whether [`Self::refresh`] can find a change.
    #[must_use]
    pub fn has_files(&self) -> bool {
        self.live.has_files()
    }

    /// When the client's certificates and those of the authorities expire.
    #[must_use]
    pub fn expiries(&self) -> Vec<Expiry> {
        self.live.findings().expiries
    }

    /// The warnings about the client's certificates and those of the authorities.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        self.live.findings().warnings
    }
}

impl Side {
    fn own(&self) -> Own {
        let Some(key) = &self.key else { return Own::Missing };
        own_fault(&key.cert, End::Client, self.trust.as_deref()).map_or(Own::Sound, Own::Faulty)
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

/// A connection to a server. An error that holds a [`Refusal`] means that the server refused the client after the
/// client's part of the handshake, as TLS 1.3 allows. If nothing was read before, the server has processed nothing.
#[derive(Debug)]
pub struct Encrypted<T> {
    io: TlsStream<T>,
    side: Arc<Side>,
}

impl<T> Encrypted<T> {
    /// The server's certificate, and those of the authorities that it sent.
    #[must_use]
    pub fn server(&self) -> Vec<Certificate> {
        let certificates = self.io.get_ref().1.peer_certificates().unwrap_or_default();
        certificates.iter().filter_map(|der| Certificate::parse(der)).collect()
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for Encrypted<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, into).map_err(|error| {
            Refusal::in_answer(&error, || self.side.own()).map_or(error, io::Error::from)
        })
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Encrypted<T> {
    crate::delegate_writes!(io);
}

impl ClientSettings {
    fn read(&self) -> Result<Side, FileError> {
        let given = Source::Text(Arc::default());
        let about = self.authorities.as_ref().unwrap_or(&given);
        let builder = ClientConfig::builder_with_provider(self.protocol.provider())
            .with_protocol_versions(&self.protocol.versions())
            .map_err(|error| about.error(error.to_string()))?;
        let authorities = (!self.skips_verification)
            .then(|| Trusted::read(self.authorities.as_ref()))
            .transpose()?;
        let trust =
            authorities.map(|all| Arc::new(Trust::new(all, BTreeSet::new(), self.allowed.clone())));
        let builder = builder.dangerous().with_custom_certificate_verifier(Checks::new(
            trust.clone(),
            End::Server,
            None,
        ));
        let key = self.identity.as_ref().map(Identity::load).transpose()?;
        let mut config = match key.clone() {
            None => builder.with_no_client_auth(),
            Some(key) => builder.with_client_cert_resolver(Arc::new(Always(key))),
        };
        // The library speaks HTTP/2 only.
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Side { config, key, trust })
    }
}
