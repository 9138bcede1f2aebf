//! Changes of the members in etcd's log.

use bytes::Bytes;

use super::message::{Field, read};
use crate::codec::DecodeError;
use crate::ids::MemberId;

/// A change of the members. etcd describes a member in JSON, as in its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds this voter or learner, or promotes a learner.
    Add(Bytes),
    /// Removes a member.
    Remove(MemberId),
    /// Gives a member other peer URLs.
    Update(Bytes),
}

impl MemberChange {
    /// Reads the [`change`](super::Entry::change) of an entry.
    pub fn decode(change: Bytes) -> Result<Self, DecodeError> {
        let (mut kind, mut id, mut member) = (0, 0, Bytes::new());
        read(change, |field, value| {
            match (field, value) {
                (2, Field::Number(number)) => kind = number,
                (3, Field::Number(number)) => id = number,
                (4, Field::Bytes(bytes)) => member = bytes,
                _ => {}
            }
            Ok(())
        })?;
        match kind {
            0 | 3 => Ok(Self::Add(member)),
            1 => Ok(Self::Remove(MemberId(id))),
            2 => Ok(Self::Update(member)),
            _ => Err(DecodeError::Contradiction("a change of the members has an unknown type")),
        }
    }
}
