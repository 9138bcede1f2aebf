//! Converts between openraft's payloads and their bytes.

use bytes::Bytes;
use kvd_core::codec::{self, DecodeError};
use openraft::errors::NodeNotFound;

use super::types::{self, Payload};

/// Why bytes cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// A message lacks this required part.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// The membership cannot be decoded.
    #[error("membership entry: {0}")]
    Membership(DecodeError),
    /// A voter has no address.
    #[error(transparent)]
    Voters(#[from] NodeNotFound<u64>),
}

/// Encodes a payload.
pub(crate) fn encode(payload: &Payload) -> Bytes {
    codec::encode_payload(
        payload.proposal.clone(),
        payload.membership.as_ref().map(types::membership),
    )
}

/// Decodes a payload.
pub(crate) fn decode(bytes: Bytes) -> Result<Payload, Malformed> {
    let (proposal, membership) = codec::decode_payload(bytes).map_err(Malformed::Membership)?;
    let membership = membership.as_ref().map(types::raft_membership).transpose()?;
    Ok(Payload { proposal, membership, ..Payload::default() })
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
