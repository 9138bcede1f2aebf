//! Reads a client's first message before the TLS library does, for two kinds of clients that Go serves.
//!
//! One offers only costly groups for the exchange of keys; [`Hello::has_cheap_group`] tells.
//!
//! The other sends a server name that is no host name, such as `host:2379`. A server has one certificate and no use
//! for the name, but the library refuses it and has no setting for that. So the library gets the name as an extension
//! that it does not know: one byte differs. Both ends hash the whole handshake, so [`revealing`] puts that byte back
//! before the hash. The handshake is then protected as it was sent.

use std::borrow::Cow;
use std::io;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};

use rustls::crypto::hash::{self, Hash, HashAlgorithm, Output};
use rustls::server::Acceptor;
use rustls::{
    CipherSuiteCommon, Error, PeerMisbehaved, SupportedCipherSuite, Tls12CipherSuite,
    Tls13CipherSuite,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use crate::crypto::CHEAP_GROUPS;
use crate::protocol::provider;

/// The second byte of the type of the extension `server_name`, and of an unassigned type. The first is zero in both.
const SERVER_NAME: u8 = 0;
const HIDDEN: u8 = 0xfe;

/// The types of a record with handshake messages, and of a client's first message.
const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;

/// The bytes of a connection in which names are hidden. A client's hello has about 2 KB, and is sent at most twice.
const HIDING_BYTES_MAX: usize = 16 << 10;

/// The needs of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hello {
    pub(crate) has_cheap_group: bool,
    pub(crate) hides_name: bool,
}

/// A connection whose first bytes were read, and are read again.
#[derive(Debug)]
pub struct Greeted<T> {
    io: T,
    /// The bytes so far, as long as they are needed.
    seen: Vec<u8>,
    /// The number of those that were passed on.
    taken: usize,
    /// Whether a name in further bytes is hidden. The server may ask the client to repeat its hello.
    is_hiding: bool,
}

impl<T: AsyncRead + Unpin> Greeted<T> {
    /// Reads a client's first message. If there is none, the handshake finds that again, and says why.
    pub(crate) async fn read(io: T) -> (Self, Hello) {
        let mut this = Self { io, seen: Vec::with_capacity(2048), taken: 0, is_hiding: false };
        let (mut acceptor, mut fed) = (Acceptor::default(), 0);
        let has_cheap_group = loop {
            if fed == this.seen.len() && !matches!(this.io.read_buf(&mut this.seen).await, Ok(1..))
            {
                break true;
            }
            let Ok(more @ 1..) = acceptor.read_tls(&mut &this.seen[fed..]) else { break true };
            fed += more;
            match acceptor.accept() {
                Ok(None) => {}
                Ok(Some(accepted)) => {
                    let offered = accepted.client_hello().named_groups().unwrap_or_default();
                    break CHEAP_GROUPS.iter().any(|group| offered.contains(&group.name()));
                }
                Err((
                    Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName),
                    _,
                )) if !this.is_hiding => {
                    this.is_hiding = true;
                    hide(&mut this.seen);
                    (acceptor, fed) = (Acceptor::default(), 0);
                }
                Err(_) => break true,
            }
        };
        let hello = Hello { has_cheap_group, hides_name: this.is_hiding };
        (this, hello)
    }

    /// Ends the hiding, after the handshake.
    pub(crate) fn settle(&mut self) {
        self.is_hiding = false;
    }

    pub(crate) fn into_inner(self) -> T {
        self.io
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Greeted<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.taken == this.seen.len() {
            if !this.is_hiding || this.seen.len() > HIDING_BYTES_MAX {
                (this.seen, this.taken, this.is_hiding) = (Vec::new(), 0, false);
                return Pin::new(&mut this.io).poll_read(context, into);
            }
            let before = into.filled().len();
            ready!(Pin::new(&mut this.io).poll_read(context, into))?;
            this.seen.extend(&into.filled()[before..]);
            into.set_filled(before);
            hide(&mut this.seen);
        }
        let count = into.remaining().min(this.seen.len() - this.taken);
        into.put_slice(&this.seen[this.taken..][..count]);
        this.taken += count;
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Greeted<T> {
    crate::delegate_writes!(io);
}

/// Hides the names in the first bytes of a connection. These may end anywhere, and a message may span records.
fn hide(wire: &mut [u8]) {
    let (mut places, mut at) = (Vec::new(), 0);
    while let Some(length) = number(wire, at + 3, 2) {
        let payload = at + 5..wire.len().min(at + 5 + length);
        if wire[at] == HANDSHAKE {
            places.extend(payload.clone());
        }
        at = payload.end;
    }
    let messages: Vec<u8> = places.iter().map(|place| wire[*place]).collect();
    let second = number(&messages, 1, 3).map(|length| 4 + length);
    for begin in [Some(0), second].into_iter().flatten() {
        if let Some(at) = messages.get(begin..).and_then(|hello| find(hello, SERVER_NAME)) {
            wire[places[begin + at]] = HIDDEN;
        }
    }
}

/// Handshake messages as the client sent them, if they begin with its hello.
pub(crate) fn revealed(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut messages = Cow::Borrowed(messages);
    if let Some(at) = find(&messages, HIDDEN) {
        messages.to_mut()[at] = SERVER_NAME;
    }
    messages
}

/// The place of the second byte of an extension's type in a client's hello, which may be incomplete.
fn find(hello: &[u8], kind: u8) -> Option<usize> {
    let end = 4 + number(hello, 1, 3).filter(|_| hello[0] == CLIENT_HELLO)?;
    // The header, the version and 32 random bytes are followed by the session, the suites and the compressions.
    let mut at = 4 + 2 + 32;
    for width in [1, 2, 1] {
        at += width + number(hello, at, width)?;
    }
    at += 2;
    while at + 4 <= end {
        if number(hello, at, 2)? == usize::from(kind) {
            return Some(at + 1);
        }
        at += 4 + number(hello, at + 2, 2)?;
    }
    None
}

fn number(bytes: &[u8], at: usize, width: usize) -> Option<usize> {
    Some(bytes.get(at..at + width)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

/// The same suite, with a hash that sees hidden names as they were sent.
pub(crate) fn revealing(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    static ALL: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
        let common = |own: &CipherSuiteCommon| CipherSuiteCommon {
            hash_provider: Box::leak(Box::new(Revealing(own.hash_provider))),
            ..*own
        };
        let all = provider().cipher_suites.clone().into_iter().map(|suite| match suite {
            SupportedCipherSuite::Tls12(own) => {
                SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite {
                    common: common(&own.common),
                    ..*own
                })))
            }
            SupportedCipherSuite::Tls13(own) => {
                SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite {
                    common: common(&own.common),
                    ..*own
                })))
            }
        });
        all.collect()
    });
    ALL.iter().copied().find(|one| one.suite() == suite.suite()).unwrap_or(suite)
}

/// A hash, or its running state. The library hands over whole messages.
struct Revealing<T>(T);

impl Hash for Revealing<&'static dyn Hash> {
    fn start(&self) -> Box<dyn hash::Context> {
        Box::new(Revealing(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl hash::Context for Revealing<Box<dyn hash::Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn hash::Context> {
        Box::new(Self(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(&revealed(data));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hello with two extensions, the second of this type.
    fn hello(kind: u8) -> Vec<u8> {
        let body = [
            &[3, 3][..],
            &[0; 32],
            &[0],
            &[0, 2, 0x13, 1],
            &[1, 0],
            &[0, 10, 0, 43, 0, 2, 0, 0, 0, kind, 0, 0],
        ];
        let body = body.concat();
        [vec![CLIENT_HELLO, 0, 0, u8::try_from(body.len()).unwrap()], body].concat()
    }

    /// Two hellos in records of this size, with a record of another type between them.
    fn wire(kind: u8, size: usize) -> Vec<u8> {
        let record =
            |part: &[u8]| [&[HANDSHAKE, 3, 3, 0, u8::try_from(part.len()).unwrap()], part].concat();
        let one: Vec<u8> = hello(kind).chunks(size).flat_map(record).collect();
        [&one[..], &[20, 3, 3, 0, 1, 1], &one].concat()
    }

    #[test]
    fn names_are_hidden_however_the_bytes_arrive() {
        for size in [1, 7, 200] {
            let mut seen = Vec::new();
            for (byte, expected) in wire(SERVER_NAME, size).into_iter().zip(wire(HIDDEN, size)) {
                seen.push(byte);
                hide(&mut seen);
                assert_eq!(
                    seen.last(),
                    Some(&expected),
                    "byte {} in records of {size}",
                    seen.len()
                );
            }
        }
    }

    #[test]
    fn only_a_hello_is_revealed() {
        assert_eq!(revealed(&hello(HIDDEN)), hello(SERVER_NAME));
        assert_eq!(revealed(&hello(5)), hello(5));
        let mut other = hello(HIDDEN);
        other[0] = 2;
        assert_eq!(revealed(&other), other);
    }
}
