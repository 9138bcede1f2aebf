//! The header of the snapshot files that kvd wrote in its first release. They are still read.
//!
//! ```text
//!   head, 512 bytes of text | header, table rows, blocks, end: see crate::snapshot | zeros up to `size` | SHA-256
//! ```
//!
//! The size is a multiple of 512.

#[cfg(any(test, feature = "testing"))]
use crate::codec::with_crc;
use crate::codec::without_crc;
use crate::ids::Revision;

/// The newest format that this program reads.
pub const FORMAT: u32 = 1;

/// Bytes of the header; a file's size is a multiple of it.
pub const HEAD_BYTES: usize = 512;

/// The header's first line.
const NAME: &str = "kvd snapshot";

/// The header of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Bytes of the file without the SHA-256 at its end.
    pub size_bytes: u64,
    /// The store's revision.
    pub revision: Revision,
    /// Live keys.
    pub keys: u64,
}

/// Why the beginning of a file is not a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    /// The file begins otherwise.
    #[error("it is not a snapshot of kvd")]
    Foreign,
    /// A newer program wrote the file.
    #[error("it has snapshot format {found}, this program reads up to {FORMAT}: use a newer one")]
    Newer {
        /// The file's format.
        found: u32,
    },
    /// The header is damaged.
    #[error("its first {HEAD_BYTES} bytes are damaged")]
    Damaged,
}

/// Whether a file begins like one of these.
#[must_use]
pub fn begins(file: &[u8]) -> bool {
    file.starts_with(NAME.as_bytes())
}

impl Head {
    /// The encoded header, for tests.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn encode(&self) -> [u8; HEAD_BYTES] {
        let Self { size_bytes, revision, keys } = self;
        let text = with_crc(format!(
            "{NAME}\nformat {FORMAT}\nsize {size_bytes}\nrevision {revision}\nkeys {keys}\n"
        ));
        let mut bytes = [0; HEAD_BYTES];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        bytes
    }

    /// Reads the header from the beginning of a file.
    pub fn decode(bytes: &[u8]) -> Result<Self, HeadError> {
        if !begins(bytes) {
            return Err(HeadError::Foreign);
        }
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let text = std::str::from_utf8(&bytes[..end]).ok().and_then(without_crc);
        let mut lines = text.ok_or(HeadError::Damaged)?.lines().skip(1);
        let mut number = |name: &str| {
            let line = lines.next()?.strip_prefix(name)?;
            line.strip_prefix(' ')?.parse::<u64>().ok()
        };
        match number("format").and_then(|found| u32::try_from(found).ok()) {
            Some(FORMAT) => {}
            Some(found) if found > FORMAT => return Err(HeadError::Newer { found }),
            _ => return Err(HeadError::Damaged),
        }
        let size_bytes = number("size").filter(|size| size % HEAD_BYTES as u64 == 0);
        let revision = number("revision").and_then(|revision| i64::try_from(revision).ok());
        match (size_bytes, revision, number("keys")) {
            (Some(size_bytes), Some(revision), Some(keys)) => {
                Ok(Self { size_bytes, revision: Revision(revision), keys })
            }
            _ => Err(HeadError::Damaged),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Head = Head { size_bytes: 1024, revision: Revision(7), keys: 3 };

    #[test]
    fn the_head_is_a_promise() {
        let text = "kvd snapshot\nformat 1\nsize 1024\nrevision 7\nkeys 3\ncrc ";
        let bytes = HEAD.encode();
        assert!(bytes.starts_with(text.as_bytes()));
        assert!(bytes[text.len() + 9..].iter().all(|byte| *byte == 0));
        assert_eq!(Head::decode(&bytes), Ok(HEAD));
    }

    #[test]
    fn every_flipped_bit_of_the_head_is_found() {
        let good = HEAD.encode();
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Head::decode(&bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn others_files_are_told_apart() {
        let newer = with_crc("kvd snapshot\nformat 2\nsomething new\n".to_owned());
        assert_eq!(Head::decode(newer.as_bytes()), Err(HeadError::Newer { found: 2 }));
        for foreign in [&b""[..], b"kvd snap", &[0; 512], b"etcd"] {
            assert_eq!(Head::decode(foreign), Err(HeadError::Foreign));
        }
    }
}
