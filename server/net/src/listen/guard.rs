//! Decides at the beginning of a connection whether it may go on: encrypted ports accept only TLS from clients whose
//! certificates are valid, other ports accept only connections without TLS. A port may be both.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use kvd_config::Url;
use kvd_telemetry::metrics::TlsMeters;
use kvd_tls::{Accepted, Acceptor, Cause, Certificate, Refusal};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::OwnedSemaphorePermit;

use super::begun::{Begun, Speech};
use super::connections_max;
use super::farewell::farewell;
use super::handshakes::Handshakes;
use super::limits::{HANDSHAKE_DEADLINE, LINGER_DEADLINE};
use super::origin;
use super::refusals::Refusals;
use super::{HandshakeThread, Services};
use crate::Client;
use crate::encryption::warn_of;
use crate::transport::{BoxFuture, BoxIo};

/// The ports of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// For clients and for metrics.
    Client,
    /// For members.
    Peer,
}

impl Endpoint {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
        }
    }
}

/// Checks whether a certificate is a member's. If it is not, returns the reason, and the services that tell the client.
pub type Screen =
    Arc<dyn Fn(Certificate) -> BoxFuture<'static, Option<(Refusal, Services)>> + Send + Sync>;

/// Decides which connections the ports of one kind accept.
#[derive(Clone)]
pub struct Guard {
    tls: Option<Arc<Acceptor>>,
    /// Whether an encrypted port also serves connections without TLS.
    pub(super) takes_plain: bool,
    /// Whether a client's certificate must be valid for the address that the client connects from.
    checks_origin: bool,
    /// Decides whether a certificate is a member's, if only members may connect.
    pub(super) members: Option<Screen>,
    handshakes: Arc<Handshakes>,
    thread: HandshakeThread,
    refusals: Arc<Refusals>,
    meters: TlsMeters,
}

/// A connection that is ready for its first request.
pub(super) struct Admitted {
    pub(super) begun: Begun,
    pub(super) client: Client,
    /// If the client may only learn why it is refused: the services that tell it, in place of the port's.
    pub(super) refusing: Option<Services>,
}

impl Guard {
    /// Without `tls`, no port can be encrypted.
    pub fn new(
        endpoint: Endpoint,
        tls: Option<Arc<Acceptor>>,
        checks_origin: bool,
        meters: TlsMeters,
    ) -> Self {
        let handshakes = Arc::new(Handshakes::new(connections_max()));
        let refusals = Arc::new(Refusals::new(endpoint, meters.clone()));
        let thread = HandshakeThread::Same;
        Self {
            tls,
            takes_plain: false,
            checks_origin,
            members: None,
            handshakes,
            thread,
            refusals,
            meters,
        }
    }

    /// Has this thread compute the handshakes.
    #[must_use]
    pub fn with_handshakes_on(self, thread: HandshakeThread) -> Self {
        Self { thread, ..self }
    }

    /// The guard of the port with this URL; `None` if the URL asks for encryption and there is none.
    pub(super) fn of(&self, url: &Url) -> Option<Self> {
        if !url.is_encrypted() {
            return Some(Self { tls: None, ..self.clone() });
        }
        self.tls.is_some().then(|| self.clone())
    }

    /// Returns `None` if the connection was refused or has ended.
    pub(super) async fn admit(
        &self,
        io: BoxIo,
        from: Option<SocketAddr>,
        permit: OwnedSemaphorePermit,
    ) -> Option<Admitted> {
        let address = from.map(|from| from.ip());
        let admitted = match &self.tls {
            None => Ok(self.admit_plain(io, from, permit).await.map(|begun| (begun, None))),
            Some(tls) if self.takes_plain => match Begun::read(io, Some(permit)).await? {
                begun if begun.speech() == Speech::Tls => {
                    self.admit_encrypted(tls, Box::new(begun), address, None).await
                }
                begun => Ok(Some((begun, None))),
            },
            Some(tls) => self.admit_encrypted(tls, io, address, Some(permit)).await,
        };
        let Refused { refusal, io } = match admitted {
            Ok(admitted) => {
                let (begun, certificate) = admitted?;
                let refusing = self.refuse_stranger(certificate.as_ref(), from).await;
                let common_name = certificate.map(|certificate| certificate.common_name);
                let common_name = common_name.filter(|name| !name.is_empty());
                let client = Client { address, common_name, connection: begun.connection.clone() };
                return Some(Admitted { begun, client, refusing });
            }
            Err(refused) => refused,
        };
        self.refusals.note(&refusal, from);
        if let Some(io) = io {
            let told = self.dismiss(io, &refusal.text);
            let _told_or_not = tokio::time::timeout(LINGER_DEADLINE, told).await;
        }
        None
    }

    /// The services for a client that is no member, at a port for members.
    async fn refuse_stranger(
        &self,
        certificate: Option<&Certificate>,
        from: Option<SocketAddr>,
    ) -> Option<Services> {
        let screen = self.members.as_ref()?;
        let (refusal, refusing) = screen(certificate?.clone()).await?;
        self.refusals.note(&refusal, from);
        Some(refusing)
    }

    async fn admit_plain(
        &self,
        io: BoxIo,
        from: Option<SocketAddr>,
        permit: OwnedSemaphorePermit,
    ) -> Option<Begun> {
        let begun = Begun::read(io, Some(permit)).await?;
        if begun.speech() == Speech::Tls {
            let text =
                "the client speaks TLS, but this port does not: use http instead of https there";
            // Goes on, because the answer to a malformed request tells the client the same.
            self.refusals.note(&Refusal::new(Cause::Tls, text), from);
        }
        Some(begun)
    }

    async fn admit_encrypted(
        &self,
        tls: &Arc<Acceptor>,
        io: BoxIo,
        from: Option<IpAddr>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Option<(Begun, Option<Certificate>)>, Refused> {
        let Some(mut turn) = self.handshakes.begin(from) else {
            let text = "too many clients have begun a handshake and not finished it";
            return Err(Refusal::new(Cause::TooMany, text).into());
        };
        let handshake = self.thread.run(shake_hands(Arc::clone(tls), io, permit));
        let accepted = tokio::select! {
            accepted = tokio::time::timeout(HANDSHAKE_DEADLINE, handshake) => accepted,
            () = turn.is_taken() => {
                let text = "the handshake was given up, because others wait for their turn";
                return Err(Refusal::new(Cause::TooMany, text).into());
            }
        };
        drop(turn);
        let accepted = accepted.map_err(|_elapsed| {
            let text =
                format!("the client did not finish the handshake within {HANDSHAKE_DEADLINE:?}");
            Refusal::new(Cause::TimedOut, text)
        })?;
        let no_thread =
            |error| Refusal::new(Cause::TooMany, format!("no thread for the handshake: {error}"));
        let accepted = accepted.map_err(no_thread)??;
        let Some(accepted) = accepted else { return Ok(None) };
        accepted.warnings.iter().for_each(|warning| warn_of(warning, &self.meters));
        let checked = match (&accepted.client, from) {
            (Some(certificate), Some(from)) if self.checks_origin => {
                origin::check(certificate, from).await
            }
            _ => Ok(()),
        };
        let begun = Begun::read(Box::new(accepted.io), None);
        let begun = match self.members {
            // Members speak at once. A silent client must not keep a connection that they need.
            Some(_) => tokio::time::timeout(HANDSHAKE_DEADLINE, begun).await.ok().flatten(),
            None => begun.await,
        };
        match checked {
            Ok(()) => Ok(begun.map(|begun| (begun, accepted.client))),
            Err(refusal) => Err(Refused { refusal, io: begun }),
        }
    }

    /// Tells the client why its connection ends, and waits until it has read that.
    async fn dismiss(&self, mut io: Begun, why: &str) {
        // A failed handshake has ended with an alert.
        if io.speech() != Speech::Tls {
            let _sent = io.write_all(&farewell(self.refusals.endpoint(), why)).await;
        }
        let _closed = io.shutdown().await;
        let _read = tokio::io::copy(&mut io, &mut tokio::io::sink()).await;
    }
}

/// A refused connection, if it is still open.
struct Refused {
    refusal: Refusal,
    io: Option<Begun>,
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        Self { refusal, io: None }
    }
}

/// Encrypts a connection; `None` if it ended before it sent anything.
async fn shake_hands(
    tls: Arc<Acceptor>,
    io: BoxIo,
    permit: Option<OwnedSemaphorePermit>,
) -> Result<Option<Accepted<Begun>>, Refused> {
    let Some(begun) = Begun::read(io, permit).await else { return Ok(None) };
    if begun.speech() != Speech::Tls {
        let text =
            "the client does not speak TLS, which this port needs: use https instead of http there";
        return Err(Refused { refusal: Refusal::new(Cause::Plaintext, text), io: Some(begun) });
    }
    let accepted = tls.accept(begun).await;
    accepted.map(Some).map_err(|(refusal, io)| Refused { refusal, io: Some(io) })
}
