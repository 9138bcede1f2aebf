//! Translates the requests in etcd's log into commands.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use kvd_core::auth::AuthChange;
use kvd_core::codec::DecodeError;
use kvd_core::command::{
    Actor, AlarmChange, Command, Compact, Compare, CompareOperator, CompareTarget, DeleteRange,
    LeaseGrant, LeaseRemaining, LeaseRenew, LeaseRevoke, Put, RangeQuery, Remaining, Txn, TxnOp,
};
use kvd_core::ids::{Index, LeaseId, MemberId, Revision};
use kvd_core::limits::TXN_DEPTH_MAX;
use kvd_core::mvcc::txn::check_overlap;
use kvd_core::range::KeyRange;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_proto::etcdserverpb::compare::{CompareResult, CompareTarget as Target, TargetUnion};
use prost::Message;
use prost::encoding::{self, DecodeContext, WireType, decode_key, skip_field};

use crate::message::{
    alarm_kind, decode_permission, decode_version, has_password, malformed, parse, text,
};

/// Fields of etcd's `InternalRaftRequest` that are not requests of their own.
const ID: u32 = 1;
const EARLIER_API: u32 = 2;
const HEADER: u32 = 100;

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

/// Some fields of etcd's `RequestHeader`.
#[derive(Message)]
struct Header {
    #[prost(string, tag = 2)]
    user: String,
    #[prost(uint64, tag = 3)]
    auth_revision: u64,
}

/// etcd's `TxnRequest` with its operations still encoded: prost reads about 50 nested transactions, but etcd 128.
#[derive(Message)]
struct OuterTxn {
    #[prost(bytes = "bytes", repeated, tag = 1)]
    compares: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = 2)]
    success: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = 3)]
    failure: Vec<Bytes>,
}

/// Reads a request. Its kind is the number of its field, which a derived message would ignore if it is unknown.
pub(super) fn decode(mut request: Bytes) -> Result<Request, DecodeError> {
    let mut header = Header::default();
    let mut body = None;
    while !request.is_empty() {
        match next_field(&mut request)? {
            (ID, _) => {}
            // etcd 3.5 announces its members with requests of the earlier API, which have other fields.
            (EARLIER_API, _) => {
                body = None;
                break;
            }
            (HEADER, Some(bytes)) => header = parse(bytes)?,
            (kind, Some(bytes)) if body.is_none() => body = Some((kind, bytes)),
            _ => return Err(DecodeError::Contradiction("a request is two requests")),
        }
    }
    let command = body.map_or(Ok(None), |(kind, body)| command(kind, body))?;
    Ok(Request { actor: Actor { user: header.user, auth_revision: header.auth_revision }, command })
}

/// Takes the first field from a message: its number, and its content if that is a message.
fn next_field(message: &mut Bytes) -> Result<(u32, Option<Bytes>), DecodeError> {
    let (field, wire_type) = decode_key(message).map_err(malformed)?;
    let context = DecodeContext::default();
    let mut content = None::<Bytes>;
    let taken = match wire_type {
        WireType::LengthDelimited => {
            encoding::bytes::merge(wire_type, content.insert(Bytes::new()), message, context)
        }
        _ => skip_field(wire_type, field, message, context),
    };
    taken.map(|()| (field, content)).map_err(malformed)
}

fn command(kind: u32, body: Bytes) -> Result<Option<Command>, DecodeError> {
    Ok(Some(match kind {
        4 => Command::Put(put(body)?),
        5 => Command::DeleteRange(delete_range(body)?),
        6 => {
            let txn = txn(body, TXN_DEPTH_MAX)?;
            check_overlap(&txn).map_err(|_| DecodeError::Contradiction("a key is put twice"))?;
            Command::Txn(txn)
        }
        7 => Command::Compact(Compact { revision: parse::<pb::CompactionRequest>(body)?.revision }),
        8 => {
            let pb::LeaseGrantRequest { id, ttl } = parse(body)?;
            let ttl_seconds = ttl.max(LEASE_TTL_SECONDS_MIN);
            Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl_seconds })
        }
        9 => {
            let pb::LeaseRevokeRequest { id } = parse(body)?;
            Command::LeaseRevoke(LeaseRevoke { id: LeaseId(id) })
        }
        10 => return alarm(parse(body)?),
        11 => lease_checkpoint(parse(body)?),
        // The new cluster's first leader chooses the secret.
        1000 => Command::Auth(AuthChange::EnablePrivately { token_key: Bytes::new() }),
        1011 => Command::Auth(AuthChange::Disable),
        1100..=1106 | 1200..=1204 => return Ok(auth_change(kind, body)?.map(Command::Auth)),
        1300 => {
            // prost reads a `String` as a message with one text in its first field.
            let version = decode_version(parse::<String>(body)?.as_bytes());
            Command::ClusterVersion(version.ok_or(DecodeError::Text)?)
        }
        // Reads, logins, and what the old cluster's members say about themselves.
        3 | 1012 | 1013 | 1107 | 1301 | 1302 | 9900 => return Ok(None),
        _ => return Err(DecodeError::Contradiction("a request of an unknown kind")),
    }))
}

fn put(body: Bytes) -> Result<Put, DecodeError> {
    let pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = parse(body)?;
    let key = non_empty(key)?;
    Ok(Put {
        key,
        value,
        lease: LeaseId(lease),
        prev_kv,
        ignore_value,
        ignore_lease,
        compressed: None,
    })
}

fn delete_range(body: Bytes) -> Result<DeleteRange, DecodeError> {
    let pb::DeleteRangeRequest { key, range_end, prev_kv } = parse(body)?;
    Ok(DeleteRange { range: KeyRange::new(non_empty(key)?, range_end), prev_kv })
}

fn txn(body: Bytes, depth: usize) -> Result<Txn, DecodeError> {
    let inner = depth.checked_sub(1).ok_or(DecodeError::Depth)?;
    let OuterTxn { compares, success, failure } = parse(body)?;
    let branch = |ops: Vec<Bytes>| -> Result<Vec<TxnOp>, DecodeError> {
        ops.into_iter().map(|body| op(body, inner)).collect()
    };
    let compares = compares.into_iter().map(compare).collect::<Result<_, _>>()?;
    Ok(Txn { compares, success: branch(success)?, failure: branch(failure)? })
}

fn op(mut body: Bytes, depth: usize) -> Result<TxnOp, DecodeError> {
    match next_field(&mut body).ok().filter(|_| body.is_empty()) {
        Some((1, Some(body))) => range(body).map(TxnOp::Range),
        Some((2, Some(body))) => put(body).map(TxnOp::Put),
        Some((3, Some(body))) => delete_range(body).map(TxnOp::DeleteRange),
        Some((4, Some(body))) => txn(body, depth).map(TxnOp::Txn),
        _ => Err(DecodeError::Contradiction("an operation of an unknown kind")),
    }
}

/// Of a read, only the revision matters: without it, the whole transaction is refused.
fn range(body: Bytes) -> Result<RangeQuery, DecodeError> {
    let pb::RangeRequest { key, range_end, revision, .. } = parse(body)?;
    let revision = (revision != 0).then_some(Revision(revision));
    Ok(RangeQuery { revision, ..RangeQuery::latest(KeyRange::new(non_empty(key)?, range_end)) })
}

fn compare(body: Bytes) -> Result<Compare, DecodeError> {
    let pb::Compare { result, target, key, range_end, target_union } = parse(body)?;
    let operator = match CompareResult::try_from(result) {
        Ok(CompareResult::Equal) => CompareOperator::Equal,
        Ok(CompareResult::Greater) => CompareOperator::Greater,
        Ok(CompareResult::Less) => CompareOperator::Less,
        Ok(CompareResult::NotEqual) => CompareOperator::NotEqual,
        Err(_) => CompareOperator::Unknown,
    };
    let target = match (Target::try_from(target), target_union) {
        (Ok(Target::Version), Some(TargetUnion::Version(it))) => CompareTarget::Version(it),
        (Ok(Target::Create), Some(TargetUnion::CreateRevision(it))) => CompareTarget::Create(it),
        (Ok(Target::Mod), Some(TargetUnion::ModRevision(it))) => CompareTarget::Mod(it),
        (Ok(Target::Value), Some(TargetUnion::Value(it))) => CompareTarget::Value(it),
        (Ok(Target::Lease), Some(TargetUnion::Lease(it))) => CompareTarget::Lease(it),
        // A value of another kind than the target counts as not given.
        (Ok(Target::Version), _) => CompareTarget::Version(0),
        (Ok(Target::Create), _) => CompareTarget::Create(0),
        (Ok(Target::Mod), _) => CompareTarget::Mod(0),
        (Ok(Target::Value), _) => CompareTarget::Value(Bytes::new()),
        (Ok(Target::Lease), _) => CompareTarget::Lease(0),
        (Err(_), _) => CompareTarget::Unknown,
    };
    Ok(Compare { range: KeyRange::new(non_empty(key)?, range_end), operator, target })
}

fn alarm(request: pb::AlarmRequest) -> Result<Option<Command>, DecodeError> {
    let raise = match request.action() {
        _ if request.alarm == 0 => return Ok(None),
        AlarmAction::Get => return Ok(None),
        AlarmAction::Activate => true,
        AlarmAction::Deactivate => false,
    };
    let kind = alarm_kind(request.alarm)?;
    Ok(Some(Command::Alarm(AlarmChange { raise, member: MemberId(request.member_id), kind })))
}

/// etcd records how much time leases have left. A renewal deletes that record, with a time of zero.
fn lease_checkpoint(request: pb::LeaseCheckpointRequest) -> Command {
    let mut leases = Vec::new();
    let mut ids = Vec::new();
    for checkpoint in request.checkpoints {
        let id = LeaseId(checkpoint.id);
        match checkpoint.remaining_ttl {
            0 => ids.push(id),
            seconds => leases.push(Remaining { id, granted_at: Index(0), seconds }),
        }
    }
    match leases.is_empty() {
        true => Command::LeaseRenew(LeaseRenew { ids }),
        false => Command::LeaseRemaining(LeaseRemaining { leases }),
    }
}

fn auth_change(kind: u32, body: Bytes) -> Result<Option<AuthChange>, DecodeError> {
    Ok(Some(match kind {
        1100 => {
            let pb::AuthUserAddRequest { name, password, options, hashed_password } = parse(body)?;
            let password = has_password(options).then(|| hash(&password, &hashed_password));
            AuthChange::UserAdd { name, password: password.transpose()? }
        }
        1101 => AuthChange::UserDelete { name: parse::<pb::AuthUserDeleteRequest>(body)?.name },
        1103 => {
            let pb::AuthUserChangePasswordRequest { name, password, hashed_password } =
                parse(body)?;
            AuthChange::UserPassword { name, password: hash(&password, &hashed_password)? }
        }
        1104 => {
            let pb::AuthUserGrantRoleRequest { user, role } = parse(body)?;
            AuthChange::UserGrant { user, role }
        }
        1105 => {
            let pb::AuthUserRevokeRoleRequest { name, role } = parse(body)?;
            AuthChange::UserRevoke { user: name, role }
        }
        1200 => AuthChange::RoleAdd { name: parse::<pb::AuthRoleAddRequest>(body)?.name },
        1201 => AuthChange::RoleDelete { name: parse::<pb::AuthRoleDeleteRequest>(body)?.role },
        1203 => {
            let pb::AuthRoleGrantPermissionRequest { name, perm } = parse(body)?;
            // etcd refuses a grant without a permission.
            let Some(permission) = perm else { return Ok(None) };
            AuthChange::RoleGrant { role: name, permission: decode_permission(permission)? }
        }
        1204 => {
            let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = parse(body)?;
            AuthChange::RoleRevoke { role, key, range_end }
        }
        // Reads.
        _ => return Ok(None),
    }))
}

/// The password's hash, which the request has in Base64. Releases before 3.5 have the password itself instead.
fn hash(password: &str, hash: &str) -> Result<String, DecodeError> {
    if hash.is_empty() && !password.is_empty() {
        return Err(DecodeError::Contradiction("etcd 3.4 wrote a password that is not hashed"));
    }
    // A client may have encoded the hash itself.
    let lenient = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let hash = GeneralPurpose::new(&STANDARD, lenient).decode(hash);
    text(&hash.map_err(|_| DecodeError::Text)?).map(str::to_owned)
}

fn non_empty(key: Bytes) -> Result<Bytes, DecodeError> {
    if key.is_empty() { Err(DecodeError::Contradiction("a key is empty")) } else { Ok(key) }
}
