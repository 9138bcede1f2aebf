//! Messages in the bytes of a call. Each message follows one byte that says whether it is compressed, and
//! four bytes with its length.

use std::fmt::Display;

use http::HeaderMap;
use tonic::Status;

/// Number of bytes in front of a message.
pub(crate) const PREFIX_BYTES: usize = 5;

/// The bytes in front of a message of this length that is not compressed. The message must be smaller than 4 GiB.
pub(crate) fn prefix(length: u64) -> [u8; PREFIX_BYTES] {
    let [first, second, third, fourth] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [0, first, second, third, fourth]
}

/// The trailers that end a response with this status.
pub(crate) fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    // Only a status with invalid metadata fails, and ours have none.
    let _valid = status.add_header(&mut trailers);
    trailers
}

/// The error for a message above the size limit, with the text of gRPC in Go, which etcd's clients know.
pub(super) fn too_large(bytes: impl Display, limit: impl Display) -> Status {
    let text = format!("grpc: received message larger than max ({bytes} vs. {limit})");
    Status::resource_exhausted(text)
}

/// The same for a message that exceeds the limit only after decompression.
pub(super) fn too_large_uncompressed(limit: impl Display) -> Status {
    let text = format!("grpc: received message after decompression larger than max {limit}");
    Status::resource_exhausted(text)
}

/// The position in the messages of a call.
#[derive(Debug, Default)]
pub(super) struct Messages {
    head: [u8; PREFIX_BYTES],
    /// Number of bytes of `head` that have arrived.
    filled: usize,
    /// Number of bytes of the message that have not arrived yet.
    left: usize,
}

impl Messages {
    /// Takes the next bytes, which may end anywhere in a message. Returns the number of messages that begin in them.
    pub(super) fn begun_in(&mut self, mut bytes: &[u8]) -> u64 {
        let mut begun = 0;
        while !bytes.is_empty() {
            let skipped = self.left.min(bytes.len());
            self.left -= skipped;
            bytes = &bytes[skipped..];
            let taken = (self.head.len() - self.filled).min(bytes.len());
            self.head[self.filled..self.filled + taken].copy_from_slice(&bytes[..taken]);
            self.filled += taken;
            bytes = &bytes[taken..];
            if self.filled == self.head.len() {
                let [_compressed, length @ ..] = self.head;
                self.left = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                self.filled = 0;
                begun += 1;
            }
        }
        begun
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_however_they_are_cut() {
        let bytes = [&[0, 0, 0, 0, 3][..], b"abc", &[0; 5], &[1, 0, 0, 1, 0], &[7; 256]].concat();
        for size in 1..=bytes.len() {
            let mut messages = Messages::default();
            let begun: u64 = bytes.chunks(size).map(|part| messages.begun_in(part)).sum();
            assert_eq!(
                (begun, messages.left, messages.filled),
                (3, 0, 0),
                "{size} bytes at a time"
            );
        }
    }
}
