//! Users, roles and permissions: what kvd keeps, and what it does better than etcd.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::WatchCreateRequest;
use kvd_client::{Client, EtcdError, Options};
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::auth::{ensure_guarded, guarded, kvctl};
use kvd_tests::fault::caller::Caller;
use kvd_tests::http;

#[test]
fn rights_outlive_restarts_and_reach_new_members() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start_in_memory(&Program::kvd()?, 3, &["--snapshot-count=20".to_owned()])?;
    guarded(&cluster)?;
    for endpoint in cluster.endpoints() {
        ensure_guarded(&endpoint)?;
    }
    for at in 0..3 {
        cluster.member(at).kill()?;
    }
    for at in 0..3 {
        cluster.member(at).spawn()?;
    }
    for at in 0..3 {
        cluster.members()[at].wait_ready()?;
    }
    for endpoint in cluster.endpoints() {
        ensure_guarded(&endpoint)?;
    }
    let root = Options::new(cluster.endpoints()).user("root", "r");
    let caller = Caller::with(root)?;
    for number in 0..100 {
        caller.put("many", number.to_string())?;
    }
    caller.ensure_same_hashes()?;
    let place = cluster.place()?;
    let add = format!("--user root:r member add m3 --learner --peer-urls={}", place.peer_url());
    let (succeeded, text) = kvctl(&cluster.endpoints(), &add)?;
    ensure!(succeeded, "{text}");
    let id = text.split_whitespace().nth(1).context("an id")?.to_owned();
    let joined = cluster.join(&place, &[0, 1, 2], &[])?;
    cluster.members()[joined].wait_ready()?;
    let promote = format!("--user root:r member promote {id}");
    wait::until("m3 is promoted", || Ok(kvctl(&cluster.endpoints()[..3], &promote)?.0))?;
    // It refuses such reads until it has applied its promotion.
    wait::until("m3 serves reads", || Ok(kvctl(&[place.client_url()], "--user root:r get a")?.0))?;
    ensure_guarded(&place.client_url())
}

#[test]
fn a_restored_cluster_keeps_its_users() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    guarded(&cluster)?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("snapshot");
    let (allowed, text) =
        kvctl(&cluster.endpoints(), &format!("--user alice:a snapshot save {}", file.display()))?;
    ensure!(!allowed && text.contains("permission denied"), "{text}");
    let save = format!("--user root:r snapshot save {}", file.display());
    let (saved, text) = kvctl(&cluster.endpoints(), &save)?;
    ensure!(saved, "{text}");
    let place = Place { folder: folder.path().to_owned(), ..cluster.place()? };
    let restore = format!(
        "snapshot restore {} --name m0 --data-dir {} --initial-cluster m0={url} --initial-advertise-peer-urls {url}",
        file.display(),
        folder.path().join("m0").display(),
        url = place.peer_url()
    );
    let (restored, text) = kvctl(&[], &restore)?;
    ensure!(restored, "{text}");
    let restored = Cluster::start_at(&Program::kvd()?, vec![place], &[])?;
    ensure_guarded(&restored.endpoints()[0])
}

#[test]
fn who_loses_a_right_loses_the_watch() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    guarded(&cluster)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let endpoints = cluster.endpoints();
    runtime.block_on(async {
        let alice = Client::lazy(Options::new([endpoints[1].clone()]).user("alice", "a"))?;
        let request = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let mut watch = alice.watch(request).await?;
        let (revoked, text) = kvctl(&endpoints, "--user root:r role revoke-permission reader a")?;
        ensure!(revoked, "{text}");
        let ended = tokio::time::timeout(TIMEOUT, watch.next()).await?;
        let end = ended.context("the reason")?.err().context("no event")?;
        ensure!(end.etcd() == Some(EtcdError::PermissionDenied), "{end:?}");
        Ok(())
    })
}

/// A token of the gateway's caller, and the answer to a request with it.
#[test]
fn tokens_end_with_the_password_and_with_disuse() -> anyhow::Result<()> {
    let cluster =
        Cluster::start_in_memory(&Program::kvd()?, 3, &["--auth-token-ttl=4".to_owned()])?;
    guarded(&cluster)?;
    let endpoints = cluster.endpoints();
    let log_in = || {
        let body = r#"{"name":"alice","password":"a"}"#;
        let answer = http::ask(&endpoints[0], "POST", "/v3/auth/authenticate", body)?;
        let answer: serde_json::Value = serde_json::from_str(&answer.body)?;
        anyhow::Ok(answer["token"].as_str().context("a token")?.to_owned())
    };
    let get = |at: usize, token: &str| {
        let headers = [("Authorization", token)];
        // `a` in base64.
        let path = "/v3/kv/range";
        let answer = http::ask_with(&endpoints[at], "POST", path, &headers, r#"{"key":"YQ=="}"#)?;
        anyhow::Ok(answer.body)
    };
    let token = log_in()?;
    // Every member accepts it. Its use on one member extends its life there.
    for at in 0..3 {
        ensure!(get(at, &token)?.contains("\"count\":\"1\""), "member {at}");
    }
    ensure!(get(0, &format!("Bearer {token}"))?.contains("\"count\":\"1\""));
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(6) {
        ensure!(get(0, &token)?.contains("\"count\":\"1\""), "it is in use");
    }
    ensure!(get(1, &token)?.contains("invalid auth token"), "nobody used it there");
    for forged in ["", "x", "x.1", &token[1..], &token.to_uppercase()] {
        let said = get(0, forged)?;
        ensure!(said.contains("invalid auth token"), "{forged}: {said}");
    }
    let token = log_in()?;
    let (changed, text) = kvctl(&endpoints, "--user root:r user delete alice")?;
    ensure!(changed, "{text}");
    let (has_applied, text) = kvctl(&endpoints[..1], "--user root:r get a")?;
    ensure!(has_applied, "{text}");
    ensure!(get(0, &token)?.contains("invalid auth token"));
    Ok(())
}

#[test]
fn kvctl_says_who_may_do_what() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    guarded(&cluster)?;
    for (question, expected) in [
        ("alice get a", "yes: the role reader may read this"),
        ("alice put w", "yes: the role reader may write this"),
        ("alice put a", "no: alice needs a role that may write all of this; present roles: reader"),
        ("alice watch a c", "no: alice"),
        ("root del x", "yes: the role root may do everything"),
    ] {
        let (is_allowed, text) =
            kvctl(&cluster.endpoints(), &format!("--user root:r auth can {question}"))?;
        ensure!(text.starts_with(expected), "{question}: {text}");
        ensure!(is_allowed == expected.starts_with("yes"), "{question}: the exit code");
    }
    Ok(())
}

#[test]
fn the_audit_log_says_who_did_what() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("audit.log");
    let flags = [format!("--audit-log={}", file.display()), "--audit-level=write".to_owned()];
    let cluster = Cluster::start(&Program::kvd()?, 1, &flags)?;
    guarded(&cluster)?;
    ensure_guarded(&cluster.endpoints()[0])?;
    kvctl(&cluster.endpoints(), "--user alice:secret1 get a")?;
    kvctl(&cluster.endpoints(), "--user root:r put a secret2")?;
    let text = fs::read_to_string(&file)?;
    let lines =
        text.lines().map(serde_json::from_str).collect::<Result<Vec<serde_json::Value>, _>>()?;
    let has = |user: &str, call: &str, about: &str, outcome: &str| {
        lines.iter().any(|line| {
            let is = |field: &str, expected: &str| line[field] == expected;
            is("user", user)
                && is("call", call)
                && is("about", about)
                && is("outcome", outcome)
                && line["address"].as_str().is_some_and(|address| address.starts_with("127."))
        })
    };
    for (user, call, about, outcome) in [
        ("", "UserAdd", "UserAdd(\"alice\")", "done"),
        ("", "Range", "read a", "user name is empty"),
        ("alice", "Range", "read b", "permission denied"),
        ("alice", "Put", "write a", "permission denied"),
        ("alice", "Put", "write w", "done"),
        ("", "Authenticate", "user alice", "authentication failed, invalid user ID or password"),
    ] {
        ensure!(has(user, call, about, outcome), "{user:?} {call} {about}: {text}");
    }
    ensure!(!text.contains("secret") && !text.contains("$2"), "{text}");
    Ok(())
}
