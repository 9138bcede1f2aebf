//! The table of all methods that clients may call: one row says everything that happens to a call before its service.

use kvd_telemetry::metrics::GrpcMethod;

use self::Flag::{Audited, Lists, OnLearners, OnSick, Reports, Transaction, Unbilled, Waits};

/// A row of [`METHODS`].
#[derive(Debug)]
pub(crate) struct Method {
    /// Its service, name and kind, as metrics and traces name them.
    pub(crate) id: GrpcMethod,
    pub(super) right: Right,
    flags: &'static [Flag],
}

/// A property that few methods have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flag {
    /// A learner serves it. As in etcd, these are methods that need no leader; of ranges, only serializable ones.
    OnLearners,
    /// A sick member tries to serve it, because it usually needs no entry. So it does with all that a learner serves.
    OnSick,
    /// It has one response, for which it waits as long as its client likes.
    Waits,
    /// The audit log records each call that is permitted. The member records writes by itself.
    Audited,
    /// It changes nothing, and its response grows with the state.
    Lists,
    /// Its request is a transaction, whose parts take memory when they are decoded.
    Transaction,
    /// It reports on the members without reading keys, so it is answered in any state of this one.
    Reports,
    /// It is charged to its client only if it is refused. Those who watch the cluster repeat it all the time.
    Unbilled,
}

/// Why a path names no method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unknown<'a> {
    /// There is no such service.
    Service(&'a str),
    /// The service has no such method: service, method.
    Method(&'a str, &'a str),
}

/// The right that a call needs while authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Right {
    /// None: clients call it before they log in, or to learn whether the member is healthy.
    Nothing,
    /// Any user may call it.
    User,
    /// Only users with the role `root`.
    Root,
    /// This depends on the keys, or on the user or role, that the request names.
    ByContent,
}

impl Method {
    pub(super) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether it has one request and one response.
    pub(super) fn is_unary(&self) -> bool {
        self.id.kind == UNARY
    }

    /// Whether a call lasts as long as its client likes.
    pub(super) fn is_lasting(&self) -> bool {
        !self.is_unary() || self.has(Waits)
    }

    /// Whether a call is a stream of requests. Its service identifies the user anew for each of them.
    pub(crate) fn has_many_requests(&self) -> bool {
        self.id.kind == BIDI_STREAM
    }

    /// Whether its service reports the member's health, and so answers in any state of the member.
    pub(super) fn reports_health(&self) -> bool {
        matches!(self.id.service, MAINTENANCE | HEALTH) || self.has(Reports)
    }

    /// Whether a call ends when the member falls sick. Operators look at a sick member, too.
    pub(super) fn ends_when_sick(&self) -> bool {
        !self.reports_health() && !self.is_insight()
    }

    /// Whether it looks at the cluster for an operator. Load waits a second for a dead member, and is not slow then.
    pub(super) fn is_insight(&self) -> bool {
        self.id.service == INSIGHT
    }

    /// Whether a call has a latency, and may be among the slowest requests.
    pub(super) fn is_timed(&self) -> bool {
        !self.is_lasting() && !self.is_insight()
    }

    /// Whether a sick member refuses it without looking at its request.
    pub(super) fn needs_health(&self) -> bool {
        !self.has(OnLearners) && !self.has(OnSick) && !self.reports_health()
    }

    /// Whether its errors lose their codes: see [`super::status::plain`].
    pub(super) fn has_plain_errors(&self) -> bool {
        matches!(self.id.service, LOCK | ELECTION)
    }
}

/// The index in [`METHODS`] of the method with the path `/package.Service/Method`.
pub(super) fn find(path: &str) -> Result<usize, Unknown<'_>> {
    let path = path.strip_prefix('/').unwrap_or(path);
    let (service, name) = path.rsplit_once('/').unwrap_or((path, ""));
    if !METHODS.iter().any(|method| method.id.service == service) {
        return Err(Unknown::Service(service));
    }
    METHODS
        .iter()
        .position(|method| method.id.service == service && method.id.name == name)
        .ok_or(Unknown::Method(service, name))
}

pub(crate) const KV: &str = "etcdserverpb.KV";
pub(crate) const WATCH: &str = "etcdserverpb.Watch";
pub(crate) const LEASE: &str = "etcdserverpb.Lease";
pub(crate) const CLUSTER: &str = "etcdserverpb.Cluster";
pub(crate) const MAINTENANCE: &str = "etcdserverpb.Maintenance";
pub(crate) const AUTH: &str = "etcdserverpb.Auth";
pub(crate) const LOCK: &str = "v3lockpb.Lock";
pub(crate) const ELECTION: &str = "v3electionpb.Election";
pub(crate) const SESSIONS: &str = "kvd.v1.Sessions";
pub(crate) const MEMBERS: &str = "kvd.members.v1.Members";
pub(crate) const QUOTAS: &str = "kvd.quota.v1.Quotas";
pub(crate) const MIGRATION: &str = "kvd.migration.v1.Migration";
pub(crate) const INSIGHT: &str = "kvd.insight.v1.Insight";
pub(crate) const HEALTH: &str = "grpc.health.v1.Health";

const UNARY: &str = "unary";
const SERVER_STREAM: &str = "server_stream";
const BIDI_STREAM: &str = "bidi_stream";

const fn method(
    service: &'static str,
    name: &'static str,
    kind: &'static str,
    right: Right,
    flags: &'static [Flag],
) -> Method {
    Method { id: GrpcMethod { service, name, kind }, right, flags }
}

/// All methods, the frequent ones first.
pub(super) const METHODS: &[Method] = &[
    method(KV, "Range", UNARY, Right::ByContent, &[OnLearners]),
    method(KV, "RangeStream", SERVER_STREAM, Right::ByContent, &[OnLearners]),
    method(KV, "Put", UNARY, Right::ByContent, &[]),
    method(KV, "DeleteRange", UNARY, Right::ByContent, &[]),
    method(KV, "Txn", UNARY, Right::ByContent, &[Transaction]),
    method(KV, "Compact", UNARY, Right::Root, &[]),
    method(WATCH, "Watch", BIDI_STREAM, Right::ByContent, &[]),
    method(LEASE, "LeaseGrant", UNARY, Right::User, &[]),
    method(LEASE, "LeaseRevoke", UNARY, Right::ByContent, &[]),
    method(LEASE, "LeaseKeepAlive", BIDI_STREAM, Right::ByContent, &[OnSick]),
    method(LEASE, "LeaseTimeToLive", UNARY, Right::ByContent, &[Lists]),
    method(LEASE, "LeaseLeases", UNARY, Right::ByContent, &[Lists]),
    method(CLUSTER, "MemberAdd", UNARY, Right::Root, &[]),
    method(CLUSTER, "MemberRemove", UNARY, Right::Root, &[]),
    method(CLUSTER, "MemberUpdate", UNARY, Right::Root, &[]),
    method(CLUSTER, "MemberList", UNARY, Right::User, &[OnSick]),
    method(CLUSTER, "MemberPromote", UNARY, Right::Root, &[]),
    method(MAINTENANCE, "Alarm", UNARY, Right::ByContent, &[]),
    method(MAINTENANCE, "Status", UNARY, Right::User, &[OnLearners]),
    method(MAINTENANCE, "Defragment", UNARY, Right::Root, &[Audited]),
    method(MAINTENANCE, "Hash", UNARY, Right::Root, &[]),
    method(MAINTENANCE, "HashKV", UNARY, Right::Root, &[]),
    method(MAINTENANCE, "Snapshot", SERVER_STREAM, Right::Root, &[OnLearners, Audited]),
    method(MAINTENANCE, "MoveLeader", UNARY, Right::Root, &[Audited]),
    method(MAINTENANCE, "Downgrade", UNARY, Right::Root, &[]),
    method(AUTH, "AuthEnable", UNARY, Right::Root, &[]),
    method(AUTH, "AuthDisable", UNARY, Right::Root, &[]),
    method(AUTH, "AuthStatus", UNARY, Right::Nothing, &[]),
    method(AUTH, "Authenticate", UNARY, Right::Nothing, &[]),
    method(AUTH, "UserAdd", UNARY, Right::Root, &[]),
    method(AUTH, "UserGet", UNARY, Right::ByContent, &[Lists]),
    method(AUTH, "UserList", UNARY, Right::Root, &[Lists]),
    method(AUTH, "UserDelete", UNARY, Right::Root, &[]),
    method(AUTH, "UserChangePassword", UNARY, Right::Root, &[]),
    method(AUTH, "UserGrantRole", UNARY, Right::Root, &[]),
    method(AUTH, "UserRevokeRole", UNARY, Right::Root, &[]),
    method(AUTH, "RoleAdd", UNARY, Right::Root, &[]),
    method(AUTH, "RoleGet", UNARY, Right::ByContent, &[Lists]),
    method(AUTH, "RoleList", UNARY, Right::Root, &[Lists]),
    method(AUTH, "RoleDelete", UNARY, Right::Root, &[]),
    method(AUTH, "RoleGrantPermission", UNARY, Right::Root, &[]),
    method(AUTH, "RoleRevokePermission", UNARY, Right::Root, &[]),
    method(LOCK, "Lock", UNARY, Right::ByContent, &[Waits]),
    method(LOCK, "Unlock", UNARY, Right::ByContent, &[]),
    method(ELECTION, "Campaign", UNARY, Right::ByContent, &[Waits]),
    method(ELECTION, "Proclaim", UNARY, Right::ByContent, &[]),
    method(ELECTION, "Leader", UNARY, Right::ByContent, &[]),
    method(ELECTION, "Observe", SERVER_STREAM, Right::ByContent, &[]),
    method(ELECTION, "Resign", UNARY, Right::ByContent, &[]),
    method(SESSIONS, "Open", UNARY, Right::User, &[]),
    method(MEMBERS, "Progress", UNARY, Right::User, &[OnSick]),
    method(MEMBERS, "MemberAddFor", UNARY, Right::Root, &[]),
    method(MEMBERS, "Steps", UNARY, Right::User, &[OnLearners]),
    method(MEMBERS, "RevisionAt", UNARY, Right::User, &[OnLearners]),
    method(MEMBERS, "Damage", UNARY, Right::Root, &[OnLearners, OnSick]),
    // A login needs a quorum.
    method(MEMBERS, "Facts", UNARY, Right::Nothing, &[OnLearners, Reports, Unbilled]),
    method(QUOTAS, "QuotaSet", UNARY, Right::Root, &[]),
    method(QUOTAS, "QuotaRemove", UNARY, Right::Root, &[]),
    method(QUOTAS, "QuotaList", UNARY, Right::Root, &[Lists, Unbilled]),
    method(MIGRATION, "Import", UNARY, Right::Root, &[]),
    method(INSIGHT, "About", UNARY, Right::User, &[OnLearners, Lists, Unbilled]),
    method(INSIGHT, "Survey", UNARY, Right::User, &[OnLearners, Lists, Reports, Unbilled]),
    // Not counted against the budget, because it names the client that has used it up.
    method(INSIGHT, "Load", UNARY, Right::Root, &[OnLearners, Reports, Unbilled]),
    method(INSIGHT, "Sizes", UNARY, Right::Root, &[OnLearners, Lists, Unbilled]),
    method(INSIGHT, "Children", UNARY, Right::ByContent, &[OnLearners, Lists]),
    method(INSIGHT, "Changes", UNARY, Right::ByContent, &[OnLearners, Lists]),
    method(INSIGHT, "Leases", UNARY, Right::User, &[OnLearners, Lists]),
    method(HEALTH, "Check", UNARY, Right::Nothing, &[OnLearners]),
    method(HEALTH, "Watch", SERVER_STREAM, Right::Nothing, &[OnLearners]),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_told_apart() {
        let method_of = |path| find(path).map(|place| &METHODS[place].id);
        let put = method_of("/etcdserverpb.KV/Put").unwrap();
        assert_eq!((put.name, put.kind), ("Put", "unary"));
        let watch = method_of("/etcdserverpb.Watch/Watch").unwrap();
        assert_eq!(watch.kind, "bidi_stream");
        assert_eq!(
            method_of("/etcdserverpb.KV/Pet"),
            Err(Unknown::Method("etcdserverpb.KV", "Pet"))
        );
        assert_eq!(method_of("/a.B/C"), Err(Unknown::Service("a.B")));
        assert_eq!(method_of("/"), Err(Unknown::Service("")));
        assert_eq!(METHODS.len(), 69);
    }
}
