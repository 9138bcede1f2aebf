//! The encodings of proposals, outcomes, memberships and checkpoint metas: a decoded value survives a round trip, and
//! the functions that read only the beginning of a proposal agree with the one that reads all of it.

use std::fmt::Debug;

use bytes::Bytes;
use kvd_core::codec::{self, DecodeError};

use crate::input::{Input, seed};
use crate::state;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut state = state::empty();
    let outcomes = state::entries().into_iter().map(|entry| {
        codec::encode_outcome(&state.apply(&entry, true).expect("the entry is valid"))
    });
    outcomes.chain(state::golden()).map(|bytes| seed(0, [bytes])).collect()
}

pub(crate) fn check(input: Input<'_>) -> bool {
    let bytes = Bytes::copy_from_slice(input.bytes);
    let (trace, name) = (codec::trace(&bytes), codec::command_name(&bytes));
    if let Ok(proposal) = codec::decode_proposal(bytes.clone()) {
        assert!(trace == proposal.trace && name.is_some(), "{trace:?} {name:?} {proposal:?}");
    }
    round_trip(&bytes, codec::decode_proposal, codec::encode_proposal)
        | round_trip(&bytes, codec::decode_outcome, codec::encode_outcome)
        | round_trip(&bytes, codec::decode_membership, codec::encode_membership)
        | round_trip(&bytes, codec::decode_meta, codec::encode_meta)
}

/// Returns whether the bytes are a value.
fn round_trip<T: Debug + PartialEq>(
    bytes: &Bytes,
    decode: fn(Bytes) -> Result<T, DecodeError>,
    encode: fn(&T) -> Bytes,
) -> bool {
    let Ok(value) = decode(bytes.clone()) else { return false };
    assert_eq!(decode(encode(&value)), Ok(value));
    true
}
