//! The table of members, and the encoding of its rows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::codec::wire::{Reader, Writer};
use crate::ids::{Incarnation, MemberId};

/// Version of a row.
const VERSION: u8 = 1;

/// A member as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its name; empty until the member has started and announced it.
    pub name: String,
    /// URLs where peers reach it.
    pub peer_urls: Vec<String>,
    /// URLs where clients reach it; empty until the member has started and announced them.
    pub client_urls: Vec<String>,
    /// It is a learner, and was not added as a voter.
    pub is_learner: bool,
    /// It was added as a voter, and votes once it has caught up. Until then it is a learner in the log, so that it
    /// can't block the other members.
    pub seat_reserved: bool,
    /// The random mark of its data directory; `None` until the member has started. If the member returns with another
    /// mark, it lost its disk.
    pub incarnation: Option<Incarnation>,
}

/// Present and removed members of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Present members.
    pub present: BTreeMap<MemberId, Member>,
    /// Ids of removed members; they are never used again.
    pub removed: BTreeSet<MemberId>,
}

/// Row of a member.
pub(super) fn encode_member(member: &Member) -> Bytes {
    let mut out = Writer::versioned(VERSION);
    out.bytes(member.name.as_bytes());
    out.strings(&member.peer_urls);
    out.strings(&member.client_urls);
    out.u8(match (member.is_learner, member.seat_reserved) {
        (false, false) => VOTER,
        (true, _) => LEARNER,
        (false, true) => SEAT_RESERVED,
    });
    out.option(member.incarnation, |out, incarnation| out.u64(incarnation.0));
    out.finish()
}

/// The member's role in its row; only append new numbers.
const VOTER: u8 = 0;
const LEARNER: u8 = 1;
const SEAT_RESERVED: u8 = 2;

/// Reads the row of a member.
pub(super) fn decode_member(input: Bytes) -> Result<Member, DecodeError> {
    let mut input = Reader::versioned(input, VERSION)?;
    let mut member = Member {
        name: input.string()?,
        peer_urls: input.strings()?,
        client_urls: input.strings()?,
        is_learner: false,
        seat_reserved: false,
        incarnation: None,
    };
    match input.u8()? {
        VOTER => {}
        LEARNER => member.is_learner = true,
        SEAT_RESERVED => member.seat_reserved = true,
        found => return Err(DecodeError::Tag { what: "part of a member", found }),
    }
    member.incarnation = input.option(|input| input.u64().map(Incarnation))?;
    input.finish()?;
    Ok(member)
}
