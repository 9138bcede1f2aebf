//! The encoding of everything that leaves this process: proposals, answers, checkpoint rows. Only the rows of
//! members, sessions and writers are encoded beside their tables.
//!
//! Every format starts with a version byte and stays readable in all later versions; golden bytes (`tests/core/bytes.rs`)
//! fix it. Decoding copies no key and no value: they are slices of the input. Input is not trusted: invalid bytes give
//! a [`DecodeError`], never a panic.

mod auth;
mod compressed;
mod format;
mod import;
mod outcome;
mod payload;
mod proposal;
mod query;
mod quota;
mod rows;
mod text;
mod txn;
pub(crate) mod wire;

use thiserror::Error;

use crate::limits::COUNTER_MAX;

pub(crate) use auth::{
    decode_auth, decode_role, decode_user, encode_auth, encode_role, encode_user,
};
pub(crate) use compressed::{read_compressed, write_compressed};
pub(crate) use format::COMPRESSED_BLOCK;
pub use format::Format;
pub use outcome::{decode_outcome, encode_outcome};
pub use payload::{decode_payload, encode_payload};
pub(crate) use proposal::{alarm_kind, alarm_number};
pub use proposal::{command_name, decode_proposal, encode_proposal, trace};
pub(crate) use quota::{decode_quota, encode_quota};
pub use rows::{Marks, decode_membership, decode_meta, encode_membership, encode_meta};
pub(crate) use rows::{
    decode_change_key, decode_lease, decode_marks, encode_change_key, encode_lease, encode_marks,
};
pub use text::{with_crc, without_crc};
pub use wire::{put_varint, take_varint};

/// Why bytes can't be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The input ends too early, or contains a length that is larger than the rest.
    #[error("input ends too early")]
    Short,
    /// Bytes follow after the end.
    #[error("{bytes} bytes follow after the end")]
    Trailing {
        /// Their number.
        bytes: usize,
    },
    /// This build doesn't know the format version.
    #[error("unknown format version {found}")]
    Version {
        /// The version byte.
        found: u8,
    },
    /// A number without a meaning.
    #[error("unknown {what} {found}")]
    Tag {
        /// The kind of thing that the number should identify.
        what: &'static str,
        /// The number.
        found: u8,
    },
    /// A varint that is too long, too large or not in its shortest form.
    #[error("bad varint")]
    Varint,
    /// Text that is not UTF-8.
    #[error("text is not utf-8")]
    Text,
    /// Transactions nested deeper than allowed.
    #[error("transaction nested too deep")]
    Depth,
    /// A checksum does not match.
    #[error("checksum mismatch")]
    Checksum,
    /// The input contradicts itself.
    #[error("contradicts itself: {0}")]
    Contradiction(&'static str),
    /// A counter is above [`COUNTER_MAX`].
    #[error("the {what} {found} is above the limit of {COUNTER_MAX}")]
    Counter {
        /// The kind of counter.
        what: &'static str,
        /// Its value.
        found: u64,
    },
}

/// Refuses a counter that could overflow while a cluster goes on counting.
pub fn counter(what: &'static str, found: u64) -> Result<u64, DecodeError> {
    if found <= COUNTER_MAX { Ok(found) } else { Err(DecodeError::Counter { what, found }) }
}

#[cfg(test)]
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
