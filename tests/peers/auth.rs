//! Users, roles and permissions: etcdctl's whole session as on a real etcd, and keys that OpenSSL made.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvd_client::Options;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_tests::auth::{ensure_guarded, guarded, kvctl, run_all};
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

/// Runs OpenSSL in a folder, once for each line.
fn openssl(folder: &Path, lines: &[&str]) -> anyhow::Result<()> {
    for line in lines {
        let mut command = Command::new(programs::find("openssl")?);
        let output = command.args(line.split(' ')).current_dir(folder).output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Writes `NAME.key` as this command does, and from it `NAME.pkcs8`, `NAME.pub` and `NAME.crt`.
fn key_files(folder: &Path, name: &str, generate: &str) -> anyhow::Result<()> {
    let lines = [
        generate,
        "pkey -in NAME.key -out NAME.pkcs8",
        "pkey -in NAME.key -pubout -out NAME.pub",
        "req -x509 -key NAME.key -subj /CN=tokens -out NAME.crt",
    ];
    lines.iter().try_for_each(|line| openssl(folder, &[&line.replace("NAME", name)]))
}

/// The flags for a method and its keys, whose paths are relative to the folder.
fn jwt_flags(folder: &Path, method: &str, keys: &str) -> [String; 2] {
    let keys = keys.replace('=', &format!("={}/", folder.display()));
    [format!("--auth-token=jwt,sign-method={method},{keys},ttl=1h"), "--bcrypt-cost=4".to_owned()]
}

#[test]
fn json_web_tokens_are_signed_with_the_given_key() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    fs::write(folder.join("secret"), "0123456789")?;
    key_files(folder, "rsa", "genrsa -traditional -out NAME.key 2048")?;
    key_files(folder, "p256", "ecparam -name prime256v1 -genkey -noout -out NAME.key")?;
    key_files(folder, "p384", "ecparam -name secp384r1 -genkey -out NAME.key")?;
    key_files(folder, "p521", "ecparam -name secp521r1 -genkey -noout -out NAME.key")?;
    key_files(folder, "ed", "genpkey -algorithm ed25519 -out NAME.key")?;
    openssl(
        folder,
        &[
            "rsa -in rsa.key -RSAPublicKey_out -out rsa.pkcs1",
            "ec -in p256.key -no_public -out p256.bare",
        ],
    )?;
    for (method, keys) in [
        ("HS256", "priv-key=secret"),
        // The default of Bitnami's chart.
        ("RS256", "priv-key=rsa.key"),
        ("RS384", "priv-key=rsa.pkcs8,pub-key=rsa.pub"),
        ("PS256", "priv-key=rsa.key,pub-key=rsa.crt"),
        ("PS512", "priv-key=rsa.key,pub-key=rsa.pkcs1"),
        ("ES256", "priv-key=p256.key,pub-key=p256.pub"),
        ("ES256", "priv-key=p256.bare,pub-key=p256.crt"),
        ("ES384", "priv-key=p384.key"),
        ("ES512", "priv-key=p521.key"),
        ("ES512", "priv-key=p521.pkcs8,pub-key=p521.crt"),
        ("EdDSA", "priv-key=ed.key"),
        ("EdDSA", "priv-key=ed.key,pub-key=ed.pub"),
    ] {
        let flags = jwt_flags(folder, method, keys);
        let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags).context(keys)?;
        run_all(&cluster, &["user add root:r", "auth enable", "--user root:r put a 1"])
            .context(keys)?;
    }
    let flags = jwt_flags(folder, "RS256", "priv-key=rsa.key");
    let cluster = Cluster::start(&Program::kvd()?, 1, &flags)?;
    guarded(&cluster)?;
    ensure_guarded(&cluster.endpoints()[0])?;
    // A change makes all tokens old. The client notices and logs in again.
    let caller = Caller::with(Options::new(cluster.endpoints()).user("alice", "a"))?;
    caller.get("a")?;
    let (added, text) = kvctl(&cluster.endpoints(), "--user root:r role add another")?;
    ensure!(added, "{text}");
    caller.get("a")?;
    caller.put("w", "2")?;
    Ok(())
}

#[test]
fn keys_of_json_web_tokens_must_belong_together() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    for (method, generate) in [
        ("RS256", "genrsa -out NAME.key 2048"),
        ("ES384", "ecparam -name secp384r1 -genkey -noout -out NAME.key"),
        ("ES512", "ecparam -name secp521r1 -genkey -noout -out NAME.key"),
        ("EdDSA", "genpkey -algorithm ed25519 -out NAME.key"),
    ] {
        key_files(folder, "a", generate)?;
        key_files(folder, "b", generate)?;
        let flags = jwt_flags(folder, method, "priv-key=a.key,pub-key=b.pub");
        let started = Cluster::start_in_memory(&Program::kvd()?, 1, &flags);
        let said = format!("{:#}", started.err().context(method)?);
        ensure!(said.contains("do not belong together"), "{method}: {said}");
    }
    Ok(())
}
