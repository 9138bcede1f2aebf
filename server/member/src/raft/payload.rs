//! Encoding of entry payloads and votes, in the log and between peers.
//!
//! A proposal is stored unchanged: its first byte is the version of the core's codec, below 0x80. A blank entry has an
//! empty payload. A membership starts with 0x80, then its length (u32, little endian), its bytes, and the proposal, if
//! any. So the common case is never copied.

use bytes::{BufMut, Bytes, BytesMut};
use kvd_core::codec::{self, DecodeError};
use openraft::errors::NodeNotFound;

use super::types::{self, Payload};

/// First byte of a payload that changes the membership.
const MEMBERSHIP: u8 = 0x80;

/// Why bytes cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// A message lacks this required part.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// The payload is shorter than the length of its membership.
    #[error("membership entry ends early")]
    Short,
    /// The membership cannot be decoded.
    #[error("membership entry: {0}")]
    Membership(DecodeError),
    /// A voter has no address.
    #[error(transparent)]
    Voters(#[from] NodeNotFound<u64>),
}

/// Encodes a payload.
pub(crate) fn encode(payload: &Payload) -> Bytes {
    let proposal = payload.proposal.clone().unwrap_or_default();
    let Some(membership) = &payload.membership else {
        return proposal;
    };
    let membership = codec::encode_membership(&(None, types::membership(membership)));
    let mut bytes = BytesMut::with_capacity(5 + membership.len() + proposal.len());
    bytes.put_u8(MEMBERSHIP);
    bytes.put_u32_le(u32::try_from(membership.len()).expect("a membership is a few kilobytes"));
    bytes.put_slice(&membership);
    bytes.put_slice(&proposal);
    bytes.freeze()
}

/// Decodes a payload.
pub(crate) fn decode(mut bytes: Bytes) -> Result<Payload, Malformed> {
    if bytes.first() != Some(&MEMBERSHIP) {
        return Ok(Payload {
            proposal: Some(bytes).filter(|b| !b.is_empty()),
            ..Payload::default()
        });
    }
    let len: [u8; 4] =
        bytes.get(1..5).and_then(|len| len.try_into().ok()).ok_or(Malformed::Short)?;
    let end = usize::try_from(u32::from_le_bytes(len))
        .ok()
        .and_then(|len| len.checked_add(5))
        .filter(|end| *end <= bytes.len())
        .ok_or(Malformed::Short)?;
    let proposal = bytes.split_off(end);
    let (_names_no_entry, membership) =
        codec::decode_membership(bytes.slice(5..)).map_err(Malformed::Membership)?;
    Ok(Payload {
        proposal: Some(proposal).filter(|b| !b.is_empty()),
        membership: Some(types::raft_membership(&membership)?),
        ..Payload::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{PeerNode, RaftMembership};

    fn both() -> Payload {
        let nodes = [(7_u64, PeerNode { peer_urls: vec!["http://a:1".into()] })];
        Payload {
            proposal: Some(Bytes::from_static(&[1, 2, 3])),
            membership: Some(
                RaftMembership::new(
                    vec![[7_u64].into()],
                    nodes.into_iter().collect::<std::collections::BTreeMap<_, _>>(),
                )
                .unwrap(),
            ),
            ..Payload::default()
        }
    }

    #[test]
    fn every_payload_comes_back() {
        let both = both();
        let proposal = Payload { membership: None, ..both.clone() };
        let membership = Payload { proposal: None, ..both.clone() };
        for payload in [Payload::default(), proposal, membership, both] {
            assert_eq!(decode(encode(&payload)).unwrap(), payload);
        }
    }

    #[test]
    fn a_cut_membership_is_refused() {
        let whole = encode(&Payload { proposal: None, ..both() });
        for len in 1..whole.len() {
            assert!(decode(whole.slice(..len)).is_err(), "cut at {len}");
        }
    }
}
