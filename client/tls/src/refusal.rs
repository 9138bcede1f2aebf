//! Why a connection was refused, in words that tell what to do.

use std::io;

use rustls::{AlertDescription, InvalidMessage, PeerIncompatible};
use thiserror::Error;

/// The kind of a refusal, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cause {
    /// The certificate has expired.
    Expired,
    /// The certificate is not valid yet.
    NotYetValid,
    /// No trusted authority signed the certificate.
    UnknownAuthority,
    /// The certificate is for other names.
    WrongName,
    /// The certificate was revoked.
    Revoked,
    /// The client has no certificate.
    NoCertificate,
    /// The certificate cannot be used for another reason.
    BadCertificate,
    /// The other end refused this end's certificate.
    RefusedByOther,
    /// The ends have no version or cipher suite in common.
    Protocol,
    /// The other end does not speak TLS.
    Plaintext,
    /// The other end speaks TLS to a port without it.
    Tls,
    /// The handshake took too long.
    TimedOut,
    /// Too many handshakes are under way.
    TooMany,
    /// The connection broke.
    Broken,
}

/// Why a connection was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct Refusal {
    /// The kind.
    pub cause: Cause,
    /// The reason and what to do, in one line.
    pub text: String,
}

/// An end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Client,
    Server,
}

/// The knowledge of an end about its own certificate, which explains the other end's alerts.
pub(crate) enum Own {
    /// It has none.
    Missing,
    /// It has this fault.
    Faulty(Refusal),
    /// It has no fault that this end can see.
    Sound,
}

impl Cause {
    /// The value of the metrics' label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::NotYetValid => "not_yet_valid",
            Self::UnknownAuthority => "unknown_authority",
            Self::WrongName => "wrong_name",
            Self::Revoked => "revoked",
            Self::NoCertificate => "no_certificate",
            Self::BadCertificate => "bad_certificate",
            Self::RefusedByOther => "refused_by_other",
            Self::Protocol => "protocol",
            Self::Plaintext => "plaintext",
            Self::Tls => "tls",
            Self::TimedOut => "timed_out",
            Self::TooMany => "too_many",
            Self::Broken => "broken",
        }
    }
}

impl End {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Server => "server",
        }
    }
}

impl Refusal {
    /// A refusal with this text.
    pub fn new(cause: Cause, text: impl Into<String>) -> Self {
        Self { cause, text: text.into() }
    }

    /// The refusal in an error of a connection, if it is one.
    pub(crate) fn in_answer(error: &io::Error, own: impl FnOnce() -> Own) -> Option<Self> {
        match error.get_ref()?.downcast_ref::<rustls::Error>()? {
            rustls::Error::AlertReceived(alert) => Self::by_alert(*alert, End::Server, own()),
            _ => None,
        }
    }

    /// Explains a failed handshake with the other end.
    pub(crate) fn of(error: &io::Error, other: End, own: impl FnOnce() -> Own) -> Self {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        let name = other.name();
        let (cause, text) = match inner {
            Some(rustls::Error::AlertReceived(alert)) => {
                return Self::by_alert(*alert, other, own()).unwrap_or_else(|| {
                    Self::new(Cause::Broken, format!("the {name} ended the handshake: {alert:?}"))
                });
            }
            Some(rustls::Error::NoCertificatesPresented) => (
                Cause::NoCertificate,
                format!(
                    "the {name} has no certificate, but this server demands one of each client"
                ),
            ),
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => (
                Cause::Plaintext,
                format!("the {name} does not speak TLS on this port: use http instead of https"),
            ),
            Some(rustls::Error::InvalidMessage(InvalidMessage::HandshakePayloadTooLarge)) => (
                Cause::BadCertificate,
                format!(
                    "the {name} sent a handshake message of more than 64 KiB: its certificates are too large"
                ),
            ),
            Some(rustls::Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon)) => (
                Cause::Protocol,
                format!(
                    "the {name} offers none of the key exchanges X25519, P-256, P-384 and P-521, alone or with ML-KEM"
                ),
            ),
            Some(rustls::Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon)) => {
                (
                    Cause::Protocol,
                    format!("the {name} accepts no signature that the key of this end can make"),
                )
            }
            Some(rustls::Error::PeerMisbehaved(reason)) => {
                (Cause::Protocol, format!("the {name} breaks the rules of TLS ({reason:?})"))
            }
            Some(rustls::Error::PeerIncompatible(reason)) => (
                Cause::Protocol,
                format!(
                    "the {name} has no version or cipher suite of TLS in common with this end ({reason:?}): TLS 1.2 \
                     with ECDHE and with AES-GCM or ChaCha20 is the least that works, if this end's settings do not ask for more"
                ),
            ),
            Some(rustls::Error::NoApplicationProtocol) => {
                (Cause::Protocol, format!("the {name} offers neither h2 nor http/1.1 by ALPN"))
            }
            Some(other) => (Cause::Broken, other.to_string()),
            None => (Cause::Broken, format!("the {name} closed the connection: {error}")),
        };
        Self { cause, text }
    }

    /// Explains the alert with which the other end refused this end; `None` if it is about something else.
    fn by_alert(alert: AlertDescription, other: End, own: Own) -> Option<Self> {
        use AlertDescription as Alert;
        let (name, certificate) = match other {
            End::Client => ("client", "this server's certificate"),
            End::Server => ("server", "the client certificate"),
        };
        let why = match (alert, own) {
            // Before TLS 1.3, there is no alert of its own for this.
            (Alert::CertificateRequired, _) | (Alert::BadCertificate, Own::Missing) => {
                return Some(Self::new(Cause::NoCertificate, format!("the {name} demands a client certificate")));
            }
            (Alert::HandshakeFailure | Alert::ProtocolVersion | Alert::InsufficientSecurity, own) => {
                let is_possible = alert == Alert::HandshakeFailure && matches!(own, Own::Missing);
                let or = if is_possible { ", or demands a client certificate" } else { "" };
                let text = format!("the {name} accepts no version or cipher suite of this end ({alert:?}){or}");
                return Some(Self::new(Cause::Protocol, text));
            }
            (Alert::CertificateRevoked, _) => "it was revoked".to_owned(),
            (Alert::AccessDenied, _) => "its owner is not among the allowed ones".to_owned(),
            (Alert::CertificateExpired, Own::Faulty(fault)) if fault.cause == Cause::Expired => {
                format!("it has expired: {fault}")
            }
            (
                Alert::CertificateExpired
                | Alert::UnknownCA
                | Alert::BadCertificate
                | Alert::CertificateUnknown
                | Alert::UnsupportedCertificate
                | Alert::DecryptError,
                Own::Faulty(fault),
            ) => fault.text,
            (Alert::CertificateExpired, _) => "it or its authority has expired by the clock there".to_owned(),
            (Alert::UnknownCA, _) => "it does not trust the authority that signed it".to_owned(),
            (Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate | Alert::DecryptError, _) => {
                match other {
                    End::Client => "the client's error has the reason; most often its authority is unknown there, or it is for another name".to_owned(),
                    End::Server => "the server's log has the reason".to_owned(),
                }
            }
            _ => return None,
        };
        Some(Self::new(Cause::RefusedByOther, format!("the {name} refused {certificate}: {why}")))
    }
}

impl From<Refusal> for io::Error {
    /// The refusal can be taken out with `get_ref` and `downcast_ref`.
    fn from(refusal: Refusal) -> Self {
        Self::new(io::ErrorKind::InvalidData, refusal)
    }
}
