//! One certificate of a chain: its restrictions, its defects, and its details that deserve a warning.

use std::fmt;

use x509_parser::asn1_rs::{Oid, Tag};
use x509_parser::prelude::{
    FromDer as _, GeneralName, ParsedExtension, X509Certificate, X509Extension, X509Name,
    X509Version,
};

use super::names::{self, Constraints};
use crate::certificate::Certificate;
use crate::crypto::{Curve, Method, PublicKey, Unsupported};
use crate::refusal::End;

/// Shorter RSA keys are weak.
const SAFE_RSA_BITS: usize = 2048;

/// The extensions that Go reads.
const EXTENSIONS: [(&str, &str, Role); 13] = [
    ("2.5.29.15", "keyUsage", Role::Restricts),
    ("2.5.29.17", "subjectAltName", Role::Restricts),
    ("2.5.29.19", "basicConstraints", Role::Restricts),
    ("2.5.29.30", "nameConstraints", Role::Restricts),
    ("2.5.29.33", "policyMappings", Role::Restricts),
    ("2.5.29.36", "policyConstraints", Role::Restricts),
    ("2.5.29.37", "extendedKeyUsage", Role::Restricts),
    ("2.5.29.54", "inhibitAnyPolicy", Role::Restricts),
    ("2.5.29.31", "crlDistributionPoints", Role::Informs),
    ("2.5.29.32", "certificatePolicies", Role::Informs),
    ("2.5.29.14", "subjectKeyIdentifier", Role::Hints),
    ("2.5.29.35", "authorityKeyIdentifier", Role::Hints),
    ("1.3.6.1.5.5.7.1.1", "authorityInfoAccess", Role::Hints),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Ignoring it would let the certificate do more than its authority allowed.
    Restricts,
    /// Ignoring it is harmless.
    Informs,
    /// Ignoring it is harmless, and it must not be critical.
    Hints,
}

/// A certificate that is accepted although it is weak, or although Go refuses a harmless detail of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    /// The certificate's owner.
    pub owner: String,
    /// The fault, as words that follow the certificate's name. They hold no text from the certificate.
    pub fault: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate of {} {}", self.owner, self.fault)
    }
}

/// A certificate of a chain.
#[derive(Debug)]
pub(crate) struct Link<'a> {
    pub(crate) certificate: Certificate,
    pub(super) x509: X509Certificate<'a>,
}

impl<'a> Link<'a> {
    pub(crate) fn read(der: &'a [u8]) -> Option<Self> {
        let (_, x509) = X509Certificate::from_der(der).ok()?;
        Some(Self { certificate: Certificate::of(&x509), x509 })
    }

    pub(crate) fn key(&self) -> Result<PublicKey<'_>, Unsupported> {
        PublicKey::read(self.x509.public_key())
    }

    pub(super) fn is_signed_by(&self, key: &PublicKey<'_>, method: Method) -> bool {
        key.verifies(method, self.x509.tbs_certificate.as_ref(), &self.x509.signature_value.data)
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.certificate.names_as_signer(&self.certificate)
    }

    /// Whether a path with both would run in a circle.
    pub(super) fn is_same_as(&self, other: &Link<'_>) -> bool {
        self.x509.subject().as_raw() == other.x509.subject().as_raw()
            && self.x509.public_key().raw == other.x509.public_key().raw
            && self.alternative_names() == other.alternative_names()
    }

    /// Whether it may vouch for others. Versions before 3 cannot be marked as authorities; trust replaces the mark.
    pub(super) fn may_sign(&self, is_trusted: bool) -> bool {
        let usage = self.x509.key_usage().ok().flatten();
        (self.certificate.is_authority || is_trusted && self.x509.version() != X509Version::V3)
            && usage.is_none_or(|usage| usage.value.flags == 0 || usage.value.key_cert_sign())
    }

    /// The most authorities that may stand between it and the first certificate of a chain.
    pub(super) fn path_length(&self) -> Option<usize> {
        let max = self.x509.basic_constraints().ok()??.value.path_len_constraint?;
        Some(max as usize)
    }

    /// Whether this end may use it. The purposes of an authority limit those of all certificates below it.
    pub(super) fn is_for(&self, owner: End) -> bool {
        let Ok(Some(usage)) = self.x509.extended_key_usage() else { return true };
        let (usage, is_empty) =
            (usage.value, self.extension("extendedKeyUsage").is_some_and(|it| it.value.len() == 2));
        is_empty
            || usage.any
            || if owner == End::Client { usage.client_auth } else { usage.server_auth }
    }

    pub(super) fn alternative_names(&self) -> &[GeneralName<'a>] {
        match self.parsed("subjectAltName") {
            Some(ParsedExtension::SubjectAlternativeName(names)) => &names.general_names,
            _ => &[],
        }
    }

    pub(super) fn name_constraints(&self) -> Option<Constraints<'a>> {
        Constraints::read(self.extension("nameConstraints")?.value)
    }

    /// The extension with this name in [`EXTENSIONS`].
    pub(super) fn parsed(&self, name: &str) -> Option<&ParsedExtension<'a>> {
        self.extension(name).map(X509Extension::parsed_extension)
    }

    fn extension(&self, name: &str) -> Option<&X509Extension<'a>> {
        self.x509
            .extensions()
            .iter()
            .find(|one| known(&one.oid).is_some_and(|(own, _)| own == name))
    }

    /// Why its form cannot be accepted, as words that follow its name.
    pub(super) fn defect(&self, is_trusted: bool) -> Option<String> {
        if self.x509.signature != self.x509.signature_algorithm {
            return Some("names two different algorithms for its signature".to_owned());
        }
        if self.x509.version() != X509Version::V3 && !self.x509.extensions().is_empty() {
            return Some("has extensions, but is not of version 3".to_owned());
        }
        self.x509.extensions().iter().find_map(|one| match known(&one.oid) {
            None if one.critical => {
                Some(format!("has the critical extension {}, which is unknown", one.oid))
            }
            Some((name, Role::Hints)) if one.critical && !is_trusted => {
                Some(format!("marks {name} as critical"))
            }
            Some((name, Role::Restricts)) if self.repeats(one) => Some(format!("has {name} twice")),
            Some((name, Role::Restricts)) => self.defect_of(name, one),
            _ => None,
        })
    }

    fn defect_of(&self, name: &str, extension: &X509Extension<'_>) -> Option<String> {
        let malformed = || Some(format!("has a malformed extension {name}"));
        let is_understood = match extension.parsed_extension() {
            ParsedExtension::ParseError { .. } => return malformed(),
            ParsedExtension::NameConstraints(_) => match self.name_constraints() {
                Some(constraints) => constraints.are_understood(),
                None => return malformed(),
            },
            ParsedExtension::SubjectAlternativeName(names) => {
                names.general_names.iter().any(names::is_understood)
            }
            _ => true,
        };
        (extension.critical && !is_understood).then(|| {
            format!("marks {name} as critical, with other kinds of names than hosts, addresses, mail addresses and URIs")
        })
    }

    fn repeats(&self, extension: &X509Extension<'_>) -> bool {
        self.x509.extensions().iter().filter(|other| other.oid == extension.oid).nth(1).is_some()
    }

    /// The warnings about it, at any place of a chain.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let weakness = match self.key() {
            Ok(PublicKey::Rsa { bits: bits @ ..SAFE_RSA_BITS, .. }) => {
                Some(format!("has an RSA key of {bits} bits, which is weak"))
            }
            Ok(PublicKey::Ec(Curve::P224, _)) => {
                Some("has a key on the curve P-224, which is weak".to_owned())
            }
            Ok(_) => None,
            Err(why) => Some(why.to_string()),
        };
        let weakness = weakness.map(|fault| Warning { owner: self.certificate.owner(), fault });
        let hints = self.x509.extensions().iter().filter_map(|one| match known(&one.oid) {
            _ if self.repeats(one) => Some("has an extension twice".to_owned()),
            Some((name, Role::Hints)) if one.critical => Some(format!("marks {name} as critical")),
            Some((name, _)) if is_malformed(one) => {
                Some(format!("has a malformed extension {name}"))
            }
            _ => None,
        });
        let is_negative = self.x509.raw_serial().first().is_some_and(|first| first & 0x80 != 0);
        let others = [
            (is_negative, "has a negative serial number"),
            (
                !is_plain(self.x509.subject()) || !is_plain(self.x509.issuer()),
                "has a name that its string type does not allow",
            ),
            (
                self.alternative_names().iter().any(names::is_malformed),
                "has a malformed name in subjectAltName",
            ),
        ];
        let others =
            others.into_iter().filter(|(is_so, _)| *is_so).map(|(_, fault)| fault.to_owned());
        weakness.into_iter().chain(hints.chain(others).map(|fault| self.oddity(&fault))).collect()
    }

    /// The further warning about the first certificate of a chain.
    pub(crate) fn warnings_as_first(&self) -> Option<Warning> {
        (self.may_sign(false) && !self.is_self_issued()).then(|| Warning {
            owner: self.certificate.owner(),
            fault: "is marked as a CA, so its holder can issue certificates for other users"
                .to_owned(),
        })
    }

    /// A warning about a harmless detail that Go refuses.
    pub(super) fn oddity(&self, fault: &str) -> Warning {
        Warning {
            owner: self.certificate.owner(),
            fault: format!("{fault}, so etcd and other Go programs refuse it"),
        }
    }
}

fn known(oid: &Oid<'_>) -> Option<(&'static str, Role)> {
    let oid = oid.to_id_string();
    EXTENSIONS.iter().find(|(own, ..)| *own == oid).map(|(_, name, role)| (*name, *role))
}

fn is_malformed(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::ParseError { .. } => true,
        ParsedExtension::CertificatePolicies(all) => {
            let distinct: std::collections::BTreeSet<_> =
                all.iter().map(|one| one.policy_id.as_bytes()).collect();
            distinct.len() < all.len()
        }
        _ => false,
    }
}

/// Whether each part of a name is a string that Go reads.
fn is_plain(name: &X509Name<'_>) -> bool {
    name.iter_attributes().all(|part| {
        let bytes = part.as_slice();
        let all = |allowed: fn(&u8) -> bool| bytes.iter().all(allowed);
        match part.attr_value().tag() {
            Tag::PrintableString => {
                all(|byte| byte.is_ascii_alphanumeric() || b" &'()*+,-./:=?".contains(byte))
            }
            Tag::NumericString => all(|byte| byte.is_ascii_digit() || *byte == b' '),
            Tag::Ia5String => bytes.is_ascii(),
            Tag::Utf8String => str::from_utf8(bytes).is_ok(),
            Tag::BmpString => bytes.len() % 2 == 0,
            Tag::T61String => true,
            _ => false,
        }
    })
}
