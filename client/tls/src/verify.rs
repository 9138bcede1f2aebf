//! Checks the certificates of the other end, and says why one is refused.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use crate::certificate::{Certificate, date, now, seconds};
use crate::files::Trusted;
use crate::protocol::provider;
use crate::refusal::{Cause, End, Refusal, note};

/// Bytes of the names of authorities that a server sends to clients, so that they can choose a certificate. Clients
/// refuse a longer message, and need no names.
const HINT_BYTES_MAX: usize = 16 << 10;

/// The trusted authorities, and the end whose certificates they sign.
#[derive(Debug)]
struct Trust {
    authorities: Vec<Trusted>,
    /// The other end, which owns the certificates.
    owner: End,
}

/// Checks the certificates of clients.
#[derive(Debug)]
pub(crate) struct ClientChecks {
    trust: Trust,
    /// The names of the authorities, by which clients choose a certificate.
    hints: Vec<DistinguishedName>,
    revoked: BTreeSet<Vec<u8>>,
    allowed: Allowed,
}

/// Checks the certificates of servers.
#[derive(Debug)]
pub(crate) struct ServerChecks {
    trust: Trust,
    allowed: Allowed,
}

/// Accepts any certificate whose key the server has.
#[derive(Debug)]
pub(crate) struct NoChecks;

type Checked<T> = Result<T, Error>;

/// Checks that the other end has the key of its certificate. All verifiers do this alike.
macro_rules! checks_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Checked<HandshakeSignatureValid> {
            let known = &provider().signature_verification_algorithms;
            verify_tls12_signature(message, certificate, signature, known)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Checked<HandshakeSignatureValid> {
            let known = &provider().signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, known)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

impl Trust {
    /// Accepts a certificate that is itself among the trusted ones, as Go does. The library would refuse one that may
    /// also sign others, which is what `openssl req -x509` makes.
    fn knows(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Checked<bool> {
        match self.authorities.iter().find(|one| one.der == *certificate) {
            None => Ok(false),
            Some(one) if one.certificate.is_valid_at(seconds(now)) => Ok(true),
            Some(one) if one.certificate.not_after < seconds(now) => {
                Err(CertificateError::Expired.into())
            }
            Some(_) => Err(CertificateError::NotValidYet.into()),
        }
    }

    /// The authorities that vouch for others at this time. The library checks neither their dates nor whether they
    /// are authorities, and one may expire while its file stays as it is.
    fn roots(&self, now: UnixTime) -> RootCertStore {
        let valid = self.authorities.iter().filter(|one| one.certificate.vouches_at(seconds(now)));
        valid.map(|one| one.anchor.clone()).collect()
    }

    /// Explains why no trusted authority vouches for the certificate of `owner`, which came with `others`.
    fn unknown(&self, owner: &str, own: &Certificate, others: &[CertificateDer<'_>]) -> Refusal {
        let others: Vec<_> = others.iter().filter_map(|der| Certificate::parse(der)).collect();
        let trusted = self.authorities.iter().map(|one| &one.certificate);
        let is_signer =
            |it: &&Certificate| others.iter().chain([own]).any(|one| one.names_as_signer(it));
        let (mut signers, here) = (trusted.clone().filter(is_signer), now());
        let is_void = signers.clone().all(|signer| !signer.vouches_at(here));
        let Some(signer) = signers.next().filter(|_| is_void) else {
            let mut known: Vec<String> = trusted.take(4).map(Certificate::owner).collect();
            if self.authorities.len() > known.len() {
                known.push("…".to_owned());
            }
            let (issuer, known) = (&own.issuer, known.join(", "));
            let text = format!(
                "{owner} was signed by {issuer}, which is not among the trusted authorities ({known})"
            );
            return Refusal::new(Cause::UnknownAuthority, text);
        };
        let clock = format!("the clock here says {}", date(here));
        let (cause, why) = if signer.not_after < here {
            (Cause::Expired, format!("expired at {}; {clock}", date(signer.not_after)))
        } else if signer.not_before > here {
            (Cause::NotYetValid, format!("is valid only from {}; {clock}", date(signer.not_before)))
        } else {
            (Cause::UnknownAuthority, "is no authority: it lacks CA:TRUE or keyCertSign".to_owned())
        };
        let signer = signer.owner();
        Refusal::new(
            cause,
            format!("{owner} depends on the trusted certificate {signer}, which {why}"),
        )
    }

    /// Explains why a certificate is refused.
    fn explain(
        &self,
        error: &Error,
        der: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        expected: Option<&ServerName<'_>>,
    ) {
        let Error::InvalidCertificate(reason) = error else { return };
        let Some(certificate) = Certificate::parse(der) else { return };
        let owner = format!("the {}'s certificate ({})", self.owner.name(), certificate.owner());
        let here = date(now());
        note(match reason {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Refusal::new(
                Cause::Expired,
                format!(
                    "{owner} expired at {}; the clock here says {here}",
                    date(certificate.not_after)
                ),
            ),
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                let begin = date(certificate.not_before);
                let text =
                    format!("{owner} is valid only from {begin}; the clock here says {here}");
                Refusal::new(Cause::NotYetValid, text)
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                let names = certificate.names();
                let names = if names.is_empty() { "no name".to_owned() } else { names.join(", ") };
                let expected = expected.map(ServerName::to_str).unwrap_or_default();
                let text = format!("{owner} is valid for {names}, but not for {expected}");
                Refusal::new(Cause::WrongName, text)
            }
            _ if certificate.weakness().is_some() => {
                let weakness = certificate.weakness().unwrap_or_default();
                Refusal::new(Cause::BadCertificate, format!("{owner} has {weakness}"))
            }
            // An unknown certificate that signed itself is reported as one that belongs to an authority.
            CertificateError::UnknownIssuer
            | CertificateError::BadSignature
            | CertificateError::Other(_) => self.unknown(&owner, &certificate, others),
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                let purpose = match self.owner {
                    End::Client => "clientAuth",
                    End::Server => "serverAuth",
                };
                let text = format!(
                    "{owner} is not for this purpose: its extendedKeyUsage lacks {purpose}"
                );
                Refusal::new(Cause::BadCertificate, text)
            }
            other => {
                Refusal::new(Cause::BadCertificate, format!("{owner} cannot be used: {other}"))
            }
        });
    }
}

impl ClientChecks {
    pub(crate) fn new(
        authorities: Vec<Trusted>,
        revoked: BTreeSet<Vec<u8>>,
        allowed: Allowed,
    ) -> Self {
        let all: RootCertStore = authorities.iter().map(|one| one.anchor.clone()).collect();
        let mut hints = all.subjects();
        if hints.iter().map(|name| name.as_ref().len() + 2).sum::<usize>() > HINT_BYTES_MAX {
            hints.clear();
        }
        Self { trust: Trust { authorities, owner: End::Client }, hints, revoked, allowed }
    }

    pub(crate) fn authorities(&self) -> impl Iterator<Item = &Certificate> {
        self.trust.authorities.iter().map(|one| &one.certificate)
    }

    /// Checks that a certificate is trusted, or that a trusted authority vouches for it.
    fn check_chain(
        &self,
        end_entity: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Checked<()> {
        if self.trust.knows(end_entity, now)? {
            return Ok(());
        }
        let roots = Arc::new(self.trust.roots(now));
        let chain = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
        let chain = chain.map_err(|_no_roots| CertificateError::UnknownIssuer)?;
        chain.verify_client_cert(end_entity, others, now).map(drop)
    }

    /// Refuses a certificate that is signed correctly, but was revoked or belongs to another client.
    fn refuse(
        &self,
        end_entity: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
    ) -> Checked<()> {
        let chain = std::iter::once(end_entity).chain(others);
        // As in etcd, a serial number is enough, whichever authority gave it.
        let revoked = chain.filter_map(|der| Certificate::parse(der));
        if let Some(revoked) = revoked.into_iter().find(|one| self.revoked.contains(&one.serial)) {
            let serial: String = revoked.serial.iter().map(|byte| format!("{byte:02x}")).collect();
            let text = format!(
                "the client's certificate ({}) was revoked: serial number {serial} is in the revocation list",
                revoked.owner()
            );
            note(Refusal::new(Cause::Revoked, text));
            return Err(CertificateError::Revoked.into());
        }
        self.allowed.check(end_entity, End::Client)
    }
}

/// Owners of certificates that may connect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// All.
    #[default]
    All,
    /// Those with one of these common names.
    CommonNames(Vec<String>),
    /// Those whose certificate is valid for one of these host names or addresses.
    HostNames(Vec<String>),
}

impl fmt::Display for Allowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("any owner"),
            Self::CommonNames(names) => write!(f, "the common names {}", names.join(", ")),
            Self::HostNames(names) => write!(f, "the host names {}", names.join(", ")),
        }
    }
}

impl Allowed {
    fn check(&self, certificate: &CertificateDer<'_>, owner: End) -> Checked<()> {
        if self.permits(certificate) {
            return Ok(());
        }
        let (name, names) = Certificate::parse(certificate)
            .map(|certificate| (certificate.owner(), certificate.names().join(", ")))
            .unwrap_or_default();
        let owner = owner.name();
        let text = format!(
            "the {owner}'s certificate ({name}, for {names}) is not allowed: only {self} are"
        );
        note(Refusal::new(Cause::WrongName, text));
        Err(CertificateError::ApplicationVerificationFailure.into())
    }

    fn permits(&self, certificate: &CertificateDer<'_>) -> bool {
        let certificate = || Certificate::parse(certificate);
        match self {
            Self::All => true,
            Self::CommonNames(names) => {
                certificate().is_some_and(|it| names.contains(&it.common_name))
            }
            Self::HostNames(names) => {
                certificate().is_some_and(|it| names.iter().any(|name| it.is_valid_for(name)))
            }
        }
    }
}

impl ClientCertVerifier for ClientChecks {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Checked<ClientCertVerified> {
        self.check_chain(end_entity, intermediates, now)
            .inspect_err(|error| self.trust.explain(error, end_entity, intermediates, None))?;
        self.refuse(end_entity, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    checks_signatures!();
}

impl ServerChecks {
    pub(crate) fn new(authorities: Vec<Trusted>, allowed: Allowed) -> Self {
        Self { trust: Trust { authorities, owner: End::Server }, allowed }
    }

    /// Checks that a certificate is for this name, and that it is trusted or a trusted authority vouches for it.
    fn check_chain(
        &self,
        end_entity: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Checked<()> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        if !self.trust.knows(end_entity, now)? {
            let (roots, known) =
                (self.trust.roots(now), provider().signature_verification_algorithms);
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, others, now, known.all)?;
        }
        verify_server_name(&parsed, name)
    }
}

impl ServerCertVerifier for ServerChecks {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Checked<ServerCertVerified> {
        self.check_chain(end_entity, intermediates, name, now).inspect_err(|error| {
            self.trust.explain(error, end_entity, intermediates, Some(name))
        })?;
        self.allowed.check(end_entity, End::Server)?;
        Ok(ServerCertVerified::assertion())
    }

    checks_signatures!();
}

impl ServerCertVerifier for NoChecks {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Checked<ServerCertVerified> {
        Ok(ServerCertVerified::assertion())
    }

    checks_signatures!();
}
