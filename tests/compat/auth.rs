//! Users, roles and permissions: etcdctl's whole session as on a real etcd, and what kvd does better.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::WatchCreateRequest;
use kvd_client::{Client, EtcdError, Options};
use kvd_tests::cluster::process::{Cluster, Place, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::pki::CLIENT;
use kvd_tests::{http, tools};

use crate::etcdctl::{compare, compare_over};
use crate::tls::Encrypted;

/// Longer than anything here takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// The session. What etcd 3.5.16 still does wrong is left out: there, every user may compact, and
/// clients without a user are shown the members.
const COMMANDS: &[&str] = &[
    "auth status",
    "auth enable",
    "user add root:rootpw",
    "user add root:rootpw",
    "user add :x",
    "auth enable",
    "--user root:rootpw auth status",
    "--user root:rootpw auth enable",
    "get k",
    "put k v",
    "del k",
    "txn |\n\nput k 1\n\n\n",
    "user list",
    "--user root:rootpw put k v",
    "--user root:wrong put k v",
    "--user nobody:wrong put k v",
    "--user root:rootpw user add alice:pw",
    "--user root:rootpw user add bob --new-user-password pw",
    "--user root:rootpw user add cert --no-password",
    "--user root:rootpw role add reader",
    "--user root:rootpw role add reader",
    "--user root:rootpw role add writer -w json",
    "--user root:rootpw role grant-permission reader read a z",
    "--user root:rootpw role grant-permission writer readwrite --prefix w/",
    "--user root:rootpw role grant-permission writer readwrite c",
    "--user root:rootpw role grant-permission writer write --from-key x",
    "--user root:rootpw role grant-permission writer read b a",
    "--user root:rootpw role grant-permission nothing read b",
    "--user root:rootpw role get writer",
    "--user root:rootpw role get reader -w json",
    "--user root:rootpw role get root",
    "--user root:rootpw role get nothing",
    "--user root:rootpw user grant-role alice reader",
    "--user root:rootpw user grant-role bob writer",
    "--user root:rootpw user grant-role bob writer",
    "--user root:rootpw user grant-role bob nothing",
    "--user root:rootpw user grant-role nobody reader",
    "--user root:rootpw user get bob",
    "--user root:rootpw user get bob --detail",
    "--user root:rootpw user get bob -w json",
    "--user root:rootpw user list",
    "--user root:rootpw user list -w json",
    "--user root:rootpw role list",
    "--user alice:pw get k",
    "--user alice:pw get zz",
    "--user alice:pw get a y",
    "--user alice:pw get a z",
    "--user alice:pw get --prefix \"\"",
    "--user alice:pw get --from-key a",
    "--user alice:pw put k v2",
    "--user alice:pw txn |value(\"k\") = \"v\"\n\nget k\n\nget a\n\n",
    "--user alice:pw txn |value(\"k\") = \"v\"\n\nget k\n\nput a 1\n\n",
    "--user alice:pw txn |value(\"zz\") = \"v\"\n\nget k\n\n\n",
    "--user bob:pw put w/1 1",
    "--user bob:pw put c 1",
    "--user bob:pw put d 1",
    "--user bob:pw put x1 1",
    "--user bob:pw get x1",
    "--user bob:pw put x1 1 --prev-kv",
    "--user bob:pw del x1",
    "--user bob:pw del w/ --prefix",
    "--user bob:pw del w/ --prefix --prev-kv",
    "--user bob:pw del --from-key w/",
    "--user alice:pw user get alice",
    "--user alice:pw user get bob",
    "--user alice:pw role get reader",
    "--user alice:pw role get writer",
    "--user alice:pw user list",
    "--user alice:pw role list",
    "--user alice:pw user add eve:pw",
    "--user alice:pw auth disable",
    "--user alice:pw member add x --peer-urls=http://127.0.0.1:9",
    "--user alice:pw alarm list",
    "--user alice:pw lease list",
    "--user alice:pw lease timetolive 1234",
    "--user alice:pw lease revoke 1234",
    "--user alice:pw watch zz",
    "watch k",
    "--user cert:x get k",
    "--user root:rootpw user revoke-role root root",
    "--user root:rootpw user delete root",
    "--user root:rootpw role delete root",
    "--user root:rootpw role revoke-permission writer c",
    "--user root:rootpw role revoke-permission writer c",
    "--user root:rootpw role revoke-permission writer --prefix w/",
    "--user root:rootpw role revoke-permission writer --from-key x",
    "--user root:rootpw user revoke-role alice reader",
    "--user root:rootpw user revoke-role alice reader",
    "--user alice:pw get k",
    "--user root:rootpw user passwd alice --interactive=false|other",
    "--user alice:pw get k",
    "--user root:rootpw role delete writer",
    "--user root:rootpw user get bob",
    "--user root:rootpw user delete alice",
    "--user root:rootpw user delete alice",
    "--user alice:other get k",
    "--user root:rootpw auth disable",
    "auth status",
    "--user root:rootpw get k",
    "user list",
];

#[test]
fn etcdctls_session_of_the_recorded_release() -> anyhow::Result<()> {
    let test = "etcdctls_session_of_the_recorded_release";
    compare(test, tools::etcd("etcdctl"), tools::ETCD_VERSION, COMMANDS)
}

#[test]
fn etcdctls_session_3_4_of_debian() -> anyhow::Result<()> {
    // It has no `auth status` and no `--new-user-password`.
    let known = |line: &&str| !line.contains("auth status") && !line.contains("--new-user");
    let commands: Vec<&str> = COMMANDS.iter().copied().filter(known).collect();
    let test = "etcdctls_session_3_4_of_debian";
    compare(test, tools::in_path("etcdctl"), "3.4.23", &commands)
}

#[test]
fn etcdctls_session_3_6() -> anyhow::Result<()> {
    compare("etcdctls_session_3_6", tools::etcd_36("etcdctl"), "3.6", COMMANDS)
}

#[test]
fn etcdctls_session_over_encrypted_connections() -> anyhow::Result<()> {
    let test = "etcdctls_session_over_encrypted_connections";
    compare_over(true, test, tools::etcd("etcdctl"), tools::ETCD_VERSION, COMMANDS)
}

/// Runs kvctl, and returns its output and whether it succeeded.
pub(crate) fn kvctl(endpoints: &[String], arguments: &str) -> anyhow::Result<(bool, String)> {
    let mut command = Command::new(tools::kvctl()?);
    command.arg(format!("--endpoints={}", endpoints.join(","))).args(arguments.split(' '));
    let output = command.stdin(Stdio::null()).output()?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8(text)?))
}

/// Runs commands of kvctl, all of which must succeed.
pub(crate) fn run_all(cluster: &Cluster, commands: &[&str]) -> anyhow::Result<()> {
    for arguments in commands {
        let (succeeded, text) = kvctl(&cluster.endpoints(), arguments)?;
        ensure!(succeeded, "{arguments}: {text}");
    }
    Ok(())
}

/// A cluster with `root`, and with `alice`, who may read `a` and write `w`.
fn guarded(cluster: &Cluster) -> anyhow::Result<()> {
    let commands = [
        "user add root:r",
        "user add alice:a",
        "role add reader",
        "role grant-permission reader read a",
        "role grant-permission reader write w",
        "user grant-role alice reader",
        "put a 1",
        "auth enable",
    ];
    run_all(cluster, &commands)
}

/// Whether the member at this endpoint still allows and refuses what [`guarded`] says.
fn ensure_guarded(endpoint: &str) -> anyhow::Result<()> {
    let endpoints = [endpoint.to_owned()];
    for (arguments, expected) in [
        ("--user alice:a get a", "a\n1\n"),
        ("--user alice:a put w 1", "OK\n"),
        ("--user alice:a put a 1", "Error: etcdserver: permission denied\n"),
        ("--user alice:a get b", "Error: etcdserver: permission denied\n"),
        ("get a", "Error: etcdserver: user name is empty\n"),
        ("--user root:r put b 1", "OK\n"),
    ] {
        let (_, text) = kvctl(&endpoints, arguments)?;
        // Advice may come before the error.
        ensure!(text.ends_with(expected), "{endpoint}: {arguments}: {text}");
    }
    Ok(())
}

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
    let begin = Instant::now();
    while !kvctl(&cluster.endpoints()[..3], &format!("--user root:r member promote {id}"))?.0 {
        ensure!(begin.elapsed() < PATIENCE, "it is never promoted");
    }
    // It refuses such reads until it has applied its promotion.
    crate::flags::wait(|| Ok(kvctl(&[place.client_url()], "--user root:r get a")?.0))?;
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
        let ended = tokio::time::timeout(PATIENCE, watch.next()).await?;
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
fn a_certificate_names_the_user() -> anyhow::Result<()> {
    let encrypted = Encrypted::start(&Program::kvd()?, 1, &[])?;
    let owner = "kube-etcd-healthcheck-client";
    let caller = Caller::with(encrypted.pki.options(&encrypted.cluster.endpoints()))?;
    caller.put("a", "1")?;
    let kvctl = tools::kvctl()?;
    let run = |arguments: &str| {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        let output = encrypted.ctl(&kvctl, CLIENT, &arguments)?;
        anyhow::Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    };
    for arguments in [
        "user add root:r",
        &format!("user add {owner} --no-password"),
        "role add reader",
        "role grant-permission reader read a",
        &format!("user grant-role {owner} reader"),
        "auth enable",
    ] {
        let said = run(arguments)?;
        ensure!(!said.contains("Error"), "{arguments}: {said}");
    }
    ensure!(run("get a")? == "a\n1\n");
    ensure!(run("put a 2")?.contains("permission denied"));
    // A password counts more than the certificate.
    ensure!(run("--user root:r put a 2")? == "OK\n");
    Ok(())
}

#[test]
fn json_web_tokens_are_signed_with_the_given_key() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name);
    let openssl = |arguments: &[&str]| {
        let output = Command::new("openssl").args(arguments).current_dir(&folder).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    fs::write(path("secret"), "0123456789")?;
    openssl(&["genpkey", "-algorithm", "RSA", "-out", "rsa.key"])?;
    openssl(&["pkey", "-in", "rsa.key", "-pubout", "-out", "rsa.pub"])?;
    openssl(&[
        "genpkey",
        "-algorithm",
        "EC",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-out",
        "ec.key",
    ])?;
    openssl(&["pkey", "-in", "ec.key", "-pubout", "-out", "ec.pub"])?;
    openssl(&["ecparam", "-name", "secp521r1", "-genkey", "-noout", "-out", "ec521.key"])?;
    openssl(&["pkey", "-in", "ec521.key", "-pubout", "-out", "ec521.pub"])?;
    openssl(&["genpkey", "-algorithm", "ed25519", "-out", "ed.key"])?;
    openssl(&["pkey", "-in", "ed.key", "-pubout", "-out", "ed.pub"])?;
    let keys = |name: &str| -> (PathBuf, PathBuf) {
        (path(&format!("{name}.pub")), path(&format!("{name}.key")))
    };
    let pair = |(public, private): (PathBuf, PathBuf)| {
        format!("pub-key={},priv-key={}", public.display(), private.display())
    };
    for (method, keys) in [
        ("HS256", format!("priv-key={}", path("secret").display())),
        ("RS256", pair(keys("rsa"))),
        ("PS512", pair(keys("rsa"))),
        ("ES256", pair(keys("ec"))),
        ("ES512", pair(keys("ec521"))),
        ("EdDSA", pair(keys("ed"))),
    ] {
        let flag = format!("--auth-token=jwt,sign-method={method},{keys},ttl=1h");
        let cluster = Cluster::start(&Program::kvd()?, 1, &[flag])?;
        guarded(&cluster).context(method)?;
        ensure_guarded(&cluster.endpoints()[0]).context(method)?;
        // A change makes all tokens old. The client notices and logs in again.
        let options = Options::new(cluster.endpoints()).user("alice", "a");
        let caller = Caller::with(options)?;
        caller.get("a")?;
        let (added, text) = kvctl(&cluster.endpoints(), "--user root:r role add another")?;
        ensure!(added, "{text}");
        caller.get("a").context(method)?;
        caller.put("w", "2").context(method)?;
    }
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
