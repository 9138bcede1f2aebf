//! The content of log entries: every replicated request as one value, parsed and checked before it is proposed.
//!
//! A command contains everything that applying it may depend on. Flags, clocks and random numbers differ between
//! members, so the proposer uses its own and writes the results into the command.

mod auth;
mod compressed;
mod import;
mod query;
mod quota;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub use self::auth::{AuthChange, Permission, PermissionKind};
pub use self::compressed::{Compressed, DictionaryChange};
pub use self::import::{HOLD, Import, LeaseTimes};
pub use self::query::{RangeQuery, RevisionFilter, SortOrder, SortTarget};
pub use self::quota::{Limits, QuotaChange, Scope, UNLIMITED};
use crate::ids::{ChangeId, Incarnation, Index, LeaseId, LogId, MemberId, RequestId};
use crate::range::KeyRange;

/// One committed entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's id in the log.
    pub log_id: LogId,
    /// An encoded [`Proposal`]; `None` in a blank entry or one that only changes the membership.
    pub proposal: Option<Bytes>,
    /// The membership that this entry puts into force, if it changes it. Each change is one entry.
    pub membership: Option<Membership>,
}

/// Voters and learners, as the log knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Sets of voters; more than one only while a joint configuration is in force.
    pub voters: Vec<BTreeSet<MemberId>>,
    /// Peer URLs of every member, learners included.
    pub nodes: BTreeMap<MemberId, Vec<String>>,
}

impl Membership {
    /// Whether this member is in any set of voters.
    pub fn is_voter(&self, member: MemberId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&member))
    }
}

/// A command with its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The trace that records this request; `None` for almost all requests.
    pub trace: Option<Trace>,
    /// Lets a client repeat a request without applying it twice; `None` if the client gave none.
    pub request_id: Option<RequestId>,
    /// The user who sent it, with an empty name for a client without one; `None` for the cluster itself.
    pub actor: Option<Actor>,
    /// The [work](crate::meter::Cost::work) beyond which a transaction is refused; `None` for no limit. Releases without
    /// this field cannot read a proposal that has it.
    pub work_max: Option<u64>,
    /// If the user has a token, the revision of users and roles at which its password was in force. Releases without this
    /// field cannot read a proposal that has it.
    pub password_at: Option<u64>,
    /// The command.
    pub command: Command,
}

/// The request's position in a distributed trace (W3C Trace Context); the work for the request is recorded there. The
/// state doesn't depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The trace.
    pub trace_id: u128,
    /// The span that caused the request.
    pub span_id: u64,
}

/// The user who sent the request, and the authentication state in which the user was identified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    /// User name; empty for a client that did not say who it is.
    pub user: String,
    /// Revision of the authentication store at that time, or [`Actor::PRESENT`].
    pub auth_revision: u64,
}

impl Actor {
    /// The user's rights count as they are when the request is checked, however long ago the user was identified.
    pub const PRESENT: u64 = u64::MAX;
}

/// A replicated request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Writes one key.
    Put(Put),
    /// Deletes a range of keys.
    DeleteRange(DeleteRange),
    /// Compares, then runs one of two branches.
    Txn(Txn),
    /// Removes history below a revision.
    Compact(Compact),
    /// Creates a lease.
    LeaseGrant(LeaseGrant),
    /// Ends a lease and deletes its keys.
    LeaseRevoke(LeaseRevoke),
    /// Ends a lease that has expired. Does nothing if the lease was revoked and granted again meanwhile.
    LeaseExpire(LeaseExpire),
    /// Renews leases: each gets its full time to live again.
    LeaseRenew(LeaseRenew),
    /// Records how much time leases have left.
    LeaseRemaining(LeaseRemaining),
    /// Raises or clears an alarm.
    Alarm(AlarmChange),
    /// Announces a member's name, client URLs and incarnation.
    Publish(Publish),
    /// Sets the cluster version, `major.minor`.
    ClusterVersion(ClusterVersion),
    /// Announces a downgrade of the cluster to a version, or cancels it. The lowest version of its members is the
    /// cluster's version.
    Downgrade(Option<ClusterVersion>),
    /// The learner that this entry adds will become a voter once it has caught up. If it voted before, a member that
    /// never starts could block the cluster.
    ReserveSeat(MemberId),
    /// Changes users and roles, or turns authentication on or off.
    Auth(AuthChange),
    /// Adds, changes or removes the quota of a prefix or a user.
    Quota(QuotaChange),
    /// Adds or removes dictionaries for compression.
    Dictionary(DictionaryChange),
    /// Declares that no copy of these values is left: each change with the bytes of its stub.
    DeclareLost(Vec<(ChangeId, Bytes)>),
    /// Copies a part of another cluster's history.
    Import(Import),
    /// Raises the revision by so much, and compacts all history, so that every client has to read again.
    SkipRevisions(u64),
}

/// Writes one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key; never empty.
    pub key: Bytes,
    /// The value; may be empty.
    pub value: Bytes,
    /// The same value, if the log has it compressed. Then `value` is empty from decoding until the entry is applied.
    pub compressed: Option<Box<Compressed>>,
    /// Lease to attach; zero for none.
    pub lease: LeaseId,
    /// Answer with the key before the put.
    pub prev_kv: bool,
    /// Keep the current value.
    pub ignore_value: bool,
    /// Keep the current lease.
    pub ignore_lease: bool,
}

/// Deletes a range of keys in one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    /// Which keys.
    pub range: KeyRange,
    /// Answer with the keys before the delete.
    pub prev_kv: bool,
}

/// Compares, then runs one of two branches, all or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// If all of them hold, `success` runs.
    pub compares: Vec<Compare>,
    /// Runs if every comparison holds.
    pub success: Vec<TxnOp>,
    /// Runs if a comparison doesn't hold.
    pub failure: Vec<TxnOp>,
}

/// One operation of a branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOp {
    /// Reads.
    Range(RangeQuery),
    /// Writes one key.
    Put(Put),
    /// Deletes a range.
    DeleteRange(DeleteRange),
    /// A nested transaction.
    Txn(Txn),
}

/// One comparison. It must hold for every key of the range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// Which keys.
    pub range: KeyRange,
    /// How the stored value is compared with the given one.
    pub operator: CompareOperator,
    /// The field that is compared, and the given value.
    pub target: CompareTarget,
}

/// How the stored value (left) relates to the given one (right).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareOperator {
    /// Equal.
    Equal,
    /// Stored is greater.
    Greater,
    /// Stored is less.
    Less,
    /// Not equal.
    NotEqual,
    /// An operator number that etcd doesn't define. etcd treats such a comparison as true, and so does kvd.
    Unknown,
}

/// The field of a key that is compared, with the given value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    /// The key's version.
    Version(i64),
    /// Its create revision.
    Create(i64),
    /// Its mod revision.
    Mod(i64),
    /// Its value.
    Value(Bytes),
    /// Its lease.
    Lease(i64),
    /// A target number that etcd doesn't define. etcd treats both sides as equal, and so does kvd.
    Unknown,
}

/// Removes history below a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compact {
    /// As the client sent it; can be negative.
    pub revision: i64,
}

/// Creates a lease. The proposer has already chosen a missing id and raised a time to live that is too short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// Never zero.
    pub id: LeaseId,
    /// Seconds; already raised to the minimum.
    pub ttl_seconds: i64,
}

/// Ends a lease and deletes its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRevoke {
    /// Which lease.
    pub id: LeaseId,
}

/// Ends a lease that has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseExpire {
    /// Which lease.
    pub id: LeaseId,
    /// Index of the grant. If the same id was granted again since, the new lease is not ended.
    pub granted_at: Index,
}

/// Renews leases to their full time to live: one entry carries the renewals of many clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRenew {
    /// The leases. The answer has a zero for each one that doesn't exist.
    pub ids: Vec<LeaseId>,
}

/// Records how much time leases have left, so that a restarted member doesn't give them their full time again. The next
/// renewal of a lease clears the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRemaining {
    /// One item per lease.
    pub leases: Vec<Remaining>,
}

/// How much time one lease has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remaining {
    /// Which lease.
    pub id: LeaseId,
    /// Index of the grant. If the same id was granted again since, the new lease is not changed.
    pub granted_at: Index,
    /// Seconds, rounded up: at least one, at most the granted time.
    pub seconds: i64,
}

/// Raises or clears an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlarmChange {
    /// Raise (`true`) or clear.
    pub raise: bool,
    /// The member with the problem.
    pub member: MemberId,
    /// Which alarm.
    pub kind: AlarmKind,
}

/// Type of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// A member has no free space; writes that grow the store are refused.
    NoSpace,
    /// A member's data differs from the others'.
    Corrupt,
}

impl AlarmKind {
    /// The alarm's name in the protocol and in texts.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        }
    }
}

/// A member announces its name, client URLs and incarnation, which the log doesn't contain before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// Which member.
    pub member: MemberId,
    /// Its name, chosen by the operator.
    pub name: String,
    /// URLs where clients reach it.
    pub client_urls: Vec<String>,
    /// The random mark of its data directory. Other members refuse this member's id with another mark, because then it
    /// lost its disk.
    pub incarnation: Incarnation,
}

/// Sets the cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterVersion {
    /// Major.
    pub major: u32,
    /// Minor.
    pub minor: u32,
}

impl Proposal {
    /// A command that the cluster itself sends.
    pub fn internal(command: Command) -> Self {
        Self {
            trace: None,
            request_id: None,
            actor: None,
            work_max: None,
            password_at: None,
            command,
        }
    }
}

impl Command {
    /// Whether the command can make the store larger. Without free space, such commands are refused.
    pub fn grows(&self) -> bool {
        match self {
            Self::Put(_) | Self::LeaseGrant(_) | Self::Dictionary(DictionaryChange::Add(_)) => true,
            Self::Import(Import::Leases(_)) => true,
            Self::Txn(txn) | Self::Import(Import::Changes(_, txn)) => txn.puts(),
            Self::DeleteRange(_)
            | Self::Import(Import::LeaseEnd(..))
            | Self::Compact(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseExpire(_)
            | Self::LeaseRenew(_)
            | Self::LeaseRemaining(_)
            | Self::Alarm(_)
            | Self::Publish(_)
            | Self::ClusterVersion(_)
            | Self::Downgrade(_)
            | Self::ReserveSeat(_)
            | Self::Auth(_)
            | Self::Quota(_)
            | Self::DeclareLost(_)
            | Self::SkipRevisions(_)
            | Self::Dictionary(DictionaryChange::Remove(_)) => false,
        }
    }

    /// The sum of `measure` over its puts, in all branches.
    pub fn sum_over_puts(&self, measure: fn(&Put) -> usize) -> usize {
        match self {
            Self::Put(put) => measure(put),
            Self::Txn(txn) | Self::Import(Import::Changes(_, txn)) => txn.sum_over_puts(measure),
            _ => 0,
        }
    }

    /// Plain bytes of its compressed values.
    pub(crate) fn compressed_bytes(&self) -> usize {
        self.sum_over_puts(|put| put.compressed.as_ref().map_or(0, |it| it.length as usize))
    }

    /// Visits its puts, in all branches.
    pub(crate) fn change_puts(&mut self, change: &mut dyn FnMut(&mut Put)) {
        match self {
            Self::Put(put) => change(put),
            Self::Txn(txn) | Self::Import(Import::Changes(_, txn)) => txn.change_puts(change),
            _ => {}
        }
    }
}

impl Txn {
    fn sum_over_puts(&self, measure: fn(&Put) -> usize) -> usize {
        let of_op = |op: &TxnOp| match op {
            TxnOp::Put(put) => measure(put),
            TxnOp::Txn(txn) => txn.sum_over_puts(measure),
            TxnOp::Range(_) | TxnOp::DeleteRange(_) => 0,
        };
        self.success.iter().chain(&self.failure).map(of_op).sum()
    }

    /// Visits its comparisons, also the nested ones.
    pub(crate) fn each_compare(&self, visit: &mut dyn FnMut(&Compare)) {
        self.compares.iter().for_each(&mut *visit);
        for op in self.success.iter().chain(&self.failure) {
            if let TxnOp::Txn(txn) = op {
                txn.each_compare(visit);
            }
        }
    }

    fn change_puts(&mut self, change: &mut dyn FnMut(&mut Put)) {
        for op in self.success.iter_mut().chain(&mut self.failure) {
            match op {
                TxnOp::Put(put) => change(put),
                TxnOp::Txn(txn) => txn.change_puts(change),
                TxnOp::Range(_) | TxnOp::DeleteRange(_) => {}
            }
        }
    }

    /// Whether it names only a few single keys, so that its work is small in every state.
    pub fn is_brief(&self) -> bool {
        const PARTS_MAX: usize = 16;
        let is_single = |range: &KeyRange| matches!(range, KeyRange::Key(_));
        let is_brief = |op: &TxnOp| match op {
            TxnOp::Range(query) => is_single(&query.range),
            TxnOp::Put(_) | TxnOp::DeleteRange(_) => true,
            TxnOp::Txn(_) => false,
        };
        self.compares.len() + self.success.len() + self.failure.len() <= PARTS_MAX
            && self.compares.iter().all(|compare| is_single(&compare.range))
            && self.success.iter().chain(&self.failure).all(is_brief)
    }

    /// Whether a branch reads more than a single key at a given revision, at any depth.
    pub(crate) fn scans_history(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            TxnOp::Range(query) => {
                query.revision.is_some() && !matches!(query.range, KeyRange::Key(_))
            }
            TxnOp::Txn(txn) => txn.scans_history(),
            TxnOp::Put(_) | TxnOp::DeleteRange(_) => false,
        })
    }

    /// Whether a branch contains a put, at any depth.
    pub fn puts(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            TxnOp::Put(_) => true,
            TxnOp::Txn(txn) => txn.puts(),
            TxnOp::Range(_) | TxnOp::DeleteRange(_) => false,
        })
    }
}
