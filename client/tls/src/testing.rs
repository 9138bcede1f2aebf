//! Writes certificates byte by byte, and judges them without a handshake. For tests only; it may change in any release.

use std::time::Duration;

use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustix::time::{ClockId, clock_gettime};

use crate::certificate::Certificate;
use crate::chain::{self, Claim, Trusted, Warning};
use crate::refusal::{End, Refusal};

/// The most bytes that the TLS library takes in one message.
pub const CHAIN_BYTES_MAX: usize = 64 << 10;

/// The time at which chains are judged, in the year 2027.
const NOW: i64 = 1_800_000_000;

/// The identifier of Ed25519, for keys and signatures.
const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";

/// The fields of a certificate, each in DER format.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The serial number.
    pub serial: Vec<u8>,
    /// The algorithm of the signature.
    pub method: Vec<u8>,
    /// The name of its authority.
    pub issuer: Vec<u8>,
    /// When it is valid.
    pub validity: Vec<u8>,
    /// The name of its owner.
    pub subject: Vec<u8>,
    /// The public key, with its algorithm.
    pub key: Vec<u8>,
    /// The extensions.
    pub extensions: Vec<Vec<u8>>,
}

impl Draft {
    /// A valid certificate with these common names, for the key with this number.
    #[must_use]
    pub fn new(subject: &str, key: u8, issuer: &str) -> Self {
        let key = value(3, [&[0], pair(key).public_key().as_ref()]);
        Self {
            serial: value(2, [[1]]),
            method: ED25519.to_vec(),
            issuer: sequence([common_name(12, issuer.as_bytes())]),
            validity: sequence([value(23, [b"200101000000Z"]), value(23, [b"490101000000Z"])]),
            subject: sequence([common_name(12, subject.as_bytes())]),
            key: sequence([ED25519, &key]),
            extensions: Vec::new(),
        }
    }

    /// The same for an authority.
    #[must_use]
    pub fn authority(subject: &str, key: u8, issuer: &str) -> Self {
        Self::new(subject, key, issuer).with(19, &sequence([value(1, [[0xff]])]))
    }

    /// Adds the extension 2.5.29.`number`.
    #[must_use]
    pub fn with(mut self, number: u8, content: &[u8]) -> Self {
        self.extensions.push(sequence([value(6, [[0x55, 0x1d, number]]), value(4, [content])]));
        self
    }

    /// The part that an authority signs.
    #[must_use]
    pub fn body(&self) -> Vec<u8> {
        let Self { serial, method, issuer, validity, subject, key, extensions } = self;
        let (version, extensions) = (value(0xa0, [[2, 1, 2]]), value(0xa3, [sequence(extensions)]));
        sequence([&version, serial, method, issuer, validity, subject, key, &extensions])
    }

    /// The certificate, signed by the key with this number.
    #[must_use]
    pub fn signed_by(&self, key: u8) -> Vec<u8> {
        sign(&self.body(), key)
    }
}

/// A certificate with this body, signed by the key with this number.
#[must_use]
pub fn sign(body: &[u8], key: u8) -> Vec<u8> {
    sequence([body, ED25519, &value(3, [&[0], pair(key).sign(body).as_ref()])])
}

fn pair(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).expect("any 32 bytes are a key")
}

/// A value in DER format.
pub fn value(tag: u8, parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut content = Vec::new();
    parts.into_iter().for_each(|part| content.extend_from_slice(part.as_ref()));
    let length = match content.len().to_be_bytes() {
        [.., 0, 0, low @ ..0x80] => vec![low],
        [.., 0, 0, low] => vec![0x81, low],
        [.., 0, middle, low] => vec![0x82, middle, low],
        [.., high, middle, low] => vec![0x83, high, middle, low],
    };
    [vec![tag], length, content].concat()
}

/// A sequence of values.
pub fn sequence(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    value(0x30, parts)
}

/// A part of a name, with the string type that has this tag.
#[must_use]
pub fn common_name(tag: u8, text: &[u8]) -> Vec<u8> {
    value(0x31, [sequence([value(6, [[0x55, 4, 3]]), value(tag, [text])])])
}

/// Judges the chain of a client, or of the server with this host name. Returns its first certificate and its warnings.
/// Trusted certificates that cannot be read are left out.
pub fn verify(
    chain: &[Vec<u8>],
    trusted: &[Vec<u8>],
    host: Option<&str>,
) -> Result<(Certificate, Vec<Warning>), Refusal> {
    let owner = if host.is_some() { End::Server } else { End::Client };
    let read =
        |der: &Vec<u8>| Some(Trusted { certificate: Certificate::parse(der)?, der: der.clone() });
    let trusted: Vec<_> = trusted.iter().filter_map(read).collect();
    let (first, others) = chain.split_first().ok_or_else(|| chain::damaged(owner))?;
    let claim = Claim { owner, host, now: NOW };
    let warnings = chain::verify(first, others.iter().map(Vec::as_slice), &trusted, claim)?;
    Ok((Certificate::parse(first).ok_or_else(|| chain::damaged(owner))?, warnings))
}

/// The CPU time that this thread has used. Unlike the wall clock, it stands still while other programs run.
#[must_use]
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
