//! All methods that clients may call, with the kind of the call and the right that it needs. They are also the labels of
//! metrics.

use kvd_telemetry::metrics::GrpcMethod;

/// Why a path names no method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unknown<'a> {
    /// There is no such service.
    Service(&'a str),
    /// The service has no such method: service, method.
    Method(&'a str, &'a str),
}

/// The right that a call needs while authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    /// None: clients call it before they log in, or to learn whether the member is healthy.
    Nothing,
    /// Any user may call it.
    User,
    /// Only users with the role `root`.
    Root,
    /// This depends on the keys, or on the user or role, that the request names.
    ByContent,
}

/// The right that a method needs; a method without a row here is refused.
pub(crate) fn right(method: &GrpcMethod) -> Option<Right> {
    Some(match (method.service, method.name) {
        ("etcdserverpb.Auth", "AuthStatus" | "Authenticate")
        | ("grpc.health.v1.Health", "Check" | "Watch") => Right::Nothing,
        ("etcdserverpb.Lease", "LeaseGrant")
        | ("etcdserverpb.Cluster", "MemberList")
        | ("etcdserverpb.Maintenance", "Status")
        | ("kvd.v1.Sessions", "Open")
        | ("kvd.members.v1.Members", "Progress" | "Steps" | "RevisionAt") => Right::User,
        ("etcdserverpb.KV", "Range" | "RangeStream" | "Put" | "DeleteRange" | "Txn")
        | ("etcdserverpb.Watch", "Watch")
        | (
            "etcdserverpb.Lease",
            "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive" | "LeaseLeases",
        )
        | ("etcdserverpb.Maintenance", "Alarm")
        | ("etcdserverpb.Auth", "UserGet" | "RoleGet")
        | ("v3lockpb.Lock", "Lock" | "Unlock")
        | ("v3electionpb.Election", "Campaign" | "Proclaim" | "Leader" | "Observe" | "Resign") => {
            Right::ByContent
        }
        ("etcdserverpb.KV", "Compact")
        | (
            "etcdserverpb.Cluster",
            "MemberAdd" | "MemberRemove" | "MemberUpdate" | "MemberPromote",
        )
        | ("kvd.members.v1.Members", "MemberAddFor")
        | (
            "etcdserverpb.Maintenance",
            "Defragment" | "Hash" | "HashKV" | "Snapshot" | "MoveLeader" | "Downgrade",
        )
        | (
            "etcdserverpb.Auth",
            "AuthEnable"
            | "AuthDisable"
            | "UserAdd"
            | "UserList"
            | "UserDelete"
            | "UserChangePassword"
            | "UserGrantRole"
            | "UserRevokeRole"
            | "RoleAdd"
            | "RoleList"
            | "RoleDelete"
            | "RoleGrantPermission"
            | "RoleRevokePermission",
        ) => Right::Root,
        _ => return None,
    })
}

/// Services that report the member's health. They answer in any state of the member.
pub(crate) const TELL_HEALTH: [&str; 2] = ["etcdserverpb.Maintenance", "grpc.health.v1.Health"];

/// Whether a learner serves a method. As in etcd, it serves methods that need no leader, and only serializable ranges.
pub(crate) fn is_served_by_learners(method: &GrpcMethod) -> bool {
    let names: &[&str] = match method.service {
        "etcdserverpb.KV" => &["Range", "RangeStream"],
        "etcdserverpb.Maintenance" => &["Status", "Snapshot"],
        "grpc.health.v1.Health" => &["Check", "Watch"],
        "kvd.members.v1.Members" => &["Steps", "RevisionAt"],
        _ => &[],
    };
    names.contains(&method.name)
}

/// Whether a call lasts as long as its client likes.
pub(crate) fn is_lasting(method: &GrpcMethod) -> bool {
    method.kind != "unary" || matches!(method.name, "Lock" | "Campaign")
}

/// Whether a call is a stream of requests. Its service identifies the user anew for each of them.
pub(crate) fn has_many_requests(method: &GrpcMethod) -> bool {
    method.kind == "bidi_stream"
}

/// The index in [`METHODS`] of the method with the path `/package.Service/Method`.
pub(crate) fn find(path: &str) -> Result<usize, Unknown<'_>> {
    let path = path.strip_prefix('/').unwrap_or(path);
    let (service, name) = path.rsplit_once('/').unwrap_or((path, ""));
    if !METHODS.iter().any(|method| method.service == service) {
        return Err(Unknown::Service(service));
    }
    METHODS
        .iter()
        .position(|method| method.service == service && method.name == name)
        .ok_or(Unknown::Method(service, name))
}

const fn method(service: &'static str, name: &'static str, kind: &'static str) -> GrpcMethod {
    GrpcMethod { service, name, kind }
}

/// All methods, the frequent ones first.
pub(crate) const METHODS: &[GrpcMethod] = &[
    method("etcdserverpb.KV", "Range", "unary"),
    method("etcdserverpb.KV", "RangeStream", "server_stream"),
    method("etcdserverpb.KV", "Put", "unary"),
    method("etcdserverpb.KV", "DeleteRange", "unary"),
    method("etcdserverpb.KV", "Txn", "unary"),
    method("etcdserverpb.KV", "Compact", "unary"),
    method("etcdserverpb.Watch", "Watch", "bidi_stream"),
    method("etcdserverpb.Lease", "LeaseGrant", "unary"),
    method("etcdserverpb.Lease", "LeaseRevoke", "unary"),
    method("etcdserverpb.Lease", "LeaseKeepAlive", "bidi_stream"),
    method("etcdserverpb.Lease", "LeaseTimeToLive", "unary"),
    method("etcdserverpb.Lease", "LeaseLeases", "unary"),
    method("etcdserverpb.Cluster", "MemberAdd", "unary"),
    method("etcdserverpb.Cluster", "MemberRemove", "unary"),
    method("etcdserverpb.Cluster", "MemberUpdate", "unary"),
    method("etcdserverpb.Cluster", "MemberList", "unary"),
    method("etcdserverpb.Cluster", "MemberPromote", "unary"),
    method("etcdserverpb.Maintenance", "Alarm", "unary"),
    method("etcdserverpb.Maintenance", "Status", "unary"),
    method("etcdserverpb.Maintenance", "Defragment", "unary"),
    method("etcdserverpb.Maintenance", "Hash", "unary"),
    method("etcdserverpb.Maintenance", "HashKV", "unary"),
    method("etcdserverpb.Maintenance", "Snapshot", "server_stream"),
    method("etcdserverpb.Maintenance", "MoveLeader", "unary"),
    method("etcdserverpb.Maintenance", "Downgrade", "unary"),
    method("etcdserverpb.Auth", "AuthEnable", "unary"),
    method("etcdserverpb.Auth", "AuthDisable", "unary"),
    method("etcdserverpb.Auth", "AuthStatus", "unary"),
    method("etcdserverpb.Auth", "Authenticate", "unary"),
    method("etcdserverpb.Auth", "UserAdd", "unary"),
    method("etcdserverpb.Auth", "UserGet", "unary"),
    method("etcdserverpb.Auth", "UserList", "unary"),
    method("etcdserverpb.Auth", "UserDelete", "unary"),
    method("etcdserverpb.Auth", "UserChangePassword", "unary"),
    method("etcdserverpb.Auth", "UserGrantRole", "unary"),
    method("etcdserverpb.Auth", "UserRevokeRole", "unary"),
    method("etcdserverpb.Auth", "RoleAdd", "unary"),
    method("etcdserverpb.Auth", "RoleGet", "unary"),
    method("etcdserverpb.Auth", "RoleList", "unary"),
    method("etcdserverpb.Auth", "RoleDelete", "unary"),
    method("etcdserverpb.Auth", "RoleGrantPermission", "unary"),
    method("etcdserverpb.Auth", "RoleRevokePermission", "unary"),
    method("v3lockpb.Lock", "Lock", "unary"),
    method("v3lockpb.Lock", "Unlock", "unary"),
    method("v3electionpb.Election", "Campaign", "unary"),
    method("v3electionpb.Election", "Proclaim", "unary"),
    method("v3electionpb.Election", "Leader", "unary"),
    method("v3electionpb.Election", "Observe", "server_stream"),
    method("v3electionpb.Election", "Resign", "unary"),
    method("kvd.v1.Sessions", "Open", "unary"),
    method("kvd.members.v1.Members", "Progress", "unary"),
    method("kvd.members.v1.Members", "MemberAddFor", "unary"),
    method("kvd.members.v1.Members", "Steps", "unary"),
    method("kvd.members.v1.Members", "RevisionAt", "unary"),
    method("grpc.health.v1.Health", "Check", "unary"),
    method("grpc.health.v1.Health", "Watch", "server_stream"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_told_apart() {
        let method_of = |path| find(path).map(|place| &METHODS[place]);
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
        assert_eq!(METHODS.len(), 56);
    }

    #[test]
    fn every_method_needs_a_right() {
        for method in METHODS {
            assert!(right(method).is_some(), "{method:?}");
        }
        assert_eq!(right(&GrpcMethod { service: "a.B", name: "C", kind: "unary" }), None);
    }
}
