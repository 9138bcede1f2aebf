//! The encoding of proposals, which log entries contain. Only append new numbers.

use bytes::Bytes;

use super::DecodeError;
use super::auth::{read_change, write_change};
use super::compressed::{read_dictionary_change, write_dictionary_change};
use super::import::{read_import, write_import};
use super::quota::{read_quota_change, write_quota_change};
use super::txn::{read_delete, read_put, read_txn, write_delete, write_put, write_txn};
use super::wire::{Reader, Writer};
use crate::command::{
    Actor, AlarmChange, AlarmKind, ClusterVersion, Command, Compact, LeaseExpire, LeaseGrant,
    LeaseRemaining, LeaseRenew, LeaseRevoke, Proposal, Publish, Put, Remaining, Trace,
};
use crate::ids::{Incarnation, Index, LeaseId, MemberId, RequestId};

/// Version of the proposal format.
pub(super) const VERSION: u8 = 1;

/// Version of a proposal that starts with a trace.
pub(super) const TRACED: u8 = 2;

/// Version of a proposal that starts with a limit on its work, and an optional trace.
const BOUNDED: u8 = 3;

/// Version of a proposal that starts with the revision of its token, an optional limit on work, and an optional trace.
const LOGGED_IN: u8 = 4;

/// Version of a proposal with compressed values. The revision of a token, the limit and the trace are all optional.
pub(super) const COMPRESSED: u8 = 5;

/// The fields in front of a proposal that depend on its version.
#[derive(Default)]
struct Head {
    password_at: Option<u64>,
    work_max: Option<u64>,
    trace: Option<Trace>,
}

/// Encodes a proposal for the log.
pub fn encode_proposal(proposal: &Proposal) -> Bytes {
    /// Enough for everything but the values of most proposals.
    const FIELDS_BYTES: usize = 512;
    let version = match (proposal.password_at, proposal.work_max, proposal.trace) {
        _ if proposal.command.compressed_bytes() > 0 => COMPRESSED,
        (Some(_), _, _) => LOGGED_IN,
        (None, Some(_), _) => BOUNDED,
        (None, None, Some(_)) => TRACED,
        (None, None, None) => VERSION,
    };
    // A buffer that grows would copy a large value twice.
    let value_bytes = |put: &Put| put.compressed.as_ref().map_or(&put.value, |it| &it.frame).len();
    let room = FIELDS_BYTES + proposal.command.sum_over_puts(value_bytes);
    let mut out = Writer::with_room(version, room);
    if version >= COMPRESSED {
        out.flag(proposal.password_at.is_some());
    }
    if let Some(password_at) = proposal.password_at {
        out.u64(password_at);
    }
    if version >= LOGGED_IN {
        out.flag(proposal.work_max.is_some());
    }
    if let Some(work_max) = proposal.work_max {
        out.u64(work_max);
    }
    if version >= BOUNDED {
        out.flag(proposal.trace.is_some());
    }
    if let Some(trace) = proposal.trace {
        out.fixed_u128(trace.trace_id);
        out.fixed_u64(trace.span_id);
    }
    out.option(proposal.request_id.as_ref(), |out, id| {
        // A varint would be longer, because the id is random.
        out.fixed_u64(id.client);
        out.u64(id.opened.0);
        out.u64(id.sequence);
        out.u64(id.settled);
    });
    out.option(proposal.actor.as_ref(), |out, actor| {
        out.bytes(actor.user.as_bytes());
        out.u64(actor.auth_revision);
    });
    write_command(&mut out, &proposal.command);
    out.finish_tight()
}

/// Decodes a proposal; its keys and values are slices of the input.
pub fn decode_proposal(input: Bytes) -> Result<Proposal, DecodeError> {
    let is_compressed = input.first() == Some(&COMPRESSED);
    let (Head { password_at, work_max, trace }, mut input) = read_head(input)?;
    let (request_id, actor) = (input.option(read_request_id)?, input.option(read_actor)?);
    let command = read_command(&mut input)?;
    input.finish()?;
    // The version alone decides the format of the data directory.
    if is_compressed != (command.compressed_bytes() > 0) {
        return Err(DecodeError::Contradiction("a proposal's version does not fit its values"));
    }
    Ok(Proposal { trace, request_id, actor, work_max, password_at, command })
}

/// The trace that an encoded proposal belongs to. For most, this reads one byte only.
pub fn trace(proposal: &Bytes) -> Option<Trace> {
    // Almost no proposal has one, and a copy of the buffer's handle costs more than this look.
    if proposal.first() == Some(&VERSION) {
        return None;
    }
    read_head(proposal.clone()).ok()?.0.trace
}

/// The name of the encoded command in etcd's metrics; `None` if it can't be decoded. Decodes no more than needed.
pub fn command_name(proposal: &Bytes) -> Option<&'static str> {
    Some(match command_number(proposal)? {
        1 => "Put",
        2 => "DeleteRange",
        3 => "Txn",
        4 => "Compaction",
        5 => "LeaseGrant",
        6 | 7 => "LeaseRevoke",
        8 => "Alarm",
        9 => "ClusterMemberAttrSet",
        10 => "ClusterVersionSet",
        11 | 12 => "LeaseCheckpoint",
        13 => "ReserveSeat",
        14 => "DowngradeInfoSet",
        15 => "Auth",
        16 => "Quota",
        17 => "Dictionary",
        18 => "DeclareLost",
        19 => "Import",
        20 => "SkipRevisions",
        _ => return None,
    })
}

/// The number of the encoded command; `None` if it can't be decoded.
pub(super) fn command_number(proposal: &Bytes) -> Option<u8> {
    let (_head, mut input) = read_head(proposal.clone()).ok()?;
    input.option(read_request_id).ok()?;
    input.option(read_actor).ok()?;
    input.u8().ok()
}

/// Reads the version and the head, and returns a reader for the rest.
fn read_head(input: Bytes) -> Result<(Head, Reader), DecodeError> {
    let version = input.first().copied().filter(|first| (TRACED..=COMPRESSED).contains(first));
    let mut input = Reader::versioned(input, version.unwrap_or(VERSION))?;
    let head = match version {
        Some(COMPRESSED) => Head {
            password_at: input.option(Reader::u64)?,
            work_max: input.option(Reader::u64)?,
            trace: input.option(read_trace)?,
        },
        Some(LOGGED_IN) => Head {
            password_at: Some(input.u64()?),
            work_max: input.option(Reader::u64)?,
            trace: input.option(read_trace)?,
        },
        Some(BOUNDED) => Head {
            password_at: None,
            work_max: Some(input.u64()?),
            trace: input.option(read_trace)?,
        },
        Some(_) => Head { trace: Some(read_trace(&mut input)?), ..Head::default() },
        None => Head::default(),
    };
    Ok((head, input))
}

fn read_trace(input: &mut Reader) -> Result<Trace, DecodeError> {
    Ok(Trace { trace_id: input.fixed_u128()?, span_id: input.fixed_u64()? })
}

fn read_request_id(input: &mut Reader) -> Result<RequestId, DecodeError> {
    Ok(RequestId {
        client: input.fixed_u64()?,
        opened: Index(input.u64()?),
        sequence: input.u64()?,
        settled: input.u64()?,
    })
}

fn read_actor(input: &mut Reader) -> Result<Actor, DecodeError> {
    Ok(Actor { user: input.string()?, auth_revision: input.u64()? })
}

fn write_command(out: &mut Writer, command: &Command) {
    match command {
        Command::Put(put) => {
            out.u8(1);
            write_put(out, put);
        }
        Command::DeleteRange(delete) => {
            out.u8(2);
            write_delete(out, delete);
        }
        Command::Txn(txn) => {
            out.u8(3);
            write_txn(out, txn);
        }
        Command::Compact(compact) => {
            out.u8(4);
            out.i64(compact.revision);
        }
        Command::LeaseGrant(grant) => {
            out.u8(5);
            out.i64(grant.id.0);
            out.i64(grant.ttl_seconds);
        }
        Command::LeaseRevoke(revoke) => {
            out.u8(6);
            out.i64(revoke.id.0);
        }
        Command::LeaseExpire(expire) => {
            out.u8(7);
            out.i64(expire.id.0);
            out.u64(expire.granted_at.0);
        }
        Command::Alarm(alarm) => {
            out.u8(8);
            out.flag(alarm.raise);
            out.u64(alarm.member.0);
            out.u8(alarm_number(alarm.kind));
        }
        Command::Publish(publish) => {
            out.u8(9);
            write_publish(out, publish);
        }
        Command::ClusterVersion(version) => {
            out.u8(10);
            write_version(out, version);
        }
        Command::LeaseRenew(renew) => {
            out.u8(11);
            out.u64(renew.ids.len() as u64);
            renew.ids.iter().for_each(|id| out.i64(id.0));
        }
        Command::LeaseRemaining(remaining) => {
            out.u8(12);
            out.u64(remaining.leases.len() as u64);
            remaining.leases.iter().for_each(|lease| write_remaining(out, lease));
        }
        Command::ReserveSeat(member) => {
            out.u8(13);
            out.u64(member.0);
        }
        Command::Downgrade(target) => {
            out.u8(14);
            out.option(target.as_ref(), write_version);
        }
        Command::Auth(change) => {
            out.u8(15);
            write_change(out, change);
        }
        Command::Quota(change) => {
            out.u8(16);
            write_quota_change(out, change);
        }
        Command::Dictionary(change) => {
            out.u8(17);
            write_dictionary_change(out, change);
        }
        Command::DeclareLost(stubs) => {
            out.u8(18);
            out.u64(stubs.len() as u64);
            for (change, stub) in stubs {
                out.u64(change.main.0.cast_unsigned());
                out.u64(change.sub.into());
                out.bytes(stub);
            }
        }
        Command::Import(import) => {
            out.u8(19);
            write_import(out, import);
        }
        Command::SkipRevisions(count) => {
            out.u8(20);
            out.u64(*count);
        }
    }
}

fn read_command(input: &mut Reader) -> Result<Command, DecodeError> {
    Ok(match input.u8()? {
        1 => Command::Put(read_put(input)?),
        2 => Command::DeleteRange(read_delete(input)?),
        3 => Command::Txn(read_txn(input, 1)?),
        4 => Command::Compact(Compact { revision: input.i64()? }),
        5 => {
            Command::LeaseGrant(LeaseGrant { id: LeaseId(input.i64()?), ttl_seconds: input.i64()? })
        }
        6 => Command::LeaseRevoke(LeaseRevoke { id: LeaseId(input.i64()?) }),
        7 => Command::LeaseExpire(LeaseExpire {
            id: LeaseId(input.i64()?),
            granted_at: Index(input.u64()?),
        }),
        8 => Command::Alarm(AlarmChange {
            raise: input.flag("alarm action")?,
            member: MemberId(input.u64()?),
            kind: alarm_kind(input.u8()?)?,
        }),
        9 => Command::Publish(Publish {
            member: MemberId(input.u64()?),
            name: input.string()?,
            client_urls: input.strings()?,
            incarnation: Incarnation(input.u64()?),
        }),
        10 => Command::ClusterVersion(read_version(input)?),
        11 => {
            Command::LeaseRenew(LeaseRenew { ids: input.list(|input| Ok(LeaseId(input.i64()?)))? })
        }
        12 => Command::LeaseRemaining(LeaseRemaining { leases: input.list(read_remaining)? }),
        13 => Command::ReserveSeat(MemberId(input.u64()?)),
        14 => Command::Downgrade(input.option(read_version)?),
        15 => Command::Auth(read_change(input)?),
        16 => Command::Quota(read_quota_change(input)?),
        17 => Command::Dictionary(read_dictionary_change(input)?),
        18 => Command::DeclareLost(input.list(|it| Ok((it.change()?, it.bytes()?)))?),
        19 => Command::Import(read_import(input)?),
        20 => Command::SkipRevisions(super::counter("skipped revisions", input.u64()?)?),
        found => return Err(DecodeError::Tag { what: "command", found }),
    })
}

fn write_publish(out: &mut Writer, publish: &Publish) {
    out.u64(publish.member.0);
    out.bytes(publish.name.as_bytes());
    out.strings(&publish.client_urls);
    out.u64(publish.incarnation.0);
}

fn write_version(out: &mut Writer, version: &ClusterVersion) {
    out.u64(version.major.into());
    out.u64(version.minor.into());
}

fn read_version(input: &mut Reader) -> Result<ClusterVersion, DecodeError> {
    Ok(ClusterVersion { major: input.u32()?, minor: input.u32()? })
}

fn write_remaining(out: &mut Writer, lease: &Remaining) {
    out.i64(lease.id.0);
    out.u64(lease.granted_at.0);
    out.i64(lease.seconds);
}

fn read_remaining(input: &mut Reader) -> Result<Remaining, DecodeError> {
    let (id, granted_at) = (LeaseId(input.i64()?), Index(input.u64()?));
    Ok(Remaining { id, granted_at, seconds: input.i64()? })
}

/// The number of an alarm in all of kvd's formats.
pub(crate) fn alarm_number(kind: AlarmKind) -> u8 {
    match kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    }
}

/// The alarm with that number.
pub(crate) fn alarm_kind(number: u8) -> Result<AlarmKind, DecodeError> {
    match number {
        1 => Ok(AlarmKind::NoSpace),
        2 => Ok(AlarmKind::Corrupt),
        found => Err(DecodeError::Tag { what: "alarm", found }),
    }
}
