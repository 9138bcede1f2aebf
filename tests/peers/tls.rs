//! Encrypted connections, with certificates as kubeadm makes them: real clients, and refusals like those of a real etcd.

use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::pki::{CLIENT, Encrypted, Pki};
use kvd_tls::issue::{Authority, Issued, Order};
use kvd_tls::{Certificate, Source};

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[test]
fn kubeadms_command_line_starts_members_and_a_learner_joins() -> anyhow::Result<()> {
    let etcdctl = Etcd::V3_5.program("etcdctl")?;
    let mut encrypted = Encrypted::start(&Program::kvd()?, 3, &[])?;
    let ask = |encrypted: &Encrypted, arguments: &[&str]| {
        let output = encrypted.ctl(&etcdctl, CLIENT, arguments)?;
        ensure!(output.status.success(), "{arguments:?}: {}", text(&output));
        Ok(text(&output))
    };
    ask(&encrypted, &["put", "a", "1"])?;
    let place = encrypted.spare.clone();
    let urls = format!("--peer-urls={}", place.peer_url());
    let added = ask(&encrypted, &["member", "add", "m3", "--learner", &urls])?;
    let id = added.split_whitespace().nth(1).context("an id")?.to_owned();
    let flags = encrypted.pki.flags();
    let learner = encrypted.cluster.join(&place, &[0, 1, 2], &flags)?;
    encrypted.cluster.members()[learner].wait_ready()?;
    wait::until("m3 is promoted", || {
        Ok(encrypted.ctl(&etcdctl, CLIENT, &["member", "promote", &id])?.status.success())
    })?;
    let caller = Caller::with(encrypted.pki.options(&encrypted.cluster.endpoints()))?;
    wait::until("m3 votes", || Ok(!caller.status(&place.client_url())?.is_learner))?;
    // After this, every member lists the new member's address.
    caller.ensure_same_hashes()?;
    let health = ask(&encrypted, &["endpoint", "health", "--cluster"])?;
    ensure!(health.matches("is healthy").count() == 4, "{health}");
    let unexpected = encrypted.cluster.unexpected_log_lines(&[]);
    ensure!(unexpected.is_empty(), "{unexpected:#?}");
    Ok(())
}

/// Makes clients that must be refused: `expired`, `early`, `revoked`, `server-only` and `stranger`.
fn bad_clients(pki: &Pki) -> anyhow::Result<()> {
    let read = |name: &str| std::fs::read_to_string(pki.file(name));
    let authority = Authority::open(Issued { certificate: read("ca.crt")?, key: read("ca.key")? })?;
    let other = Authority::create("other-ca", 9)?;
    let client = Order {
        common_name: "client".to_owned(),
        for_client: true,
        days: 0..9,
        ..Order::default()
    };
    let server = Order { for_server: true, for_client: false, ..client.clone() };
    for (name, by, order) in [
        ("expired", &authority, Order { days: -9..-1, ..client.clone() }),
        ("early", &authority, Order { days: 2..9, ..client.clone() }),
        ("server-only", &authority, server),
        ("stranger", &other, client.clone()),
        ("revoked", &authority, client),
    ] {
        let issued = by.issue(&order)?;
        std::fs::write(pki.file(&format!("{name}.crt")), issued.certificate)?;
        std::fs::write(pki.file(&format!("{name}.key")), issued.key)?;
    }
    let revoked = Certificate::read(&Source::File(pki.file("revoked.crt")))?;
    let serials = revoked.into_iter().map(|certificate| certificate.serial);
    std::fs::write(pki.file("revoked.crl"), authority.revoke(serials, 9)?)?;
    std::fs::write(pki.file("other-ca.crt"), &other.own().certificate)?;
    Ok(())
}

/// Clients, and what a member of kvd and kvctl say of them.
const REFUSALS: [(&str, &str, &str); 6] = [
    ("", "has no certificate", "demands a client certificate"),
    ("expired", "expired at", "has expired"),
    ("early", "is valid only from", "the server refused the client certificate"),
    ("revoked", "in the revocation list", "was revoked"),
    ("server-only", "lacks clientAuth", "the server refused the client certificate"),
    ("stranger", "was signed by other-ca", "does not trust the authority"),
];

#[test]
fn the_same_clients_are_refused_as_by_etcd_and_both_ends_say_why() -> anyhow::Result<()> {
    let etcdctl = Etcd::V3_5.program("etcdctl")?;
    let start = |program: &Program| -> anyhow::Result<Encrypted> {
        let mut encrypted = Encrypted::start(program, 1, &[])?;
        bad_clients(&encrypted.pki)?;
        let list = format!("--client-crl-file={}", encrypted.pki.file("revoked.crl").display());
        encrypted.cluster.member(0).arguments_mut().push(list);
        encrypted.cluster.member(0).restart()?;
        Ok(encrypted)
    };
    let (ours, theirs) = (start(&Program::kvd()?)?, start(&Program::etcd()?)?);
    let kvctl = programs::kvctl()?;
    let quick = ["--dial-timeout=700ms", "--command-timeout=700ms", "get", "a"];
    let ends = |encrypted: &Encrypted, client: &str, more: &[&str]| {
        let output = encrypted.ctl(&etcdctl, client, &[more, &quick].concat())?;
        let error = text(&output).lines().last().unwrap_or_default().to_owned();
        anyhow::Ok((output.status.code(), error))
    };
    for client in [CLIENT, "server"] {
        for encrypted in [&ours, &theirs] {
            let patient = ["--dial-timeout=30s", "--command-timeout=30s", "get", "a"];
            let output = encrypted.ctl(&etcdctl, client, &patient)?;
            ensure!(
                output.status.success() && output.stdout.is_empty(),
                "{client}: {}",
                text(&output)
            );
        }
    }
    // On a busy machine, the short timeout may end kvctl before it is refused.
    let says = |client: &str, arguments: &[&str], expected: &str| {
        let said = || ours.ctl(&kvctl, client, arguments).map(|output| text(&output));
        wait::until("kvctl names the cause", || Ok(said()?.contains(expected)))
            .with_context(|| format!("{client}: {:?}", said()))
    };
    let member = &ours.cluster.members()[0];
    for (client, logged, printed) in REFUSALS {
        let (own, expected) = (ends(&ours, client, &[])?, ends(&theirs, client, &[])?);
        ensure!(own.0 != Some(0) && own == expected, "{client}: {own:?}, etcd: {expected:?}");
        member.wait_log(logged).context(client)?;
        says(client, &quick, printed)?;
    }
    let plain = member.client_url().replace("https", "http");
    let plain = format!("--endpoints={plain}");
    let own = ends(&ours, CLIENT, &[&plain])?;
    ensure!(own.0 != Some(0), "without TLS");
    member.wait_log("does not speak TLS")?;
    says(CLIENT, &[&[plain.as_str()], &quick[..]].concat(), "begin the address with https://")?;
    let lines = member.log();
    let refused =
        lines.iter().filter(|line| line.contains("rejected connection on client endpoint"));
    ensure!(refused.clone().all(|line| line.contains("remote_addr")), "{lines:#?}");
    Ok(())
}

#[test]
fn a_member_that_others_do_not_trust_is_told_so() -> anyhow::Result<()> {
    let mut encrypted = Encrypted::start(&Program::kvd()?, 3, &[])?;
    bad_clients(&encrypted.pki)?;
    let stranger = encrypted.pki.file("stranger");
    for argument in encrypted.cluster.member(2).arguments_mut() {
        for (flag, end) in [("--peer-cert-file", "crt"), ("--peer-key-file", "key")] {
            if argument.starts_with(flag) {
                *argument = format!("{flag}={}.{end}", stranger.display());
            }
        }
    }
    encrypted.cluster.member(2).spawn()?;
    let members = encrypted.cluster.members();
    members[0].wait_log("rejected connection on peer endpoint")?;
    members[0].wait_log("was signed by other-ca")?;
    Ok(())
}

/// `--auto-tls` makes keys on the curve P-521.
#[test]
fn certificates_that_etcd_makes_for_itself_are_understood() -> anyhow::Result<()> {
    let etcdctl = Etcd::V3_5.program("etcdctl")?;
    let folder = tempfile::Builder::new().prefix("kvd-test-").tempdir()?;
    let place = Place { encrypted: true, ..Place::new(folder.path().to_owned()) };
    let flags = ["--auto-tls".to_owned(), "--peer-auto-tls".to_owned()];
    let ask = |tool: &Path, cluster: &Cluster, more: &[&str]| {
        let endpoint = format!("--endpoints={}", cluster.endpoints()[0]);
        let mut command = Command::new(tool);
        let output = command.args([endpoint.as_str(), "put", "a", "1"]).args(more).output()?;
        ensure!(output.status.success(), "{}: {}", tool.display(), text(&output));
        anyhow::Ok(())
    };
    let etcd = Cluster::start_at(&Program::etcd()?, vec![place.clone()], &flags)?;
    ask(&programs::kvctl()?, &etcd, &["--insecure-skip-tls-verify"])?;
    let made = etcd.members()[0].data_dir().join("fixtures/client");
    drop(etcd);
    let (certificate, key) = (made.join("cert.pem"), made.join("key.pem"));
    let flags = [
        format!("--cert-file={}", certificate.display()),
        format!("--key-file={}", key.display()),
        "--peer-auto-tls".to_owned(),
    ];
    // The certificate is valid for this address only.
    let place = Place { folder: folder.path().join("kvd"), ..place };
    let kvd = Cluster::start_at(&Program::kvd()?, vec![place], &flags)?;
    let trusted = format!("--cacert={}", certificate.display());
    for tool in [etcdctl, programs::kvctl()?] {
        ask(&tool, &kvd, &[&trusted])?;
    }
    Ok(())
}

#[test]
fn a_certificate_names_the_user() -> anyhow::Result<()> {
    let encrypted = Encrypted::start(&Program::kvd()?, 1, &[])?;
    let owner = "kube-etcd-healthcheck-client";
    let caller = Caller::with(encrypted.pki.options(&encrypted.cluster.endpoints()))?;
    caller.put("a", "1")?;
    let kvctl = programs::kvctl()?;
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
