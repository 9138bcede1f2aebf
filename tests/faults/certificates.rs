//! While clients write and watch, all certificates of a cluster are replaced, with the authority that signed them, and a
//! cluster without encryption gets it. Nothing is lost and no request fails.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::{MemberUpdateRequest, WatchCreateRequest};
use kvd_client::{Options, Tls, Update, prefix_end};
use kvd_tests::cluster::process::{Cluster, Place, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Load, Shape};
use kvd_tests::pki::Pki;
use kvd_tests::tools;

use crate::members::steady;

/// How long the watcher may take to get the next event.
const PATIENCE: Duration = Duration::from_secs(30);

/// Keys that the load writes.
const PREFIX: &str = "certified/";

fn tls(folder: &Path, action: &[&str]) -> Result<()> {
    let output = Command::new(tools::kvctl()?)
        .arg("tls")
        .args(action)
        .args(["--output", "."])
        .arg("cluster.yaml")
        .current_dir(folder)
        .output()?;
    ensure!(output.status.success(), "{action:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// The flags of a member; it reads the files where `kvctl tls` writes them.
fn flags(folder: &Path, name: &str) -> Vec<String> {
    let file = |name_of_file: &str| folder.join(name).join("pki/etcd").join(name_of_file);
    let mut flags = steady();
    for (kind, pair) in [("", "server"), ("peer-", "peer")] {
        flags.push(format!("--{kind}cert-file={}", file(&format!("{pair}.crt")).display()));
        flags.push(format!("--{kind}key-file={}", file(&format!("{pair}.key")).display()));
        flags.push(format!("--{kind}trusted-ca-file={}", file("ca.crt").display()));
    }
    flags
}

fn options(folder: &Path, endpoints: Vec<String>) -> Options {
    let pki = folder.join("apiserver/pki");
    let client = pki.join("apiserver-etcd-client.crt");
    let tls = Tls::new()
        .ca_file(pki.join("etcd/ca.crt"))
        .identity_files(&client, client.with_extension("key"));
    Options::new(endpoints).tls(tls)
}

/// Waits until each member uses its new files, and then restarts it, so that all its connections are new.
fn take_over(cluster: &mut Cluster, load: &Load) -> Result<()> {
    for member in cluster.members() {
        // Since its last start.
        member.wait_log("certificates have changed: new connections use them")?;
    }
    for member in 0..cluster.members().len() {
        load.wait_acknowledged(100)?;
        ensure!(cluster.member(member).terminate()?.success(), "member {member}");
        cluster.member(member).restart()?;
    }
    load.wait_acknowledged(100)
}

#[test]
fn certificates_and_their_authority_are_replaced_and_nobody_notices() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = |_| Place { encrypted: true, ..Place::new(folder.path().to_owned()) };
    let places: Vec<Place> = (0..3).map(place).collect();
    let members = places.iter().enumerate();
    let members =
        members.map(|(at, place)| format!("- {{name: m{at}, address: {}}}\n", place.address));
    let text = format!("certificates: /pki/etcd\nmembers:\n{}", members.collect::<String>());
    std::fs::write(folder.path().join("cluster.yaml"), text)?;
    tls(folder.path(), &["init"])?;
    let flags = |name: &str| flags(folder.path(), name);
    let mut cluster = Cluster::start_each(&Program::kvd()?, places, flags)?;
    let options = options(folder.path(), cluster.endpoints());
    let caller = Caller::with(options.clone())?;
    let everything = WatchCreateRequest {
        key: PREFIX.into(),
        range_end: prefix_end(PREFIX.as_bytes()),
        ..WatchCreateRequest::default()
    };
    let mut watch = caller.run(|client| async move { client.watch(everything).await })?;
    let shape = Shape { prefix: PREFIX.to_owned(), writers: 4, value_bytes: 100 };
    let load = Load::with(options, shape)?;
    for action in [&["rotate"][..], &["rotate", "--ca"], &["rotate"]] {
        load.wait_acknowledged(100)?;
        tls(folder.path(), action)?;
        take_over(&mut cluster, &load).with_context(|| format!("{action:?}"))?;
    }
    let ledger = load.stop()?;
    let failed = (ledger.refused(), ledger.unknown());
    ensure!(failed == (0, 0), "refused, and with an unknown outcome: {failed:?}");
    let (found, revision) = caller.all(&cluster.endpoints()[0], PREFIX)?;
    ledger.ensure_holds(&found, revision)?;
    let mut seen = Vec::new();
    while seen.len() < found.len() {
        let update =
            caller.run(|_| async { tokio::time::timeout(PATIENCE, watch.next()).await })?;
        if let Update::Events { events, .. } = update.context("the watch ended")?? {
            seen.extend(events.into_iter().flat_map(|event| event.kv).map(|kv| kv.mod_revision));
        }
    }
    ensure!(seen.into_iter().eq(2..=revision), "the watcher missed events");
    caller.ensure_same_hashes()
}

/// Which kinds of URLs members listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ports {
    Plain,
    Both,
    Encrypted,
}

impl Ports {
    /// The URLs of a member; encrypted ports have other numbers.
    fn urls(self, address: &str, plain: u16, encrypted: u16) -> String {
        let (plain, encrypted) =
            (format!("http://{address}:{plain}"), format!("https://{address}:{encrypted}"));
        match self {
            Self::Plain => plain,
            Self::Both => format!("{plain},{encrypted}"),
            Self::Encrypted => encrypted,
        }
    }
}

/// Restarts each member in turn with these ports.
fn listen(cluster: &mut Cluster, addresses: &[String], pki: &Pki, ports: Ports) -> Result<()> {
    for (member, address) in addresses.iter().enumerate() {
        let arguments = cluster.member(member).arguments_mut();
        // If a flag is given twice, the last one counts.
        arguments.push(format!("--listen-peer-urls={}", ports.urls(address, 2380, 2480)));
        for flag in ["--listen-client-urls", "--advertise-client-urls"] {
            arguments.push(format!("{flag}={}", ports.urls(address, 2379, 2479)));
        }
        arguments.extend(pki.flags());
        ensure!(cluster.member(member).terminate()?.success(), "member {member}");
        cluster.member(member).restart()?;
    }
    Ok(())
}

/// Tells the cluster where its members are reached.
fn move_peers(caller: &Caller, addresses: &[String], ports: Ports) -> Result<()> {
    let members = caller.run(|client| async move { client.member_list().await })?.members;
    for member in members {
        let number: usize = member.name.trim_start_matches('m').parse()?;
        let peer_ur_ls = vec![ports.urls(&addresses[number], 2380, 2480)];
        let update = MemberUpdateRequest { id: member.id, peer_ur_ls };
        caller.run(|client| async move { client.member_update(update).await })?;
    }
    Ok(())
}

#[test]
fn a_running_cluster_is_encrypted_and_decrypted_without_a_stop() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let places: Vec<Place> = (0..3).map(|_| Place::new(folder.path().to_owned())).collect();
    let pki = Pki::new(&places.iter().map(|place| place.address).collect::<Vec<_>>())?;
    let addresses: Vec<String> = places.iter().map(|place| place.address.to_string()).collect();
    let mut cluster = Cluster::start_at(&Program::kvd()?, places, &steady())?;
    let all = |ports: Ports| addresses.iter().map(move |one| ports.urls(one, 2379, 2479));
    let endpoints: Vec<String> = all(Ports::Plain).chain(all(Ports::Encrypted)).collect();
    let caller = Caller::with(pki.options(&endpoints))?;
    let shape = Shape { prefix: PREFIX.to_owned(), writers: 4, value_bytes: 100 };
    let load = Load::with(pki.options(&endpoints), shape)?;
    for end in [Ports::Encrypted, Ports::Plain] {
        load.wait_acknowledged(100)?;
        listen(&mut cluster, &addresses, &pki, Ports::Both)?;
        move_peers(&caller, &addresses, end)?;
        load.wait_acknowledged(100)?;
        listen(&mut cluster, &addresses, &pki, end)?;
        load.wait_acknowledged(100)?;
    }
    let ledger = load.stop()?;
    let failed = (ledger.refused(), ledger.unknown());
    ensure!(failed == (0, 0), "refused, and with an unknown outcome: {failed:?}");
    let (found, revision) = caller.all(&endpoints[0], PREFIX)?;
    ledger.ensure_holds(&found, revision)
}
