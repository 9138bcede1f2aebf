//! Checks the certificates of the other end during one handshake, and keeps the result: the TLS library passes on only
//! a code.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::certificate::{Certificate, now, seconds};
use crate::chain::{self, Claim, Link, Trusted, Warning};
use crate::crypto::{Method, SCHEMES};
use crate::hello::revealed;
use crate::refusal::{Cause, End, Refusal};

/// Bytes of the names of authorities that a server sends to clients, so that they can choose a certificate. Clients
/// refuse a longer message, and need no names.
const HINT_BYTES_MAX: usize = 16 << 10;

/// The certificates that an end accepts.
#[derive(Debug, Default)]
pub(crate) struct Trust {
    pub(crate) authorities: Vec<Trusted>,
    /// The names of the authorities, by which clients choose a certificate.
    hints: Vec<DistinguishedName>,
    revoked: BTreeSet<Vec<u8>>,
    allowed: Allowed,
}

/// The checks of one handshake.
#[derive(Debug)]
pub(crate) struct Checks {
    /// `None` accepts any certificate whose key the other end has.
    trust: Option<Arc<Trust>>,
    /// The other end.
    owner: End,
    /// The name that its certificate must have.
    host: Option<String>,
    found: Mutex<Found>,
}

/// The result of the checks.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) refusal: Option<Refusal>,
    pub(crate) warnings: Vec<Warning>,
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

type Checked<T> = Result<T, Error>;

impl Trust {
    pub(crate) fn new(
        authorities: Vec<Trusted>,
        revoked: BTreeSet<Vec<u8>>,
        allowed: Allowed,
    ) -> Self {
        let names = authorities.iter().map(|one| one.certificate.subject.clone());
        let fits = names.clone().map(|name| name.len() + 2).sum::<usize>() <= HINT_BYTES_MAX;
        let hints = names.filter(|_| fits).map(DistinguishedName::from).collect();
        Self { authorities, hints, revoked, allowed }
    }

    /// Refuses a certificate whose serial number is listed. As in etcd, it does not matter which authority gave it.
    fn check_revocation(&self, one: &Certificate) -> Result<(), Refusal> {
        if !self.revoked.contains(&one.serial) {
            return Ok(());
        }
        let serial: String = one.serial.iter().map(|byte| format!("{byte:02x}")).collect();
        let text = format!(
            "the client's certificate ({}) was revoked: serial number {serial} is in the revocation list",
            one.owner()
        );
        Err(Refusal::new(Cause::Revoked, text))
    }
}

/// A fault of this end's own chain. The other end's alert is too short to name it. `trust` holds the authorities of the
/// other end's certificates, which are often this end's, too.
pub(crate) fn own_fault(
    chain: &[CertificateDer<'_>],
    owner: End,
    trust: Option<&Trust>,
) -> Option<Refusal> {
    let ((first, others), claim) = (chain.split_first()?, Claim { owner, host: None, now: now() });
    let trusted = trust.map(|trust| trust.authorities.as_slice()).unwrap_or_default();
    let refusal = chain::verify(first, others.iter().map(AsRef::as_ref), trusted, claim).err();
    refusal.filter(|refusal| refusal.cause != Cause::UnknownAuthority)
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
    fn check(&self, certificate: &Certificate, owner: End) -> Result<(), Refusal> {
        let is_allowed = match self {
            Self::All => true,
            Self::CommonNames(names) => names.contains(&certificate.common_name),
            Self::HostNames(names) => names.iter().any(|name| certificate.is_valid_for(name)),
        };
        if is_allowed {
            return Ok(());
        }
        let (owner, name, names) =
            (owner.name(), certificate.owner(), certificate.names().join(", "));
        let text = format!(
            "the {owner}'s certificate ({name}, for {names}) is not allowed: only {self} are"
        );
        Err(Refusal::new(Cause::WrongName, text))
    }
}

impl Checks {
    pub(crate) fn new(trust: Option<Arc<Trust>>, owner: End, host: Option<&str>) -> Arc<Self> {
        Arc::new(Self { trust, owner, host: host.map(str::to_owned), found: Mutex::default() })
    }

    pub(crate) fn take_found(&self) -> Found {
        std::mem::take(&mut self.found.lock())
    }

    fn check_chain(
        &self,
        first: &[u8],
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Checked<()> {
        let Some(trust) = &self.trust else { return Ok(()) };
        let claim = Claim { owner: self.owner, host: self.host.as_deref(), now: seconds(now) };
        let others = others.iter().map(AsRef::as_ref);
        let warnings = chain::verify(first, others.clone(), &trust.authorities, claim)
            .map_err(|it| self.refuse(it))?;
        for (at, one) in
            [first].into_iter().chain(others).filter_map(Certificate::parse).enumerate()
        {
            trust.check_revocation(&one).map_err(|refusal| self.refuse(refusal))?;
            if at == 0
                && let Err(refusal) = trust.allowed.check(&one, self.owner)
            {
                return Err(
                    self.refuse_as(CertificateError::ApplicationVerificationFailure, refusal)
                );
            }
        }
        self.found.lock().warnings = warnings;
        Ok(())
    }

    /// Checks that the other end has the key of its certificate.
    fn check_signature(
        &self,
        message: &[u8],
        certificate: &[u8],
        signed: &DigitallySignedStruct,
        allows: fn(Method) -> bool,
    ) -> Checked<HandshakeSignatureValid> {
        let link =
            Link::read(certificate).ok_or_else(|| self.refuse(chain::damaged(self.owner)))?;
        let refuse = |why: &dyn fmt::Display| {
            let text = format!(
                "the {}'s certificate ({}) {why}",
                self.owner.name(),
                link.certificate.owner()
            );
            self.refuse(Refusal::new(Cause::BadCertificate, text))
        };
        let key = link.sent_key().map_err(|why| refuse(&why))?;
        let known =
            SCHEMES.iter().find(|(scheme, method)| *scheme == signed.scheme && allows(*method));
        match known.is_some_and(|(_, method)| key.verifies(*method, message, signed.signature())) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(refuse(
                &"came with a wrong signature of the handshake: the private key may be another one",
            )),
        }
    }

    fn refuse(&self, refusal: Refusal) -> Error {
        let code = match refusal.cause {
            Cause::Expired | Cause::NotYetValid => CertificateError::Expired,
            Cause::UnknownAuthority => CertificateError::UnknownIssuer,
            Cause::WrongName => CertificateError::NotValidForName,
            Cause::Revoked => CertificateError::Revoked,
            _ => CertificateError::BadEncoding,
        };
        self.refuse_as(code, refusal)
    }

    /// The code chooses the alert for the other end.
    fn refuse_as(&self, code: CertificateError, refusal: Refusal) -> Error {
        self.found.lock().refusal = Some(refusal);
        code.into()
    }
}

/// The methods that the library asks of clients' and of servers' verifiers alike.
macro_rules! checks_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Checked<HandshakeSignatureValid> {
            // A client of TLS 1.2 signs the messages themselves, not their hash.
            let message =
                if self.owner == End::Client { revealed(message) } else { message.into() };
            self.check_signature(&message, certificate, signed, |_| true)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Checked<HandshakeSignatureValid> {
            self.check_signature(message, certificate, signed, |method| {
                !matches!(method, Method::Pkcs1(_))
            })
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            SCHEMES.map(|(scheme, _)| scheme).to_vec()
        }
    };
}

impl ClientCertVerifier for Checks {
    fn offer_client_auth(&self) -> bool {
        self.trust.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.as_ref().map_or(&[], |trust| &trust.hints)
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Checked<ClientCertVerified> {
        self.check_chain(end_entity, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    checks_signatures!();
}

impl ServerCertVerifier for Checks {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Checked<ServerCertVerified> {
        self.check_chain(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    checks_signatures!();
}
