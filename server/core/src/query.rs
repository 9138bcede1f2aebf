//! Every read as a type: what is read, apart from the caller and from how fresh the answer must be.

mod auth;

pub use self::auth::{AuthNow, RoleNamed, RoleNames, UserNamed, UserNames};
use crate::auth::{Need, of_range, of_txn};
use crate::command::{AlarmKind, ClusterVersion, Command, RangeQuery, Txn, TxnOp};
use crate::ids::{Index, MemberId, Revision};
use crate::meter::Cost;
use crate::mvcc::hash::KvHash;
use crate::outcome::{RangeAnswer, Rejection};
use crate::quota::Quota;
use crate::tables::Members;
pub use crate::view::QueryResult;
use crate::view::{Access, EncodedAnswer, EncodedRange, View};

/// A read of one [`View`].
pub trait Query: Send + Sync + 'static {
    /// The type of the answer.
    type Answer: Send + 'static;

    /// The rights that the caller needs.
    fn needs(&self) -> Vec<Need> {
        vec![Need::User]
    }

    /// The most that it may cost. Most reads pass over the store at most once, and need no limit.
    fn limit(&self, _view: &View) -> Cost {
        Cost::ANY
    }

    /// Reads. It may run several times: from memory, and if that is not enough, with the device and higher limits.
    fn read(&self, view: &View, access: Access) -> QueryResult<Self::Answer>;
}

/// Keys and values of a range.
#[derive(Clone, Debug)]
pub struct Keys(pub RangeQuery);

/// The same as the bytes of its records, which is how clients are sent them.
#[derive(Clone, Debug)]
pub struct EncodedKeys(pub RangeQuery);

/// A further part of a range. The first part had the number of all keys, so they are not counted again.
#[derive(Clone, Debug)]
pub struct MoreKeys(pub RangeQuery);

/// A transaction that only reads. It needs no entry in the log.
#[derive(Clone, Debug)]
pub struct ReadTxn(pub Txn);

/// The answer of a write that was applied after this revision.
#[derive(Clone, Debug)]
pub struct WrittenAnswer(pub Command, pub Revision);

/// The hash of the key history up to a revision; zero for the latest.
#[derive(Clone, Copy, Debug)]
pub struct HistoryHash(pub i64);

/// The alarms of one kind, or all.
#[derive(Clone, Copy, Debug)]
pub struct Alarms(pub Option<AlarmKind>);

/// The members of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct MemberList;

/// The quotas with their usage, and the compaction mark that the usage belongs to.
#[derive(Clone, Copy, Debug)]
pub struct QuotaList;

/// The index of the last applied entry.
#[derive(Clone, Copy, Debug)]
pub struct AppliedIndex;

/// The versions that the cluster has agreed on.
#[derive(Clone, Copy, Debug)]
pub struct Versions;

/// Answers [`Versions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionsFound {
    /// The cluster's version, once it is decided.
    pub cluster: Option<ClusterVersion>,
    /// The target of an announced downgrade.
    pub downgrade: Option<ClusterVersion>,
}

impl Query for Keys {
    type Answer = RangeAnswer;

    fn needs(&self) -> Vec<Need> {
        of_range(&self.0)
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<RangeAnswer> {
        view.range(&self.0, access)
    }
}

impl Query for EncodedKeys {
    type Answer = EncodedRange;

    fn needs(&self) -> Vec<Need> {
        of_range(&self.0)
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<EncodedRange> {
        view.range_encoded(&self.0, access)
    }
}

impl Query for MoreKeys {
    type Answer = RangeAnswer;

    fn needs(&self) -> Vec<Need> {
        of_range(&self.0)
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<RangeAnswer> {
        view.range_uncounted(&self.0, access)
    }
}

impl Query for ReadTxn {
    type Answer = EncodedAnswer;

    fn needs(&self) -> Vec<Need> {
        of_txn(&self.0)
    }

    fn limit(&self, view: &View) -> Cost {
        view.read_txn_limit()
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<EncodedAnswer> {
        // etcd sends a nested transaction through its log, so this alarm stops it.
        let mut ops = self.0.success.iter().chain(&self.0.failure);
        if view.parts.tables.is_raised(AlarmKind::Corrupt)
            && ops.any(|op| matches!(op, TxnOp::Txn(_)))
        {
            return Ok(Err(Rejection::Corrupt));
        }
        view.txn_encoded(&self.0, access)
    }
}

impl Query for WrittenAnswer {
    type Answer = EncodedAnswer;

    fn read(&self, view: &View, access: Access) -> QueryResult<EncodedAnswer> {
        view.written_answer(&self.0, self.1, access)
    }
}

impl Query for HistoryHash {
    type Answer = KvHash;

    fn needs(&self) -> Vec<Need> {
        vec![Need::Root]
    }

    fn read(&self, view: &View, access: Access) -> QueryResult<KvHash> {
        view.hash_kv(self.0, access)
    }
}

impl Query for Alarms {
    type Answer = Vec<(MemberId, AlarmKind)>;

    fn read(&self, view: &View, _access: Access) -> QueryResult<Self::Answer> {
        let is_asked = |kind: AlarmKind| self.0.is_none_or(|asked| asked == kind);
        Ok(Ok(view.alarms().iter().filter(|(_, kind)| is_asked(*kind)).copied().collect()))
    }
}

impl Query for MemberList {
    type Answer = Members;

    fn read(&self, view: &View, _access: Access) -> QueryResult<Members> {
        Ok(Ok(view.members().clone()))
    }
}

impl Query for QuotaList {
    type Answer = (Vec<Quota>, Option<Revision>);

    fn needs(&self) -> Vec<Need> {
        vec![Need::Root]
    }

    fn read(&self, view: &View, _access: Access) -> QueryResult<Self::Answer> {
        Ok(Ok((view.quotas().all().collect(), view.compacted())))
    }
}

impl Query for AppliedIndex {
    type Answer = Index;

    fn read(&self, view: &View, _access: Access) -> QueryResult<Index> {
        Ok(Ok(view.at().index))
    }
}

impl Query for Versions {
    type Answer = VersionsFound;

    fn read(&self, view: &View, _access: Access) -> QueryResult<VersionsFound> {
        Ok(Ok(VersionsFound { cluster: view.cluster_version(), downgrade: view.downgrade() }))
    }
}
