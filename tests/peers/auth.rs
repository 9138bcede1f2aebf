//! Users, roles and permissions: etcdctl's whole session as on a real etcd, and keys that OpenSSL made.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvd_client::Options;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_tests::auth::{ensure_guarded, guarded, kvctl};
use kvd_tests::etcdctl::compare;
use kvd_tests::fault::caller::Caller;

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
fn etcdctls_session_3_4() -> anyhow::Result<()> {
    // It has no `auth status` and no `--new-user-password`.
    let known = |line: &&str| !line.contains("auth status") && !line.contains("--new-user");
    let commands: Vec<&str> = COMMANDS.iter().copied().filter(known).collect();
    compare(Etcd::V3_4, &Program::kvd()?, false, &commands)
}

#[test]
fn etcdctls_session_3_5() -> anyhow::Result<()> {
    compare(Etcd::V3_5, &Program::kvd()?, false, COMMANDS)
}

#[test]
fn etcdctls_session_3_6() -> anyhow::Result<()> {
    compare(Etcd::V3_6, &Program::kvd()?, false, COMMANDS)
}

#[test]
fn etcdctls_session_over_encrypted_connections() -> anyhow::Result<()> {
    compare(Etcd::V3_5, &Program::kvd()?, true, COMMANDS)
}

#[test]
fn json_web_tokens_are_signed_with_the_given_key() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name);
    let openssl = |arguments: &[&str]| {
        let output = Command::new(programs::find("openssl")?)
            .args(arguments)
            .current_dir(&folder)
            .output()?;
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
