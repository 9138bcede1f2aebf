//! While clients write and watch, all certificates of a cluster are replaced, with the authority that signed them.
//! Nothing is lost and no request fails.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::WatchCreateRequest;
use kvd_client::{Options, Tls, Update, prefix_end};
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::programs;
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Load, Shape};
use kvd_tests::fault::steady;

/// Keys that the load writes.
const PREFIX: &str = "certified/";

fn tls(folder: &Path, action: &[&str]) -> Result<()> {
    let output = programs::command(programs::kvctl()?)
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
        load.wait_acknowledged(10)?;
        ensure!(cluster.member(member).terminate()?.success(), "member {member}");
        cluster.member(member).restart()?;
    }
    load.wait_acknowledged(10)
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
        load.wait_acknowledged(10)?;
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
        let update = caller.run(|_| async { tokio::time::timeout(TIMEOUT, watch.next()).await })?;
        if let Update::Events { events, .. } = update.context("the watch ended")?? {
            seen.extend(events.into_iter().flat_map(|event| event.kv).map(|kv| kv.mod_revision));
        }
    }
    ensure!(seen.into_iter().eq(2..=revision), "the watcher missed events");
    caller.ensure_same_hashes()
}
