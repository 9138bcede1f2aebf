//! The names under which usage is kept. They have a fixed size, so that a request allocates nothing for them.

use std::hash::{DefaultHasher, Hasher as _};
use std::net::IpAddr;

/// Directories at the start of a key that form its prefix, as in `/registry/events/`.
const DIRECTORIES: usize = 2;

/// Bytes at the start of a key in which those directories are looked for.
const SEARCHED_BYTES: usize = 128;

/// A longer prefix, user name or common name is cut to this length.
pub const NAME_BYTES_MAX: usize = 64;

/// A client's bytes begin with the lengths of its user and its certificate.
const LENGTHS: usize = 2;

const CLIENT_BYTES_MAX: usize = LENGTHS + 2 * NAME_BYTES_MAX + 16;

/// The first two directories of a key, with the last slash; empty if it has none.
#[inline]
#[must_use]
pub fn directories(key: &[u8]) -> &[u8] {
    let start = key.iter().enumerate().take(SEARCHED_BYTES).skip(1);
    let slashes = start.filter(|(_, byte)| **byte == b'/').take(DIRECTORIES);
    &key[..slashes.last().map_or(0, |(at, _)| at + 1)]
}

/// Whether these [`directories`] are also those of every key below them.
#[must_use]
pub fn is_innermost(directories: &[u8]) -> bool {
    directories.iter().skip(1).filter(|byte| **byte == b'/').count() == DIRECTORIES
}

/// Up to `N` bytes, and their hash. The ledger takes names with the same hash for the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Inline<const N: usize> {
    pub(super) hash: u64,
    length: u8,
    bytes: [u8; N],
}

impl<const N: usize> Inline<N> {
    /// The parts must fit.
    fn of(parts: &[&[u8]]) -> Self {
        let (mut bytes, mut length) = ([0; N], 0);
        for part in parts {
            bytes[length..length + part.len()].copy_from_slice(part);
            length += part.len();
        }
        Self { hash: hash(&bytes[..length]), length: short(length), bytes }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

/// The [`directories`] of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix(pub(super) Inline<NAME_BYTES_MAX>);

impl Prefix {
    /// The prefix of a key.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        Self::from_bytes(cut(directories(key)))
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        Self(Inline::of(&[bytes]))
    }

    /// The prefix itself.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// The first bytes of a key. It has no hash, because only a sample of keys is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    length: u8,
    bytes: [u8; u8::MAX as usize],
}

impl Key {
    /// The empty key.
    pub const EMPTY: Self = Self { length: 0, bytes: [0; u8::MAX as usize] };

    /// Changes it in place.
    #[inline]
    pub fn set(&mut self, key: &[u8]) {
        self.length = short(key.len());
        self.bytes[..self.length.into()].copy_from_slice(&key[..self.length.into()]);
    }

    /// The key itself.
    #[inline]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length.into()]
    }
}

pub(super) fn hash(name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    hasher.finish()
}

/// A user, a certificate and an address. All connections that agree in them are one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client(pub(super) Inline<CLIENT_BYTES_MAX>);

impl Client {
    /// `certificate` is a common name. A name is empty if the client has none.
    #[must_use]
    pub fn new(user: &str, certificate: &str, address: Option<IpAddr>) -> Self {
        let (user, certificate) = (cut(user.as_bytes()), cut(certificate.as_bytes()));
        let lengths = [short(user.len()), short(certificate.len())];
        let at = |address: &[u8]| Self(Inline::of(&[&lengths, user, certificate, address]));
        match address.map(|address| address.to_canonical()) {
            Some(IpAddr::V4(address)) => at(&address.octets()),
            Some(IpAddr::V6(address)) => at(&address.octets()),
            None => at(&[]),
        }
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        Self(Inline::of(&[bytes]))
    }

    /// The user, the certificate and the address as text.
    #[must_use]
    pub fn fields(&self) -> [String; 3] {
        let (lengths, rest) = self.0.as_bytes().split_at(LENGTHS);
        let (user, rest) = rest.split_at(lengths[0].into());
        let (certificate, address) = rest.split_at(lengths[1].into());
        let address = (<[u8; 4]>::try_from(address).map(IpAddr::from))
            .or_else(|_longer| <[u8; 16]>::try_from(address).map(IpAddr::from));
        let text = |name| String::from_utf8_lossy(name).into_owned();
        [text(user), text(certificate), address.map(|it| it.to_string()).unwrap_or_default()]
    }
}

fn cut(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

fn short(length: usize) -> u8 {
    u8::try_from(length).unwrap_or(u8::MAX)
}
