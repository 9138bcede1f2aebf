//! Requests that would be refused stay out of the log, raise no alarm and take no session.

use anyhow::{Context as _, ensure};
use kvd_client::Options;
use kvd_client::proto::etcdserverpb::range_request::SortTarget;
use kvd_client::proto::etcdserverpb::request_op::Request as Op;
use kvd_client::proto::etcdserverpb::{
    AuthRoleAddRequest, CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, StatusResponse,
};
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::auth::{guarded, run_all};
use kvd_tests::fault::caller::Caller;
use kvd_tests::http;
use kvd_tests::raw::{Call, Connection, prefix, put, txn};

const DONE: &str = "done";
const DENIED: &str = "etcdserver: permission denied";

/// The cluster of [`guarded`], with a user `nobody` who has no role.
struct Scene {
    cluster: Cluster,
    root: Caller,
    /// The member that is asked: the last one.
    url: String,
}

impl Scene {
    fn new(members: usize, flags: &[&str]) -> anyhow::Result<Self> {
        let flags = ["--bcrypt-cost=4"].iter().chain(flags).map(|flag| (*flag).to_owned());
        let flags: Vec<String> = flags.collect();
        let cluster = Cluster::start_in_memory(&Program::kvd()?, members, &flags)?;
        run_all(&cluster, &["user add nobody:n"])?;
        guarded(&cluster)?;
        let root = Caller::with(Options::new(cluster.endpoints()).user("root", "r"))?;
        Ok(Self { url: cluster.endpoints().remove(members - 1), cluster, root })
    }

    /// The call with the token of a user, whose password is the first letter of the name.
    fn by(&self, user: &str, call: Call) -> anyhow::Result<Call> {
        let login = format!(r#"{{"name":"{user}","password":"{user:.1}"}}"#);
        let answer = http::ask(&self.url, "POST", "/v3/auth/authenticate", &login)?.body;
        let answer: serde_json::Value = serde_json::from_str(&answer)?;
        Ok(call.with("token", answer["token"].as_str().context("a token")?))
    }

    /// [`DONE`], or the text of the error.
    fn ask(&self, call: &Call) -> anyhow::Result<String> {
        let answer =
            self.root.run(|_| async { Connection::open(&self.url).await?.call(call).await })?;
        Ok(answer.map_or_else(|status| status.message().to_owned(), |_| DONE.to_owned()))
    }

    /// The status after all earlier writes.
    fn status(&self) -> anyhow::Result<StatusResponse> {
        ensure!(self.ask(&self.by("root", Call::new("KV/Range", &prefix("a")))?)? == DONE);
        self.root.status(&self.url)
    }

    /// The call as the first request of a session.
    fn with_id(&self, client: u64, call: Call) -> anyhow::Result<Call> {
        Ok(call.with("kvd-request-id", format!("{client:016x}.{}.1.0", self.status()?.raft_index)))
    }
}

#[test]
fn a_refused_request_is_not_in_the_log() -> anyhow::Result<()> {
    let scene = Scene::new(3, &["--max-response-bytes=1000000"])?;
    scene.root.put("large", vec![0; 600_000])?;
    scene.root.put("larger", vec![0; 600_000])?;
    let put_w = |change: fn(&mut PutRequest)| {
        let mut request = put("w", 1);
        change(&mut request);
        Call::new("KV/Put", &request)
    };
    let nested = |op| Call::new("KV/Txn", &txn([Op::RequestTxn(txn([op]))]));
    let by_value = RangeRequest { sort_target: SortTarget::Value.into(), ..prefix("large") };
    let sorts = txn([Op::RequestPut(put("w", 1)), Op::RequestRange(by_value)]);
    let role = AuthRoleAddRequest { name: "reader".into() };
    let cases = [
        ("nobody", put_w(|_| {}), DENIED),
        ("nobody", scene.with_id(1, put_w(|_| {}))?, DENIED),
        ("alice", nested(Op::RequestPut(put("a", 1))), DENIED),
        ("alice", put_w(|it| it.lease = 7), "lease not found"),
        ("alice", put_w(|it| it.ignore_lease = true), "key not found"),
        ("alice", put_w(|_| {}).with("kvd-request-id", "0000000000000001.1.1.0"), "is not known"),
        ("root", Call::new("Lease/LeaseRevoke", &LeaseRevokeRequest { id: 7 }), "lease not found"),
        (
            "root",
            Call::new("KV/Compact", &CompactionRequest { revision: 99, physical: false }),
            "future",
        ),
        ("root", Call::new("Auth/RoleAdd", &role), "already exists"),
        ("root", Call::new("KV/Txn", &sorts), "--max-response-bytes"),
        // A transaction that only reads needs no entry, however it is nested.
        ("nobody", Call::new("KV/Txn", &txn([Op::RequestTxn(txn([]))])), DONE),
        ("root", nested(Op::RequestRange(prefix("a"))), DONE),
    ];
    let before = scene.status()?.raft_index;
    for (user, call, expected) in cases {
        let answer = scene.ask(&scene.by(user, call.clone())?)?;
        ensure!(answer.contains(expected), "{call:?}: {answer}");
        ensure!(scene.status()?.raft_index == before, "{call:?} is in the log");
    }
    let token = scene.by("alice", put_w(|_| {}))?.metadata.remove(0).1;
    let lock = http::ask_with(
        &scene.url,
        "POST",
        "/v3/lock/lock",
        &[("Authorization", &token)],
        r#"{"name":"bA=="}"#,
    )?;
    ensure!(lock.body.contains(DENIED), "{lock:?}");
    ensure!(scene.ask(&put_w(|_| {}))?.contains("user name is empty"));
    ensure!(scene.status()?.raft_index == before && scene.root.get("large")?.is_some());
    Ok(())
}

#[test]
fn a_repeated_request_gets_its_answer_after_its_right_is_gone() -> anyhow::Result<()> {
    let scene = Scene::new(1, &["--log-level=info"])?;
    let call = scene.by("alice", scene.with_id(1, Call::new("KV/Put", &put("w", 1)))?)?;
    ensure!(scene.ask(&call)? == DONE);
    run_all(&scene.cluster, &["--user root:r user revoke-role alice reader"])?;
    let before = scene.status()?.raft_index;
    ensure!(scene.ask(&call)? == DONE);
    let other = scene.by("alice", scene.with_id(2, Call::new("KV/Put", &put("w", 1)))?)?;
    ensure!(scene.ask(&other)? == DENIED && scene.status()?.raft_index == before);
    Ok(())
}

#[test]
fn a_user_without_a_role_raises_no_alarm_and_grants_few_leases() -> anyhow::Result<()> {
    // The store is far below its quota, so the member would clear the alarm within a second.
    let scene = Scene::new(1, &["--quota-backend-bytes=500000", "--clear-space-alarm=false"])?;
    let too_large = |key| Call::new("KV/Put", &put(key, 600_000));
    for (user, key) in [("nobody", "w"), ("alice", "a")] {
        ensure!(scene.ask(&scene.by(user, too_large(key))?)?.contains("space exceeded"));
        ensure!(scene.status()?.errors.is_empty(), "{user} raised an alarm");
    }
    let grant = Call::new("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 600, id: 0 });
    let by_nobody = scene.by("nobody", grant.clone())?;
    let answers = (0..150).map(|_| scene.ask(&by_nobody)).collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(answers[..100].iter().all(|answer| answer == DONE), "{answers:?}");
    ensure!(answers.iter().any(|answer| answer == "etcdserver: too many requests"), "{answers:?}");
    ensure!(scene.ask(&scene.by("alice", grant)?)? == DONE);
    ensure!(scene.ask(&scene.by("alice", too_large("w"))?)?.contains("space exceeded"));
    ensure!(!scene.status()?.errors.is_empty(), "a writer raises the alarm, as in etcd");
    Ok(())
}
