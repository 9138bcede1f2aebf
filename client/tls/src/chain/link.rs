//! One certificate of a chain: its restrictions, its defects, and its details that deserve a warning.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use x509_parser::asn1_rs::{Oid, Tag};
use x509_parser::prelude::{
    FromDer as _, GeneralName, ParsedExtension, X509Certificate, X509Extension, X509Name,
    X509Version,
};

use super::names::{self, Constraints};
use crate::certificate::{Certificate, alternative_names, is_whole};
use crate::crypto::{Curve, Method, PublicKey, Unsupported};
use crate::der::{self, Form, Shape, dotted};
use crate::refusal::End;
use crate::shapes;

/// Shorter RSA keys are weak.
const SAFE_RSA_BITS: usize = 2048;

/// Limits the work for an RSA key that the other end sends, as in Go.
const SENT_RSA_BITS_MAX: usize = 8192;

/// The extensions that Go reads, by their numbers in DER format.
const EXTENSIONS: [Known; 13] = [
    (b"\x55\x1d\x0f", "keyUsage", Role::Restricts, shapes::KEY_USAGE),
    (b"\x55\x1d\x11", "subjectAltName", Role::Restricts, shapes::ALTERNATIVE_NAMES),
    (b"\x55\x1d\x13", "basicConstraints", Role::Restricts, shapes::BASIC_CONSTRAINTS),
    (b"\x55\x1d\x1e", "nameConstraints", Role::Restricts, shapes::NAME_CONSTRAINTS),
    (b"\x55\x1d\x21", "policyMappings", Role::Restricts, shapes::POLICY_MAPPINGS),
    (b"\x55\x1d\x24", "policyConstraints", Role::Restricts, shapes::POLICY_CONSTRAINTS),
    (b"\x55\x1d\x25", "extendedKeyUsage", Role::Restricts, shapes::PURPOSES),
    (b"\x55\x1d\x36", "inhibitAnyPolicy", Role::Restricts, shapes::INHIBIT_ANY_POLICY),
    (b"\x55\x1d\x1f", "crlDistributionPoints", Role::Informs, shapes::DISTRIBUTION_POINTS),
    (b"\x55\x1d\x20", "certificatePolicies", Role::Informs, shapes::POLICIES),
    (b"\x55\x1d\x0e", "subjectKeyIdentifier", Role::Hints, shapes::KEY_ID),
    (b"\x55\x1d\x23", "authorityKeyIdentifier", Role::Hints, shapes::SIGNER_KEY_ID),
    (b"\x2b\x06\x01\x05\x05\x07\x01\x01", "authorityInfoAccess", Role::Hints, shapes::ACCESS),
];

/// The number, the name, the role and the shape of an extension.
type Known = (&'static [u8], &'static str, Role, &'static [Shape]);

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
    pub(super) der: &'a [u8],
    /// The extensions of [`EXTENSIONS`] by their names. They are found once, because there may be thousands of others.
    places: BTreeMap<&'static str, Place>,
    constraints: OnceCell<Option<Constraints>>,
}

/// Where a certificate first has an extension.
#[derive(Debug)]
struct Place {
    at: usize,
    form: Form,
    is_repeated: bool,
}

impl<'a> Link<'a> {
    pub(crate) fn read(der: &'a [u8]) -> Option<Self> {
        let (_, x509) = X509Certificate::from_der(der).ok()?;
        let mut places = BTreeMap::<_, Place>::new();
        for (at, one) in x509.extensions().iter().enumerate() {
            let Some((_, name, _, shape)) = known(&one.oid) else { continue };
            let form = || match one.parsed_extension() {
                ParsedExtension::ParseError { .. } => Form::Malformed,
                _ => der::form(shape, one.value),
            };
            let place = places.entry(*name).and_modify(|place| place.is_repeated = true);
            place.or_insert_with(|| Place { at, form: form(), is_repeated: false });
        }
        Some(Self {
            certificate: Certificate::of(&x509),
            x509,
            der,
            places,
            constraints: OnceCell::new(),
        })
    }

    pub(crate) fn key(&self) -> Result<PublicKey<'_>, Unsupported> {
        PublicKey::read(self.x509.public_key())
    }

    /// Its key, if the other end has sent it.
    pub(crate) fn sent_key(&self) -> Result<PublicKey<'_>, Unsupported> {
        match self.key()? {
            PublicKey::Rsa { bits, .. } if bits > SENT_RSA_BITS_MAX => {
                Err(Unsupported::LongKey(bits, SENT_RSA_BITS_MAX))
            }
            key => Ok(key),
        }
    }

    pub(super) fn subject(&self) -> &'a [u8] {
        self.x509.tbs_certificate.subject.as_raw()
    }

    pub(super) fn issuer(&self) -> &'a [u8] {
        self.x509.tbs_certificate.issuer.as_raw()
    }

    /// Whether it has the identifier of this authority's key. That proves nothing.
    pub(super) fn names_key_of(&self, signer: &Link<'_>) -> bool {
        match (self.parsed("authorityKeyIdentifier"), signer.parsed("subjectKeyIdentifier")) {
            (
                Some(ParsedExtension::AuthorityKeyIdentifier(wanted)),
                Some(ParsedExtension::SubjectKeyIdentifier(own)),
            ) => wanted.key_identifier.as_ref().is_some_and(|wanted| wanted.0 == own.0),
            _ => false,
        }
    }

    pub(super) fn is_signed_by(&self, key: &PublicKey<'_>, method: Method) -> bool {
        key.verifies(method, self.x509.tbs_certificate.as_ref(), &self.x509.signature_value.data)
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.certificate.names_as_signer(&self.certificate)
    }

    /// Whether a path with both would run in a circle.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        let names = |link: &Self| link.extension("subjectAltName").map(|names| names.value);
        self.subject() == other.subject()
            && self.x509.public_key().raw == other.x509.public_key().raw
            && names(self) == names(other)
    }

    /// Whether it may vouch for others. Versions before 3 cannot be marked as authorities; trust replaces the mark.
    pub(super) fn may_sign(&self, is_trusted: bool) -> bool {
        let is_allowed = match self.parsed("keyUsage") {
            Some(ParsedExtension::KeyUsage(usage)) => usage.flags == 0 || usage.key_cert_sign(),
            _ => true,
        };
        (self.certificate.is_authority || is_trusted && self.x509.version() != X509Version::V3)
            && is_allowed
    }

    /// The most authorities that may stand between it and the first certificate of a chain.
    pub(super) fn path_length(&self) -> Option<usize> {
        let ParsedExtension::BasicConstraints(limits) = self.parsed("basicConstraints")? else {
            return None;
        };
        Some(limits.path_len_constraint? as usize)
    }

    /// Whether this end may use it. The purposes of an authority limit those of all certificates below it.
    pub(super) fn is_for(&self, owner: End) -> bool {
        let Some(ParsedExtension::ExtendedKeyUsage(usage)) = self.parsed("extendedKeyUsage") else {
            return true;
        };
        let is_empty = self.extension("extendedKeyUsage").is_some_and(|it| it.value.len() == 2);
        is_empty
            || usage.any
            || if owner == End::Client { usage.client_auth } else { usage.server_auth }
    }

    pub(super) fn alternative_names(&self) -> Vec<GeneralName<'a>> {
        alternative_names(&self.x509)
    }

    pub(super) fn name_constraints(&self) -> Option<&Constraints> {
        let read = || Constraints::read(self.extension("nameConstraints")?.value);
        self.constraints.get_or_init(read).as_ref()
    }

    /// The extension with this name in [`EXTENSIONS`], unless it is malformed.
    pub(super) fn parsed(&self, name: &str) -> Option<&ParsedExtension<'a>> {
        self.extension(name).map(X509Extension::parsed_extension)
    }

    fn extension(&self, name: &str) -> Option<&X509Extension<'a>> {
        let place = self.places.get(name).filter(|place| place.form != Form::Malformed)?;
        self.x509.extensions().get(place.at)
    }

    /// The form of all but the contents of its extensions.
    fn form(&self) -> Form {
        let info = self.x509.public_key();
        let key = match self.key() {
            Ok(PublicKey::Rsa { .. }) => {
                let parameters = info.algorithm.parameters.as_ref();
                let is_null = parameters.is_some_and(|it| {
                    it.header.raw_tag() == Some(&[der::NULL]) && it.data.is_empty()
                });
                der::form(shapes::RSA_KEY, &info.subject_public_key.data)
                    .max(Form::odd_unless(is_null))
            }
            _ => Form::Sound,
        };
        der::form(shapes::CERTIFICATE, self.der).max(key)
    }

    /// Why its form cannot be accepted, as words that follow its name.
    pub(super) fn defect(&self, is_trusted: bool) -> Option<String> {
        let names = [("subject", self.x509.subject()), ("issuer", self.x509.issuer())];
        if let Some((field, _)) = names.iter().find(|(_, name)| !is_whole(name)) {
            return Some(format!("has an empty or malformed part in its {field}"));
        }
        if self.form() == Form::Malformed {
            return Some("has a malformed field, or bytes that belong to no field".to_owned());
        }
        if self.x509.signature != self.x509.signature_algorithm {
            return Some("names two different algorithms for its signature".to_owned());
        }
        if self.x509.version() != X509Version::V3 && !self.x509.extensions().is_empty() {
            return Some("has extensions, but is not of version 3".to_owned());
        }
        self.x509.extensions().iter().find_map(|one| match known(&one.oid) {
            None if one.critical => {
                Some(format!("has the critical extension {}, which is unknown", dotted(&one.oid)))
            }
            Some((_, name, Role::Hints, _)) if one.critical && !is_trusted => {
                Some(format!("marks {name} as critical"))
            }
            Some((_, name, Role::Restricts, _)) => self.defect_of(name),
            _ => None,
        })
    }

    fn defect_of(&self, name: &str) -> Option<String> {
        if self.places.get(name)?.is_repeated {
            return Some(format!("has {name} twice"));
        }
        let malformed = || Some(format!("has a malformed extension {name}"));
        let Some(extension) = self.extension(name) else { return malformed() };
        let is_understood = match extension.parsed_extension() {
            ParsedExtension::NameConstraints(_) => match self.name_constraints() {
                Some(constraints) => constraints.are_understood,
                None => return malformed(),
            },
            ParsedExtension::SubjectAlternativeName(_) => {
                self.alternative_names().iter().any(names::is_understood)
            }
            _ => true,
        };
        (extension.critical && !is_understood).then(|| {
            format!("marks {name} as critical, with other kinds of names than hosts, addresses, mail addresses and URIs")
        })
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
        let extensions = self.x509.extensions();
        let hints = EXTENSIONS.iter().filter_map(|(_, name, role, _)| {
            let place = self.places.get(name)?;
            let one = extensions.get(place.at)?;
            if *role == Role::Hints && one.critical {
                return Some(format!("marks {name} as critical"));
            }
            (place.form != Form::Sound || repeats_a_policy(one))
                .then(|| format!("has a malformed extension {name}"))
        });
        let distinct: BTreeSet<_> = extensions.iter().map(|one| one.oid.as_bytes()).collect();
        let is_negative = self.x509.raw_serial().first().is_some_and(|first| first & 0x80 != 0);
        let others = [
            (distinct.len() < extensions.len(), "has an extension twice"),
            (
                self.form() != Form::Sound,
                "has a field in an unusual encoding, or a very large number in an OID",
            ),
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

fn known(oid: &Oid<'_>) -> Option<&'static Known> {
    EXTENSIONS.iter().find(|(own, ..)| *own == oid.as_bytes())
}

fn repeats_a_policy(extension: &X509Extension<'_>) -> bool {
    let ParsedExtension::CertificatePolicies(all) = extension.parsed_extension() else {
        return false;
    };
    let distinct: BTreeSet<_> = all.iter().map(|one| one.policy_id.as_bytes()).collect();
    distinct.len() < all.len()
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
            Tag::BmpString => bytes.chunks(2).all(|pair| {
                // Go takes neither surrogates nor noncharacters.
                !matches!(pair, [_] | [0xd8..=0xdf, _] | [0xfd, 0xd0..=0xef] | [0xff, 0xfe | 0xff])
            }),
            Tag::T61String => true,
            _ => false,
        }
    })
}
