//! Translates the requests in etcd's log into commands.

use bytes::Bytes;

use super::message::{Field, decode_permission, decode_version, read, text};
use crate::auth::AuthChange;
use crate::codec::{DecodeError, alarm_kind};
use crate::command::{
    Actor, AlarmChange, Command, Compact, Compare, CompareOperator, CompareTarget, DeleteRange,
    LeaseGrant, LeaseRemaining, LeaseRenew, LeaseRevoke, Put, RangeQuery, Remaining, Txn, TxnOp,
};
use crate::ids::{Index, LeaseId, MemberId, Revision};
use crate::limits::TXN_DEPTH_MAX;
use crate::mvcc::txn::check_overlap;
use crate::range::KeyRange;

/// Fields of etcd's `InternalRaftRequest` that are not requests of their own.
const ID: u64 = 1;
const EARLIER_API: u64 = 2;
const HEADER: u64 = 100;

/// The least time to live that etcd gives a lease, with its default `--election-timeout`. etcd decides this when it
/// applies the request, and its log does not have the flag.
const LEASE_TTL_SECONDS_MIN: i64 = 2;

/// A request in etcd's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    /// The user who sent it.
    pub(super) actor: Actor,
    /// The command; `None` if the request changes nothing that a new cluster takes over.
    pub(super) command: Option<Command>,
}

/// Reads a request.
pub(super) fn decode(request: Bytes) -> Result<Request, DecodeError> {
    let mut actor = Actor { user: String::new(), auth_revision: 0 };
    let (mut body, mut is_earlier_api) = (None, false);
    read(request, |field, value| {
        match (field, value) {
            (ID, _) => {}
            // etcd 3.5 announces its members with requests of the earlier API, which have other fields.
            (EARLIER_API, _) => is_earlier_api = true,
            _ if is_earlier_api => {}
            (HEADER, Field::Bytes(header)) => read(header, |field, value| {
                match (field, value) {
                    (2, Field::Bytes(name)) => actor.user = text(&name)?,
                    (3, Field::Number(revision)) => actor.auth_revision = revision,
                    _ => {}
                }
                Ok(())
            })?,
            (field, Field::Bytes(bytes)) if body.is_none() => body = Some((field, bytes)),
            _ => return Err(DecodeError::Contradiction("a request is two requests")),
        }
        Ok(())
    })?;
    let command = match body.filter(|_| !is_earlier_api) {
        Some((field, body)) => command(field, body)?,
        None => None,
    };
    Ok(Request { actor, command })
}

fn command(kind: u64, body: Bytes) -> Result<Option<Command>, DecodeError> {
    Ok(Some(match kind {
        4 => Command::Put(put(body)?),
        5 => Command::DeleteRange(delete_range(body)?),
        6 => {
            let txn = txn(body, TXN_DEPTH_MAX)?;
            check_overlap(&txn).map_err(|_| DecodeError::Contradiction("a key is put twice"))?;
            Command::Txn(txn)
        }
        7 => Command::Compact(Compact { revision: Fields::of(body)?.signed(1) }),
        8 => {
            let grant = Fields::of(body)?;
            let ttl_seconds = grant.signed(1).max(LEASE_TTL_SECONDS_MIN);
            Command::LeaseGrant(LeaseGrant { id: LeaseId(grant.signed(2)), ttl_seconds })
        }
        9 => Command::LeaseRevoke(LeaseRevoke { id: LeaseId(Fields::of(body)?.signed(1)) }),
        10 => return alarm(&Fields::of(body)?),
        11 => lease_checkpoint(body)?,
        // The new cluster's first leader chooses the secret.
        1000 => Command::Auth(AuthChange::EnablePrivately { token_key: Bytes::new() }),
        1011 => Command::Auth(AuthChange::Disable),
        1100..=1106 | 1200..=1204 => return Ok(auth_change(kind, body)?.map(Command::Auth)),
        1300 => {
            let version = decode_version(&Fields::of(body)?.bytes(1));
            Command::ClusterVersion(version.ok_or(DecodeError::Text)?)
        }
        // Reads, logins, and what the old cluster's members say about themselves.
        3 | 1012 | 1013 | 1107 | 1301 | 1302 | 9900 => return Ok(None),
        _ => return Err(DecodeError::Contradiction("a request of an unknown kind")),
    }))
}

fn put(body: Bytes) -> Result<Put, DecodeError> {
    let put = Fields::of(body)?;
    Ok(Put {
        key: put.key(1)?,
        value: put.bytes(2),
        lease: LeaseId(put.signed(3)),
        prev_kv: put.flag(4),
        ignore_value: put.flag(5),
        ignore_lease: put.flag(6),
    })
}

fn delete_range(body: Bytes) -> Result<DeleteRange, DecodeError> {
    let delete = Fields::of(body)?;
    Ok(DeleteRange {
        range: KeyRange::new(delete.key(1)?, delete.bytes(2)),
        prev_kv: delete.flag(3),
    })
}

fn txn(body: Bytes, depth: usize) -> Result<Txn, DecodeError> {
    let inner = depth.checked_sub(1).ok_or(DecodeError::Depth)?;
    let mut txn = Txn::default();
    read(body, |field, value| {
        match (field, value) {
            (1, Field::Bytes(body)) => txn.compares.push(compare(body)?),
            (2, Field::Bytes(body)) => txn.success.push(op(body, inner)?),
            (3, Field::Bytes(body)) => txn.failure.push(op(body, inner)?),
            _ => {}
        }
        Ok(())
    })?;
    Ok(txn)
}

fn op(body: Bytes, depth: usize) -> Result<TxnOp, DecodeError> {
    let mut op = None;
    read(body, |field, value| {
        op = match (field, value) {
            (1, Field::Bytes(body)) => Some(TxnOp::Range(range(body)?)),
            (2, Field::Bytes(body)) => Some(TxnOp::Put(put(body)?)),
            (3, Field::Bytes(body)) => Some(TxnOp::DeleteRange(delete_range(body)?)),
            (4, Field::Bytes(body)) => Some(TxnOp::Txn(txn(body, depth)?)),
            _ => None,
        };
        Ok(())
    })?;
    op.ok_or(DecodeError::Contradiction("an operation of an unknown kind"))
}

/// Of a read, only the revision matters: without it, the whole transaction is refused.
fn range(body: Bytes) -> Result<RangeQuery, DecodeError> {
    let range = Fields::of(body)?;
    let revision = Some(range.signed(4)).filter(|revision| *revision != 0).map(Revision);
    let keys = KeyRange::new(range.key(1)?, range.bytes(2));
    Ok(RangeQuery { revision, ..RangeQuery::latest(keys) })
}

fn compare(body: Bytes) -> Result<Compare, DecodeError> {
    let compare = Fields::of(body)?;
    let operator = match compare.number(1) {
        0 => CompareOperator::Equal,
        1 => CompareOperator::Greater,
        2 => CompareOperator::Less,
        3 => CompareOperator::NotEqual,
        _ => CompareOperator::Unknown,
    };
    // A value of another kind than the target counts as not given.
    let target = match compare.number(2) {
        0 => CompareTarget::Version(compare.signed(4)),
        1 => CompareTarget::Create(compare.signed(5)),
        2 => CompareTarget::Mod(compare.signed(6)),
        3 => CompareTarget::Value(compare.bytes(7)),
        4 => CompareTarget::Lease(compare.signed(8)),
        _ => CompareTarget::Unknown,
    };
    Ok(Compare { range: KeyRange::new(compare.key(3)?, compare.bytes(64)), operator, target })
}

fn alarm(alarm: &Fields) -> Result<Option<Command>, DecodeError> {
    const RAISE: u64 = 1;
    const CLEAR: u64 = 2;
    let raise = match alarm.number(1) {
        RAISE => true,
        CLEAR => false,
        _ => return Ok(None),
    };
    let kind = match u8::try_from(alarm.number(3)).map_err(|_| DecodeError::Varint)? {
        0 => return Ok(None),
        kind => alarm_kind(kind)?,
    };
    Ok(Some(Command::Alarm(AlarmChange { raise, member: MemberId(alarm.number(2)), kind })))
}

/// etcd records how much time leases have left. A renewal deletes that record, with a time of zero.
fn lease_checkpoint(body: Bytes) -> Result<Command, DecodeError> {
    let (mut leases, mut ids) = (Vec::new(), Vec::new());
    read(body, |field, value| {
        if let (1, Field::Bytes(lease)) = (field, value) {
            let lease = Fields::of(lease)?;
            let (id, seconds) = (LeaseId(lease.signed(1)), lease.signed(2));
            match seconds {
                0 => ids.push(id),
                _ => leases.push(Remaining { id, granted_at: Index(0), seconds }),
            }
        }
        Ok(())
    })?;
    Ok(match leases.is_empty() {
        true => Command::LeaseRenew(LeaseRenew { ids }),
        false => Command::LeaseRemaining(LeaseRemaining { leases }),
    })
}

fn auth_change(kind: u64, body: Bytes) -> Result<Option<AuthChange>, DecodeError> {
    let change = Fields::of(body)?;
    Ok(Some(match kind {
        1100 => {
            let has_password = Fields::of(change.bytes(3))?.number(1) == 0;
            let password = has_password.then(|| password(&change, 4)).transpose()?;
            AuthChange::UserAdd { name: change.text(1)?, password }
        }
        1101 => AuthChange::UserDelete { name: change.text(1)? },
        1103 => AuthChange::UserPassword { name: change.text(1)?, password: password(&change, 3)? },
        1104 => AuthChange::UserGrant { user: change.text(1)?, role: change.text(2)? },
        1105 => AuthChange::UserRevoke { user: change.text(1)?, role: change.text(2)? },
        1200 => AuthChange::RoleAdd { name: change.text(1)? },
        1201 => AuthChange::RoleDelete { name: change.text(1)? },
        1203 if change.has(2) => {
            let permission = decode_permission(change.bytes(2))?;
            AuthChange::RoleGrant { role: change.text(1)?, permission }
        }
        1204 => {
            let (key, range_end) = (change.bytes(2), change.bytes(3));
            AuthChange::RoleRevoke { role: change.text(1)?, key, range_end }
        }
        // Reads, and a grant without a permission, which etcd refuses.
        _ => return Ok(None),
    }))
}

/// The password's hash, in base64. Releases before 3.5 have the password itself instead.
fn password(change: &Fields, hash: u64) -> Result<String, DecodeError> {
    if !change.has(hash) && change.has(2) {
        return Err(DecodeError::Contradiction("etcd 3.4 wrote a password that is not hashed"));
    }
    text(&from_base64(&change.bytes(hash))?)
}

fn from_base64(text: &[u8]) -> Result<Bytes, DecodeError> {
    let (mut bits, mut count, mut bytes) = (0_u32, 0, Vec::with_capacity(text.len() * 3 / 4));
    for letter in text.iter().take_while(|letter| **letter != b'=') {
        let six = match letter {
            b'A'..=b'Z' => letter - b'A',
            b'a'..=b'z' => letter - b'a' + 26,
            b'0'..=b'9' => letter - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            _ => return Err(DecodeError::Text),
        };
        (bits, count) = (bits << 6 | u32::from(six), count + 6);
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count & 0xff) as u8);
        }
    }
    Ok(bytes.into())
}

/// The fields of a message in which each occurs at most once. A missing one is zero or empty.
pub(super) struct Fields(Vec<(u64, Field)>);

impl Fields {
    pub(super) fn of(message: Bytes) -> Result<Self, DecodeError> {
        let mut fields = Vec::new();
        read(message, |field, value| {
            fields.push((field, value));
            Ok(())
        })?;
        Ok(Self(fields))
    }

    fn find(&self, field: u64) -> Option<&Field> {
        // As protobuf demands, the last one counts.
        self.0.iter().rev().find(|(number, _)| *number == field).map(|(_, value)| value)
    }

    fn has(&self, field: u64) -> bool {
        self.find(field).is_some()
    }

    fn number(&self, field: u64) -> u64 {
        match self.find(field) {
            Some(Field::Number(number)) => *number,
            _ => 0,
        }
    }

    fn signed(&self, field: u64) -> i64 {
        self.number(field).cast_signed()
    }

    pub(super) fn flag(&self, field: u64) -> bool {
        self.number(field) != 0
    }

    pub(super) fn bytes(&self, field: u64) -> Bytes {
        match self.find(field) {
            Some(Field::Bytes(bytes)) => bytes.clone(),
            _ => Bytes::new(),
        }
    }

    pub(super) fn text(&self, field: u64) -> Result<String, DecodeError> {
        text(&self.bytes(field))
    }

    fn key(&self, field: u64) -> Result<Bytes, DecodeError> {
        let key = self.bytes(field);
        if key.is_empty() { Err(DecodeError::Contradiction("a key is empty")) } else { Ok(key) }
    }
}
