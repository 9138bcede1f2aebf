//! Every call by every kind of client, on kvd and on a real etcd: both must refuse the same, with the same words.

use std::fmt::Write as _;
use std::pin::Pin;

use anyhow::{Context as _, ensure};
use http::uri::PathAndQuery;
use kvd_client::proto::authpb::Permission;
use kvd_client::proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_client::proto::etcdserverpb::compare::CompareTarget;
use kvd_client::proto::etcdserverpb::request_op::Request as Op;
use kvd_client::proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest,
    AuthUserRevokeRoleRequest, Compare, DeleteRangeRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvd_client::proto::v3electionpb::{LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use kvd_client::proto::v3lockpb::{LockRequest, UnlockRequest};
use kvd_client::{Client, Options};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::TIMEOUT;
use kvd_tests::auth::run_all;
use tonic::client::Grpc;
use tonic::codec::Codec;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// The callers with their passwords. The first has no user, the second a token that no server has issued, the third a
/// token that is no longer valid.
const CALLERS: [(&str, &str); 7] = [
    ("", ""),
    ("forger", ""),
    ("late", "l"),
    ("stranger", "s"),
    ("reader", "r"),
    ("writer", "w"),
    ("root", "root"),
];

/// Where kvd does as later releases of etcd, and one case in which it looks at the token earlier.
const BETTER: &[&str] = &[
    r#"/etcdserverpb.KV/Put (no key) by "forger": Unauthenticated etcdserver: invalid auth token"#,
    r#"/etcdserverpb.KV/Put (no key) by "late": Unauthenticated etcdserver: invalid auth token"#,
    r#"/etcdserverpb.KV/Txn (a branch of a branch that does not run) by "": InvalidArgument etcdserver: user name is empty"#,
    r#"/etcdserverpb.KV/Txn (a branch of a branch that does not run) by "stranger": PermissionDenied etcdserver: permission denied"#,
    r#"/etcdserverpb.KV/Txn (a branch of a branch that does not run) by "reader": PermissionDenied etcdserver: permission denied"#,
    r#"/etcdserverpb.Lease/LeaseRevoke () by "": InvalidArgument etcdserver: user name is empty"#,
    r#"/etcdserverpb.Lease/LeaseTimeToLive () by "": InvalidArgument etcdserver: user name is empty"#,
    r#"/etcdserverpb.Lease/LeaseTimeToLive () by "forger": Unauthenticated etcdserver: invalid auth token"#,
    r#"/etcdserverpb.Lease/LeaseTimeToLive () by "late": Unauthenticated etcdserver: invalid auth token"#,
    r#"/etcdserverpb.Lease/LeaseLeases () by "": InvalidArgument etcdserver: user name is empty"#,
    r#"/etcdserverpb.Lease/LeaseLeases () by "forger": Unauthenticated etcdserver: invalid auth token"#,
    r#"/etcdserverpb.Lease/LeaseLeases () by "late": Unauthenticated etcdserver: invalid auth token"#,
    r#"/etcdserverpb.Maintenance/Alarm (get) by "": InvalidArgument etcdserver: user name is empty"#,
];

type Answer = Pin<Box<dyn Future<Output = Result<(), Status>>>>;

/// One call, which can be sent to any server with any token.
struct Call {
    path: &'static str,
    /// Distinguishes calls of one method.
    what: &'static str,
    send: Box<dyn Fn(Channel, Option<String>) -> Answer>,
}

fn call<Q>(path: &'static str, what: &'static str, request: Q) -> Call
where
    Q: Clone + Send + Sync + 'static,
    ProstCodec<Q, ()>: Codec<Encode = Q, Decode = ()> + Default,
{
    let send = move |channel: Channel, token: Option<String>| -> Answer {
        let mut request = Request::new(request.clone());
        request.set_timeout(TIMEOUT);
        if let Some(Ok(token)) = token.map(|token| token.parse()) {
            request.metadata_mut().insert("token", token);
        }
        Box::pin(async move {
            let mut service = Grpc::new(channel);
            let ready = service.ready().await;
            ready.map_err(|error| Status::unavailable(error.to_string()))?;
            let codec = ProstCodec::<Q, ()>::default();
            let path = PathAndQuery::from_static(path);
            service.unary(request, path, codec).await.map(drop)
        })
    };
    Call { path, what, send: Box::new(send) }
}

fn range(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..Default::default() }
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: "v".into(), ..Default::default() }
}

fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn keys() -> Vec<Call> {
    const RANGE: &str = "/etcdserverpb.KV/Range";
    const PUT: &str = "/etcdserverpb.KV/Put";
    const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
    const TXN: &str = "/etcdserverpb.KV/Txn";
    let all = || b"\0".to_vec();
    let delete = |key: &'static str| DeleteRangeRequest { key: key.into(), ..Default::default() };
    let compare = Compare {
        target: CompareTarget::Version.into(),
        key: "other".into(),
        ..Default::default()
    };
    let put_k = || vec![op(Op::RequestPut(put("k")))];
    let nested = TxnRequest { failure: put_k(), ..Default::default() };
    vec![
        call(RANGE, "a key", range("k")),
        call(RANGE, "another key", range("other")),
        call(RANGE, "all", RangeRequest { range_end: all().into(), ..range("\0") }),
        call(RANGE, "from k", RangeRequest { range_end: all().into(), ..range("k") }),
        call(RANGE, "serializable", RangeRequest { serializable: true, ..range("other") }),
        call(RANGE, "count", RangeRequest { count_only: true, ..range("other") }),
        call(PUT, "a key", put("k")),
        call(PUT, "another key", put("other")),
        call(PUT, "previous value", PutRequest { prev_kv: true, ..put("k") }),
        call(PUT, "an unknown lease", PutRequest { lease: 1234, ..put("k") }),
        call(PUT, "no key", put("")),
        call(DELETE, "a key", delete("k")),
        call(DELETE, "previous value", DeleteRangeRequest { prev_kv: true, ..delete("k") }),
        call(DELETE, "all", DeleteRangeRequest { range_end: all().into(), ..delete("\0") }),
        call(TXN, "empty", TxnRequest::default()),
        call(TXN, "put", TxnRequest { success: put_k(), ..Default::default() }),
        call(TXN, "compare", TxnRequest { compare: vec![compare], ..Default::default() }),
        call(
            TXN,
            "a branch of a branch that does not run",
            TxnRequest { failure: vec![op(Op::RequestTxn(nested))], ..Default::default() },
        ),
    ]
}

fn leases_and_locks() -> Vec<Call> {
    let leader = |key: &'static str| {
        Some(LeaderKey { name: "k".into(), key: key.into(), rev: 1, lease: 1234 })
    };
    let time = LeaseTimeToLiveRequest { id: 1234, keys: false };
    vec![
        call("/etcdserverpb.Lease/LeaseRevoke", "", LeaseRevokeRequest { id: 1234 }),
        call("/etcdserverpb.Lease/LeaseTimeToLive", "", time),
        call("/etcdserverpb.Lease/LeaseLeases", "", LeaseLeasesRequest {}),
        call("/v3lockpb.Lock/Lock", "", LockRequest { name: "other".into(), lease: 1234 }),
        call("/v3lockpb.Lock/Unlock", "", UnlockRequest { key: "other".into() }),
        call("/v3electionpb.Election/Leader", "", LeaderRequest { name: "other".into() }),
        call(
            "/v3electionpb.Election/Proclaim",
            "",
            ProclaimRequest { leader: leader("other"), value: "v".into() },
        ),
        call("/v3electionpb.Election/Resign", "", ResignRequest { leader: leader("other") }),
    ]
}

fn operators() -> Vec<Call> {
    let alarm = |action: AlarmAction| AlarmRequest { action: action.into(), ..Default::default() };
    vec![
        call("/etcdserverpb.Cluster/MemberRemove", "", MemberRemoveRequest { id: 1 }),
        call("/etcdserverpb.Cluster/MemberPromote", "", MemberPromoteRequest { id: 1 }),
        call(
            "/etcdserverpb.Cluster/MemberUpdate",
            "",
            MemberUpdateRequest { id: 1, peer_ur_ls: vec!["http://127.0.0.1:9".to_owned()] },
        ),
        call("/etcdserverpb.Maintenance/Alarm", "get", alarm(AlarmAction::Get)),
        call("/etcdserverpb.Maintenance/Alarm", "deactivate", alarm(AlarmAction::Deactivate)),
    ]
}

fn users() -> Vec<Call> {
    let name = || "nobody".to_owned();
    let user = || AuthUserAddRequest { name: "reader".to_owned(), ..Default::default() };
    let password = AuthUserChangePasswordRequest { name: name(), ..Default::default() };
    let perm = Some(Permission { key: "k".into(), ..Default::default() });
    let grant = AuthRoleGrantPermissionRequest { name: name(), perm };
    let (key, range_end) = (bytes::Bytes::from_static(b"k"), bytes::Bytes::new());
    let revoke = AuthRoleRevokePermissionRequest { role: name(), key, range_end };
    let get = |name: &str| AuthUserGetRequest { name: name.to_owned() };
    let role = |role: &str| AuthRoleGetRequest { role: role.to_owned() };
    vec![
        call("/etcdserverpb.Auth/AuthEnable", "", AuthEnableRequest {}),
        call("/etcdserverpb.Auth/UserAdd", "who exists", user()),
        call("/etcdserverpb.Auth/UserGet", "reader", get("reader")),
        call("/etcdserverpb.Auth/UserGet", "nobody", get("nobody")),
        call("/etcdserverpb.Auth/UserList", "", AuthUserListRequest {}),
        call("/etcdserverpb.Auth/UserDelete", "", AuthUserDeleteRequest { name: name() }),
        call("/etcdserverpb.Auth/UserChangePassword", "", password),
        call(
            "/etcdserverpb.Auth/UserGrantRole",
            "",
            AuthUserGrantRoleRequest { user: name(), role: name() },
        ),
        call(
            "/etcdserverpb.Auth/UserRevokeRole",
            "",
            AuthUserRevokeRoleRequest { name: name(), role: name() },
        ),
        call("/etcdserverpb.Auth/RoleAdd", "", AuthRoleAddRequest { name: "reads".to_owned() }),
        call("/etcdserverpb.Auth/RoleGet", "reads", role("reads")),
        call("/etcdserverpb.Auth/RoleGet", "nobody", role("nobody")),
        call("/etcdserverpb.Auth/RoleList", "", AuthRoleListRequest {}),
        call("/etcdserverpb.Auth/RoleDelete", "", AuthRoleDeleteRequest { role: name() }),
        call("/etcdserverpb.Auth/RoleGrantPermission", "", grant),
        call("/etcdserverpb.Auth/RoleRevokePermission", "", revoke),
        // The last one: root turns authentication off.
        call("/etcdserverpb.Auth/AuthDisable", "", AuthDisableRequest {}),
    ]
}

/// A cluster whose members know the callers.
fn guarded(program: &Program) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(program, 1, &[])?;
    let commands = [
        "user add root:root",
        "user add late:l",
        "user add stranger:s",
        "user add reader:r",
        "user add writer:w",
        "role add reads",
        "role add writes",
        "role grant-permission reads read k",
        "role grant-permission writes write k",
        "user grant-role reader reads",
        "user grant-role writer writes",
        "put k 1",
        "auth enable",
    ];
    run_all(&cluster, &commands)?;
    Ok(cluster)
}

/// Returns a server's answers to each call of each caller, one line each.
async fn answers(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let client = Client::lazy(Options::new(cluster.endpoints()))?;
    let mut tokens = Vec::new();
    for (name, password) in CALLERS {
        tokens.push(match (name, password) {
            ("", _) => None,
            (_, "") => Some("forged.1".to_owned()),
            _ => {
                let (name, password) = (name.to_owned(), password.to_owned());
                let request =
                    kvd_client::proto::etcdserverpb::AuthenticateRequest { name, password };
                Some(client.authenticate(request).await.context("a login")?.token)
            }
        });
    }
    run_all(cluster, &["--user root:root user delete late"])?;
    let mut answers = Vec::new();
    let calls = [keys(), leases_and_locks(), operators(), users()];
    for Call { path, what, send } in calls.into_iter().flatten() {
        for ((name, _), token) in CALLERS.iter().zip(&tokens) {
            let answer = match send(client.channel(), token.clone()).await {
                Ok(()) => "Ok".to_owned(),
                Err(status) => format!("{:?} {}", status.code(), status.message()),
            };
            answers.push(format!("{path} ({what}) by {name:?}: {answer}"));
        }
    }
    Ok(answers)
}

#[test]
fn every_call_is_allowed_and_refused_as_by_etcd() -> anyhow::Result<()> {
    let etcd = Program::etcd()?;
    let (ours, theirs) = (guarded(&Program::kvd()?)?, guarded(&etcd)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (ours, theirs) =
        runtime.block_on(async { anyhow::Ok((answers(&ours).await?, answers(&theirs).await?)) })?;
    let mut report = String::new();
    for (own, expected) in ours.iter().zip(&theirs) {
        if (own != expected) != BETTER.contains(&own.as_str()) {
            writeln!(report, "{own}\n  etcd: {expected}")?;
        }
    }
    ensure!(report.is_empty(), "{report}");
    Ok(())
}
