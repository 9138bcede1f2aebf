//! Public keys, and the signatures that they check.

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::{digest, signature};
use rsa::BoxedUint;
use rsa::sha2::{Sha256, Sha384, Sha512};
use rustls::SignatureScheme;
use thiserror::Error;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{AlgorithmIdentifier, FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::RSAPublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;

use crate::der::{self, Form, dotted};
use crate::shapes;

/// Go refuses shorter RSA keys.
const RSA_BITS_MIN: usize = 1024;

/// Limits the work for one signature. OpenSSL has the same limit.
const RSA_BITS_MAX: usize = 16_384;

/// Limits the work for one signature, too. No library takes a longer exponent.
const RSA_EXPONENT_BYTES_MAX: usize = 5;

/// The sizes of RSA keys that `ring` takes.
const RING_RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// The signatures of handshakes, the preferred ones first.
pub(crate) const SCHEMES: [(SignatureScheme, Method); 10] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Method::Ecdsa(Hash::Sha256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Method::Ecdsa(Hash::Sha384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Method::Ecdsa(Hash::Sha512)),
    (SignatureScheme::ED25519, Method::Ed25519),
    (SignatureScheme::RSA_PSS_SHA256, Method::Pss(Hash::Sha256)),
    (SignatureScheme::RSA_PSS_SHA384, Method::Pss(Hash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA512, Method::Pss(Hash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA256, Method::Pkcs1(Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA384, Method::Pkcs1(Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA512, Method::Pkcs1(Hash::Sha512)),
];

/// The hash of a signed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

/// How a message is signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Ecdsa(Hash),
    Ed25519,
    /// RSA with PSS, and with as much salt as the hash is long.
    Pss(Hash),
    /// RSA with the padding of PKCS #1 version 1.5.
    Pkcs1(Hash),
}

/// An elliptic curve of NIST.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Curve {
    P224,
    P256,
    P384,
    P521,
}

/// The key in a certificate.
#[derive(Debug)]
pub(crate) enum PublicKey<'a> {
    Ec(Curve, &'a [u8]),
    Ed25519(&'a [u8]),
    Rsa { parts: RSAPublicKey<'a>, bits: usize },
}

/// Why the key or the signature of a certificate cannot be used. The text follows the certificate's name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Unsupported {
    #[error("has an RSA key of {0} bits; at least {RSA_BITS_MIN} are needed, and 2048 are safe")]
    ShortKey(usize),
    #[error("has an RSA key of {0} bits; at most {1} are allowed")]
    LongKey(usize, usize),
    #[error("has a key on the curve {0}; the curves are P-224, P-256, P-384 and P-521")]
    Curve(String),
    #[error(
        "spells out the curve of its key instead of naming it: make the key with `-param_enc named_curve`"
    )]
    UnnamedCurve,
    #[error("has its key as a compressed point: convert the key with `-conv_form uncompressed`")]
    CompressedPoint,
    #[error("has a key of the kind {0}; the kinds are RSA, ECDSA and Ed25519")]
    Key(String),
    #[error("has a damaged key")]
    DamagedKey,
    #[error("is signed with {0}, which is not secure: sign it again with SHA-256")]
    InsecureHash(&'static str),
    #[error(
        "is signed with RSA-PSS, but not with SHA-256, SHA-384 or SHA-512 and a salt as long as the hash"
    )]
    PssParameters,
    #[error(
        "is signed with the algorithm {0}; the algorithms are RSA and ECDSA with SHA-256, SHA-384 or SHA-512, and Ed25519"
    )]
    Method(String),
}

impl Hash {
    pub(super) fn of(self, message: &[u8]) -> digest::Digest {
        digest::digest(self.algorithm(), message)
    }

    pub(super) fn bytes(self) -> usize {
        self.algorithm().output_len()
    }

    fn algorithm(self) -> &'static digest::Algorithm {
        match self {
            Self::Sha256 => &digest::SHA256,
            Self::Sha384 => &digest::SHA384,
            Self::Sha512 => &digest::SHA512,
        }
    }
}

impl Method {
    /// The method with which a certificate is signed.
    pub(crate) fn read(identifier: &AlgorithmIdentifier<'_>) -> Result<Self, Unsupported> {
        let oid = dotted(&identifier.algorithm);
        match oid.as_str() {
            "1.2.840.10045.4.3.2" => Ok(Self::Ecdsa(Hash::Sha256)),
            "1.2.840.10045.4.3.3" => Ok(Self::Ecdsa(Hash::Sha384)),
            "1.2.840.10045.4.3.4" => Ok(Self::Ecdsa(Hash::Sha512)),
            "1.3.101.112" if identifier.parameters.is_none() => Ok(Self::Ed25519),
            "1.2.840.113549.1.1.10" => {
                pss_hash(identifier).map(Self::Pss).ok_or(Unsupported::PssParameters)
            }
            "1.2.840.113549.1.1.11" => Ok(Self::Pkcs1(Hash::Sha256)),
            "1.2.840.113549.1.1.12" => Ok(Self::Pkcs1(Hash::Sha384)),
            "1.2.840.113549.1.1.13" => Ok(Self::Pkcs1(Hash::Sha512)),
            "1.2.840.113549.1.1.4" => Err(Unsupported::InsecureHash("MD5")),
            "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" | "1.3.14.3.2.29" => {
                Err(Unsupported::InsecureHash("SHA-1"))
            }
            _ => Err(Unsupported::Method(named(oid))),
        }
    }
}

fn pss_hash(identifier: &AlgorithmIdentifier<'_>) -> Option<Hash> {
    let given = identifier.parameters.as_ref();
    let given = given.filter(|it| {
        it.header.raw_tag() == Some(&[der::SEQUENCE])
            && der::form(shapes::PSS, it.data) == Form::Sound
    });
    let given = RsaSsaPssParams::try_from(given?).ok()?;
    let (oid, mask) = (given.hash_algorithm_oid(), given.mask_gen_algorithm().ok()?);
    let hash = match dotted(oid).as_str() {
        "2.16.840.1.101.3.4.2.1" => Hash::Sha256,
        "2.16.840.1.101.3.4.2.2" => Hash::Sha384,
        "2.16.840.1.101.3.4.2.3" => Hash::Sha512,
        _ => return None,
    };
    let is_usual = dotted(&mask.mgf) == "1.2.840.113549.1.1.8"
        && mask.hash == *oid
        && given.salt_length() as usize == hash.bytes()
        && given.trailer_field() == 1;
    is_usual.then_some(hash)
}

/// The common name of an unsupported algorithm or curve, or else its number.
fn named(oid: String) -> String {
    let name = match oid.as_str() {
        "1.2.840.10040.4.1" | "1.2.840.10040.4.3" | "2.16.840.1.101.3.4.3.2" => "DSA",
        "1.2.840.10045.3.1.1" => "P-192",
        "1.2.840.10045.4.3.1" => "ECDSA with SHA-224",
        "1.2.840.113549.1.1.10" => "RSA-PSS",
        "1.2.840.113549.1.1.14" => "RSA with SHA-224",
        "1.3.101.113" => "Ed448",
        "1.3.132.0.10" => "secp256k1",
        other if other.starts_with("1.3.36.3.3.2.8.1.1.") => "Brainpool",
        _ => return oid,
    };
    name.to_owned()
}

impl Curve {
    pub(super) fn named(oid: String) -> Result<Self, Unsupported> {
        match oid.as_str() {
            "1.3.132.0.33" => Ok(Self::P224),
            "1.2.840.10045.3.1.7" => Ok(Self::P256),
            "1.3.132.0.34" => Ok(Self::P384),
            "1.3.132.0.35" => Ok(Self::P521),
            _ => Err(Unsupported::Curve(named(oid))),
        }
    }
}

impl<'a> PublicKey<'a> {
    pub(crate) fn read(info: &'a SubjectPublicKeyInfo<'_>) -> Result<Self, Unsupported> {
        let (oid, key) = (dotted(&info.algorithm.algorithm), &*info.subject_public_key.data);
        match oid.as_str() {
            "1.2.840.10045.2.1" => {
                // `as_oid` would take the bytes of any other type for an OID.
                let curve = info.algorithm.parameters.as_ref().filter(|it| it.tag() == Tag::Oid);
                let curve = curve.and_then(|it| it.as_oid().ok());
                let curve = Curve::named(dotted(&curve.ok_or(Unsupported::UnnamedCurve)?))?;
                match key.first() {
                    Some(4) => Ok(Self::Ec(curve, key)),
                    Some(2 | 3) => Err(Unsupported::CompressedPoint),
                    _ => Err(Unsupported::DamagedKey),
                }
            }
            "1.3.101.112" if info.algorithm.parameters.is_some() => Err(Unsupported::DamagedKey),
            "1.3.101.112" => Ok(Self::Ed25519(key)),
            "1.2.840.113549.1.1.1" if info.algorithm.parameters.is_none() => {
                Err(Unsupported::DamagedKey)
            }
            "1.2.840.113549.1.1.1" => {
                let (_, mut parts) =
                    RSAPublicKey::from_der(key).map_err(|_| Unsupported::DamagedKey)?;
                (parts.modulus, parts.exponent) =
                    (significant(parts.modulus), significant(parts.exponent));
                if parts.exponent.len() > RSA_EXPONENT_BYTES_MAX {
                    return Err(Unsupported::DamagedKey);
                }
                let first = parts.modulus.first().ok_or(Unsupported::DamagedKey)?;
                match parts.modulus.len() * 8 - first.leading_zeros() as usize {
                    bits @ ..RSA_BITS_MIN => Err(Unsupported::ShortKey(bits)),
                    bits @ ..=RSA_BITS_MAX => Ok(Self::Rsa { parts, bits }),
                    bits => Err(Unsupported::LongKey(bits, RSA_BITS_MAX)),
                }
            }
            _ => Err(Unsupported::Key(named(oid))),
        }
    }

    /// Whether the holder of the private key signed this message.
    pub(crate) fn verifies(&self, method: Method, message: &[u8], signed: &[u8]) -> bool {
        match (self, method) {
            (Self::Ec(curve, point), Method::Ecdsa(hash)) => {
                ecdsa(*curve, hash, point, message, signed)
            }
            (Self::Ed25519(key), Method::Ed25519) => {
                signature::UnparsedPublicKey::new(&signature::ED25519, key)
                    .verify(message, signed)
                    .is_ok()
            }
            (Self::Rsa { parts, .. }, _) if signed.len() != parts.modulus.len() => false,
            (Self::Rsa { parts, bits }, _) if RING_RSA_BITS.contains(bits) => {
                usual_rsa(parts, method, message, signed)
            }
            (Self::Rsa { parts, .. }, _) => other_rsa(parts, method, message, signed),
            _ => false,
        }
    }
}

fn ecdsa(curve: Curve, hash: Hash, point: &[u8], message: &[u8], signed: &[u8]) -> bool {
    let by_ring = |algorithm| {
        signature::UnparsedPublicKey::new(algorithm, point).verify(message, signed).is_ok()
    };
    macro_rules! by {
        ($curve:ident) => {
            $curve::ecdsa::VerifyingKey::from_sec1_bytes(point)
                .and_then(|key| {
                    key.verify_prehash(
                        hash.of(message).as_ref(),
                        &$curve::ecdsa::Signature::from_der(signed)?,
                    )
                })
                .is_ok()
        };
    }
    match (curve, hash) {
        (Curve::P256, Hash::Sha256) => by_ring(&signature::ECDSA_P256_SHA256_ASN1),
        (Curve::P256, Hash::Sha384) => by_ring(&signature::ECDSA_P256_SHA384_ASN1),
        (Curve::P384, Hash::Sha256) => by_ring(&signature::ECDSA_P384_SHA256_ASN1),
        (Curve::P384, Hash::Sha384) => by_ring(&signature::ECDSA_P384_SHA384_ASN1),
        (Curve::P224, _) => by!(p224),
        (Curve::P256, Hash::Sha512) => by!(p256),
        (Curve::P384, Hash::Sha512) => by!(p384),
        (Curve::P521, _) => by!(p521),
    }
}

fn usual_rsa(parts: &RSAPublicKey<'_>, method: Method, message: &[u8], signed: &[u8]) -> bool {
    let algorithm = match method {
        Method::Pss(Hash::Sha256) => &signature::RSA_PSS_2048_8192_SHA256,
        Method::Pss(Hash::Sha384) => &signature::RSA_PSS_2048_8192_SHA384,
        Method::Pss(Hash::Sha512) => &signature::RSA_PSS_2048_8192_SHA512,
        Method::Pkcs1(Hash::Sha256) => &signature::RSA_PKCS1_2048_8192_SHA256,
        Method::Pkcs1(Hash::Sha384) => &signature::RSA_PKCS1_2048_8192_SHA384,
        Method::Pkcs1(Hash::Sha512) => &signature::RSA_PKCS1_2048_8192_SHA512,
        Method::Ecdsa(_) | Method::Ed25519 => return false,
    };
    let key = signature::RsaPublicKeyComponents { n: parts.modulus, e: parts.exponent };
    key.verify(algorithm, message, signed).is_ok()
}

fn other_rsa(parts: &RSAPublicKey<'_>, method: Method, message: &[u8], signed: &[u8]) -> bool {
    let [modulus, exponent] = [parts.modulus, parts.exponent].map(BoxedUint::from_be_slice_vartime);
    let Ok(key) =
        rsa::PublicKey::new_with_size_limits(modulus, exponent, RSA_BITS_MIN..=RSA_BITS_MAX)
    else {
        return false;
    };
    let verified = match method {
        Method::Pss(Hash::Sha256) => key.pss_verify::<Sha256>(message, signed),
        Method::Pss(Hash::Sha384) => key.pss_verify::<Sha384>(message, signed),
        Method::Pss(Hash::Sha512) => key.pss_verify::<Sha512>(message, signed),
        Method::Pkcs1(Hash::Sha256) => key.pkcs1v15_verify::<Sha256>(message, signed),
        Method::Pkcs1(Hash::Sha384) => key.pkcs1v15_verify::<Sha384>(message, signed),
        Method::Pkcs1(Hash::Sha512) => key.pkcs1v15_verify::<Sha512>(message, signed),
        Method::Ecdsa(_) | Method::Ed25519 => return false,
    };
    verified.is_ok()
}

/// A number without its leading zeros.
pub(super) fn significant(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}
