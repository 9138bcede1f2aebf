//! Changes of the members in etcd's log.

use bytes::Bytes;
use kvd_core::codec::DecodeError;
use kvd_core::ids::MemberId;

use crate::message::parse;

/// A change of the members. etcd describes a member in JSON, as in its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MemberChange {
    /// Adds this voter or learner, or promotes a learner.
    Add(Bytes),
    /// Removes a member.
    Remove(MemberId),
    /// Gives a member other peer URLs.
    Update(Bytes),
}

/// etcd's `raftpb.ConfChange`.
#[derive(prost::Message)]
struct ConfChange {
    #[prost(uint64, tag = 2)]
    kind: u64,
    #[prost(uint64, tag = 3)]
    id: u64,
    #[prost(bytes = "bytes", tag = 4)]
    member: Bytes,
}

impl MemberChange {
    /// Reads the [`change`](super::Entry::change) of an entry.
    pub(crate) fn decode(change: Bytes) -> Result<Self, DecodeError> {
        let ConfChange { kind, id, member } = parse(change)?;
        match kind {
            0 | 3 => Ok(Self::Add(member)),
            1 => Ok(Self::Remove(MemberId(id))),
            2 => Ok(Self::Update(member)),
            _ => Err(DecodeError::Contradiction("a change of the members has an unknown type")),
        }
    }
}
