//! The limit on entries that wait to be applied. Writes must arrive while one long entry is applied, so this test needs
//! an idle machine.

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::PutRequest;
use kvd_client::proto::etcdserverpb::kv_client::KvClient;
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::fault::bulk::{delete_all, fill};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::metric;
use tokio::task::JoinSet;
use tonic::transport::Channel;

/// Clients continue to write while one entry is applied. The number of entries that wait to be applied is limited:
/// further writes get the error "too many requests", and are never proposed.
#[test]
fn what_waits_to_be_applied_is_bounded() -> anyhow::Result<()> {
    /// Limit for entries that are committed but not applied.
    const GAP: u64 = 5_000;
    const PUTS: usize = 6_000;
    /// Puts that are started before other tasks get their turn.
    const AT_ONCE: usize = 500;
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let mut keys = 100_000;
    loop {
        fill(&caller, "many/", keys, 1)?;
        let deleting = {
            let endpoints = endpoints.clone();
            std::thread::spawn(move || delete_all(&Caller::new(&endpoints)?, "many/"))
        };
        while !deleting.is_finished() && unapplied(&endpoints[0])? == 0 {}
        let putting = {
            let endpoints = endpoints.clone();
            let puts = put_at_once(endpoints[0].clone(), PUTS, AT_ONCE);
            std::thread::spawn(move || Caller::new(&endpoints)?.run(|_| puts))
        };
        // All of these puts may be admitted before the first is committed, so another one follows when they wait.
        while !deleting.is_finished() && unapplied(&endpoints[0])? <= GAP {}
        let late = caller.raw_put(&endpoints[0], "late", Vec::new());
        let is_late_refused = late.is_err_and(|it| it.message() == "etcdserver: too many requests");
        let Puts { accepted, refused, unknown } =
            putting.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
        deleting.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
        eprintln!(
            "{keys} keys deleted by one entry; {accepted} puts accepted, {refused} refused, {unknown} unknown"
        );
        let found = caller.all(&endpoints[0], "put/")?.0.len() as u64;
        let expected = accepted..=accepted + unknown;
        ensure!(expected.contains(&found), "{found} puts are there of {expected:?}");
        if refused > 0 || is_late_refused {
            // Puts that timed out behind the entry were admitted too.
            ensure!(found >= GAP / 2, "refused after {found}");
            let late = caller.get("late")?;
            ensure!(!is_late_refused || late.is_none(), "a refused put was applied");
            return Ok(());
        }
        ensure!(keys < 1_000_000, "{accepted} puts were accepted and none refused");
        delete_all(&caller, "put/")?;
        delete_all(&caller, "late")?;
        keys *= 2;
    }
}

/// At most the number of entries that are committed but not applied.
fn unapplied(endpoint: &str) -> anyhow::Result<u64> {
    let committed =
        metric(endpoint, "etcd_server_proposals_committed_total")?.context("no answer")?;
    let applied = metric(endpoint, "etcd_server_proposals_applied_total")?.context("no answer")?;
    Ok(committed.saturating_sub(applied))
}

/// The outcomes of many puts.
#[derive(Default)]
struct Puts {
    accepted: u64,
    /// Refused as too many requests.
    refused: u64,
    /// On a slow machine, they exceeded the request timeout, and may have been carried out.
    unknown: u64,
}

/// Puts this many keys; starts `at_once` at a time, without waiting for answers.
async fn put_at_once(endpoint: String, keys: usize, at_once: usize) -> anyhow::Result<Puts> {
    // h2 closes a connection if more small answers wait to be read than half of the window, at 256 bytes each.
    let window = u32::try_from(1024 * keys)?;
    let endpoint = Channel::from_shared(endpoint)?.initial_connection_window_size(window);
    let channel = endpoint.connect().await?;
    let mut puts = JoinSet::new();
    for number in 0..keys {
        let mut kv = KvClient::new(channel.clone());
        let key = format!("put/{number}").into();
        puts.spawn(async move { kv.put(PutRequest { key, ..Default::default() }).await });
        if number % at_once == 0 {
            tokio::task::yield_now().await;
        }
    }
    let mut ended = Puts::default();
    while let Some(answer) = puts.join_next().await {
        match answer? {
            Ok(_) => ended.accepted += 1,
            Err(status) => match status.message() {
                "etcdserver: too many requests" => ended.refused += 1,
                "etcdserver: request timed out" => ended.unknown += 1,
                _ => anyhow::bail!("{status}"),
            },
        }
    }
    Ok(ended)
}
