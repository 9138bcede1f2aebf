//! The result of applying an entry. Results leave the core only this way.
//!
//! There are two kinds of errors, and confusing them would make members differ: a [`Rejection`] is the same on every
//! member and is an answer to the client; after a [`Fatal`] this member must stop.

use std::any::Any;
use std::sync::Arc;

use thiserror::Error;

use crate::auth::AuthError;
use crate::command::AlarmKind;
use crate::event::{Changed, Event, KeyValue};
use crate::ids::{LeaseId, LogId, MemberId, QuotaId, Revision};
use crate::lease::table::LeaseChange;
use crate::limits::{ANSWER_KEY_BYTES, ANSWER_OP_BYTES};

/// What one committed entry did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The entry.
    pub log_id: LogId,
    /// The store's revision after this entry; for a repetition, after the entry that it repeats.
    pub revision: Revision,
    /// The revision before this entry, from which [its answer can be built](crate::view::View::written_answer) later.
    /// `None` for a repetition, and if the leader's release does not tell it.
    pub revision_before: Option<Revision>,
    /// The request was applied before: the answer is the first one's, and nothing changed.
    pub repeated: bool,
    /// The answer. A rejection is the same on every member, except [`Rejection::AnswerNotKept`].
    pub outcome: Result<Response, Rejection>,
    /// The changes it made, in order; all belong to `revision`. Empty if they are too many: see
    /// [`EVENTS_MAX`](crate::limits::EVENTS_MAX).
    pub events: Vec<Event>,
    /// How much it has changed, however many events are listed.
    pub changed: Changed,
    /// Changes of leases, in order. Members follow their deadlines by them.
    pub leases: Vec<LeaseChange>,
    /// The membership or the members table changed.
    pub members_changed: bool,
    /// Set by the member, to count the answer's memory.
    pub hold: Hold,
}

/// Something that lives as long as an answer. It is no part of the result, so all are equal.
#[derive(Clone, Debug, Default)]
pub struct Hold(pub Option<Arc<dyn Any + Send + Sync>>);

impl PartialEq for Hold {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for Hold {}

impl Applied {
    /// An answer alone, without changes.
    pub fn new(at: LogId, revision: Revision, outcome: Result<Response, Rejection>) -> Self {
        Self {
            log_id: at,
            revision,
            revision_before: None,
            repeated: false,
            outcome,
            events: Vec::new(),
            changed: Changed::default(),
            leases: Vec::new(),
            members_changed: false,
            hold: Hold::default(),
        }
    }

    /// The answer to a request that was refused before it reached the log; `at` and `revision` are those of the
    /// refusing member.
    pub fn refused(at: LogId, revision: Revision, rejection: Rejection) -> Self {
        Self::new(at, revision, Err(rejection))
    }

    /// Bytes of memory that the answer takes until it is sent; no more than [`Cost::answer`](crate::meter::Cost::answer)
    /// counted for it.
    pub fn answer_bytes(&self) -> u64 {
        match &self.outcome {
            Ok(Response::Put(answer)) => kvs_bytes(answer.prev_kv.as_slice()),
            Ok(Response::DeleteRange(answer)) => kvs_bytes(&answer.prev_kvs),
            Ok(Response::Txn(answer)) => txn_bytes(answer),
            _ => 0,
        }
    }

    /// Keeps only the revision at which the request was applied.
    pub fn drop_answer(&mut self) {
        self.outcome = Err(Rejection::AnswerNotKept { revision: self.revision });
    }
}

fn kvs_bytes(kvs: &[KeyValue]) -> u64 {
    kvs.iter().map(|kv| ANSWER_KEY_BYTES + 2 * (kv.key.len() + kv.value.len()) as u64).sum()
}

fn txn_bytes(answer: &TxnAnswer) -> u64 {
    let of_op = |op: &OpAnswer| match op {
        OpAnswer::Range(answer, _) => ANSWER_OP_BYTES + kvs_bytes(&answer.kvs),
        OpAnswer::Put(answer, _) => ANSWER_OP_BYTES + kvs_bytes(answer.prev_kv.as_slice()),
        OpAnswer::DeleteRange(answer, _) => ANSWER_OP_BYTES + kvs_bytes(&answer.prev_kvs),
        OpAnswer::Txn(answer) => txn_bytes(answer),
    };
    answer.responses.iter().map(of_op).sum()
}

/// A successful answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// An answer without content: to a blank entry, a membership entry or an internal command.
    None,
    /// Answer of a put.
    Put(PutAnswer),
    /// Answer of a delete.
    DeleteRange(DeleteAnswer),
    /// Answer of a transaction.
    Txn(TxnAnswer),
    /// History was compacted.
    Compact,
    /// A lease was granted.
    LeaseGrant {
        /// Its id.
        id: LeaseId,
        /// Its effective time to live in seconds.
        ttl_seconds: i64,
    },
    /// A lease was revoked (or expired).
    LeaseRevoke,
    /// Seconds granted to each lease, in the order of the command; zero if the lease doesn't exist.
    LeaseRenew(Vec<i64>),
    /// The alarm that is raised now or was cleared; empty if there was nothing to clear.
    Alarm(Vec<(MemberId, AlarmKind)>),
}

impl Response {
    /// The response to a put or a delete outside a transaction.
    pub(crate) fn of_single(mut answers: Vec<OpAnswer>, _revision: Revision) -> Self {
        match answers.pop() {
            Some(OpAnswer::Put(answer, _)) => Self::Put(answer),
            Some(OpAnswer::DeleteRange(answer, _)) => Self::DeleteRange(answer),
            Some(OpAnswer::Range(..) | OpAnswer::Txn(_)) | None => Self::None,
        }
    }
}

/// Answer of a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutAnswer {
    /// The key before the put, if requested and live.
    pub prev_kv: Option<KeyValue>,
}

/// Answer of a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteAnswer {
    /// Keys deleted.
    pub deleted: i64,
    /// The keys before the delete, if requested, in key order.
    pub prev_kvs: Vec<KeyValue>,
}

/// Answer of a range read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeAnswer {
    /// The keys, in the requested order.
    pub kvs: Vec<KeyValue>,
    /// The limit cut off more keys.
    pub more: bool,
    /// Number of keys in the range at that revision; limit and filters don't change it.
    pub count: i64,
}

/// Answer of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnAnswer {
    /// Whether the success branch ran.
    pub succeeded: bool,
    /// One answer per operation of that branch, in order.
    pub responses: Vec<OpAnswer>,
    /// The revision in the headers of this level's answers. A nested transaction's header is empty.
    pub revision: Revision,
}

/// Answer of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpAnswer {
    /// Of a range, with the revision in its header.
    Range(RangeAnswer, Revision),
    /// Of a put, with the revision in its header.
    Put(PutAnswer, Revision),
    /// Of a delete, with the revision in its header.
    DeleteRange(DeleteAnswer, Revision),
    /// Of a nested transaction.
    Txn(TxnAnswer),
}

/// A refusal that every member would give. The service translates it to etcd's error texts.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Rejection {
    /// The request needs a key and has none.
    #[error("key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` for a key that doesn't exist, or an empty operation in a transaction.
    #[error("key not found")]
    KeyNotFound,
    /// `ignore_value` together with a value.
    #[error("value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("lease is provided")]
    LeaseProvided,
    /// More operations than allowed, nested ones included.
    #[error("too many operations in txn request")]
    TooManyOperations,
    /// One branch puts a key twice, or puts a key that it deletes.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// A sort order or target that isn't defined.
    #[error("invalid sort option")]
    InvalidSortOption,
    /// The revision has been compacted.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is in the future.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The lease doesn't exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// Another lease has this id.
    #[error("lease already exists")]
    LeaseExists,
    /// The time to live is above the maximum.
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// The NOSPACE alarm is raised and the request would grow the store.
    #[error("database space exceeded")]
    NoSpace,
    /// The request would take the bytes or keys of this quota beyond their limit. Nothing was changed.
    #[error("the quota of a prefix or a user is full")]
    QuotaFull(QuotaId),
    /// There is no such quota.
    #[error("quota not found")]
    QuotaNotFound,
    /// The cluster has [`QUOTAS_MAX`](crate::limits::QUOTAS_MAX) quotas.
    #[error("too many quotas")]
    TooManyQuotas,
    /// A compressed value cannot be read, usually because its dictionary was removed a moment before. Nothing was
    /// changed, and the member proposes the plain value.
    #[error("a value cannot be decompressed")]
    NotDecompressed,
    /// The request needs a value of which no copy is left. Nothing was changed.
    #[error(transparent)]
    Lost(Box<Lost>),
    /// The CORRUPT alarm is raised.
    #[error("corrupt cluster")]
    Corrupt,
    /// The answer would not fit into one message, or would take too much memory. Nothing was changed.
    #[error("answer is too large")]
    AnswerTooLarge,
    /// The transaction would read more than [`TXN_WORK_MAX`](crate::limits::TXN_WORK_MAX). Nothing was changed.
    #[error("transaction reads too much")]
    TooMuchWork,
    /// The request is larger than this cluster accepts.
    #[error("request is too large")]
    RequestTooLarge,
    /// The member doesn't exist.
    #[error("member not found")]
    MemberNotFound,
    /// A member has this id.
    #[error("member ID already exist")]
    MemberExists,
    /// Another member has one of these peer URLs.
    #[error("Peer URLs already exists")]
    PeerUrlsExist,
    /// The given list of peer URLs is invalid.
    #[error("given member URLs are invalid")]
    BadMemberUrls,
    /// The cluster has the maximum number of learners.
    #[error("too many learner members in cluster")]
    TooManyLearners,
    /// The member is already a voter.
    #[error("can only promote a learner member")]
    NotLearner,
    /// The learner has not caught up.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// Too many members have never started: the change could cost the cluster its majority.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The client has already settled this request id, or the id is too far ahead of the last settled one.
    #[error("request id is outside the window of its session")]
    RequestOutsideWindow,
    /// The session of this request id was forgotten, or never opened.
    #[error("session of the request id is not known")]
    SessionUnknown,
    /// No refusal: the request was applied, now or before, but its answer was too large to be built or remembered.
    #[error("request was applied at revision {revision}, its answer was not kept")]
    AnswerNotKept {
        /// The store's revision after the request was applied.
        revision: Revision,
    },
    /// The user may not do this, or a change of users and roles is not possible.
    #[error(transparent)]
    Auth(#[from] AuthError),
}

/// Names a value of which no copy is left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Error)]
#[error("the value of key \"{}\" at revision {revision} is lost", key.escape_ascii())]
pub struct Lost {
    /// Its key.
    pub key: bytes::Bytes,
    /// The revision that wrote it.
    pub revision: Revision,
}

/// This member's state or disk can no longer be trusted: the process must stop.
#[derive(Debug, Error)]
pub enum Fatal {
    /// The checkpoint store has invalid content.
    #[error("checkpoint store: {0}")]
    Store(String),
    /// The checkpoint store could not be read; its content may still be valid.
    #[error("checkpoint store: {0}")]
    Device(String),
    /// An entry of the log can't be decoded.
    #[error("log entry {at}: {reason}")]
    Entry {
        /// The entry.
        at: LogId,
        /// The reason.
        reason: String,
    },
    /// A condition that holds on every healthy member doesn't hold here.
    #[error("invariant broken: {0}")]
    Invariant(String),
}

/// Why a read failed.
#[derive(Debug, Error)]
pub enum ReadError {
    /// From memory: a block is not in memory, or the read takes too long. Read again with
    /// [`Access::Disk`](crate::view::Access::Disk) on a thread that may block. From the disk: no caller waits for the
    /// answer any more. Both: the read has reached the limit of its [`Meter`](crate::meter::Meter).
    #[error("a block is not in memory")]
    Miss,
    /// This member's copy of the block that begins with this change is damaged. The read has changed nothing, and may
    /// succeed once the block is [repaired](crate::view::Hole).
    #[error("the stored block at revision {} is damaged", .0.main)]
    Damaged(crate::ids::ChangeId),
    /// No member has a copy.
    #[error(transparent)]
    Lost(Box<Lost>),
    /// This member must stop.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

impl ReadError {
    /// For a reader that cannot go on without the data, nor wait for a repair. Reads that may use the disk never miss
    /// without a meter while a caller waits for them.
    pub fn into_fatal(self) -> Fatal {
        match self {
            Self::Fatal(fatal) => fatal,
            Self::Damaged(_) | Self::Lost(_) => Fatal::Store(self.to_string()),
            Self::Miss => Fatal::Invariant("a read that may use the disk missed a block".into()),
        }
    }
}
