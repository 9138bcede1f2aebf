//! The payload of an entry, in the log and between members.
//!
//! A proposal is stored unchanged: its first byte is its version, below 0x80. A blank entry has an empty payload. A
//! membership starts with 0x80, then its length (u32, little endian), its bytes, and the proposal, if any. So the common
//! case is never copied.

use bytes::{Buf as _, Bytes};

use super::{DecodeError, decode_membership, encode_membership};
use crate::command::Membership;

/// First byte of a payload that changes the membership.
const MEMBERSHIP: u8 = 0x80;

/// Encodes an entry's proposal and membership.
pub fn encode_payload(proposal: Option<Bytes>, membership: Option<Membership>) -> Bytes {
    let proposal = proposal.unwrap_or_default();
    let Some(membership) = membership else { return proposal };
    let membership = encode_membership(&(None, membership));
    let length = u32::try_from(membership.len()).expect("a membership is a few kilobytes");
    [&[MEMBERSHIP][..], &length.to_le_bytes(), &membership, &proposal].concat().into()
}

/// Decodes them.
pub fn decode_payload(
    mut bytes: Bytes,
) -> Result<(Option<Bytes>, Option<Membership>), DecodeError> {
    let mut membership = None;
    if bytes.first() == Some(&MEMBERSHIP) {
        bytes.advance(1);
        let length = bytes.try_get_u32_le().map_err(|_| DecodeError::Short)? as usize;
        if length > bytes.len() {
            return Err(DecodeError::Short);
        }
        membership = Some(decode_membership(bytes.split_to(length))?.1);
    }
    Ok((Some(bytes).filter(|proposal| !proposal.is_empty()), membership))
}
