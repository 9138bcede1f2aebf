//! Thousands of leases end together while one client writes and another watches.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use kvd_client::prefix_end;
use kvd_client::proto::etcdserverpb::watch_client::WatchClient;
use kvd_client::proto::etcdserverpb::watch_request::RequestUnion;
use kvd_client::proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, WatchCreateRequest, WatchRequest,
};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::lease::at;
use kvd_tests::fault::steady;

/// At etcd's rate, so many leases take as many milliseconds.
const LEASES: u16 = 8_000;

/// Time from the first grant until the leases are due.
const TTL: Duration = Duration::from_secs(20);

/// Clients that grant at the same time.
const LANES: u16 = 64;

const PREFIX: &str = "leased/";

/// A client's puts must not wait for the end of other clients' leases; etcd does not promise that. `kvbench lease-expiry`
/// measures the exact figures, with a release build.
#[test]
fn a_mass_expiry_is_quick_and_does_not_stall_writes() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &steady())?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let leader = caller.leader()?;
    let due = Instant::now() + TTL;
    grant_all(&caller, &endpoints[leader], due)?;
    let next_revision = caller.put("k", "v")? + 1;
    let follower = endpoints[(leader + 1) % 3].clone();
    let watcher = std::thread::spawn(move || watch_ends(&follower, next_revision));
    let (mut quiet, mut busy) = (Vec::new(), Vec::new());
    while !watcher.is_finished() {
        let begun = Instant::now();
        caller.put("k", "v")?;
        if begun < due { &mut quiet } else { &mut busy }.push(begun.elapsed());
    }
    let (first, last) = watcher.join().ok().context("the watcher panicked")??;
    ensure!(quiet.len() >= 100, "granting was too slow to compare");
    ensure!(first >= due, "a lease ended {:?} early", due - first);
    let (took, quiet, busy) = (last - due, p99(&mut quiet), p99(&mut busy));
    eprintln!("all ended in {took:?}; p99 of puts {quiet:?} quiet, {busy:?} meanwhile");
    ensure!(took < Duration::from_millis(LEASES.into()), "no faster than etcd");
    // Test machines are noisy, but a real stall would be much longer.
    ensure!(busy < quiet * 3 + Duration::from_millis(50), "writes stalled");
    Ok(())
}

/// Grants leases with one key each, which all expire in the second after `due`.
fn grant_all(caller: &Caller, endpoint: &str, due: Instant) -> anyhow::Result<()> {
    let leases = at(caller, endpoint)?;
    caller.run(|client| async move {
        let lanes = (1..=LANES).map(async |lane| {
            for id in (lane..=LEASES).step_by(LANES.into()).map(i64::from) {
                let ttl = due.saturating_duration_since(Instant::now()).as_secs().cast_signed() + 1;
                leases.clone().lease_grant(LeaseGrantRequest { ttl, id }).await?;
                let key = format!("{PREFIX}{id}").into();
                client.put_request(PutRequest { key, lease: id, ..Default::default() }).await?;
            }
            anyhow::Ok(())
        });
        try_join_all(lanes).await.map(drop)
    })
}

/// Waits until all keys are deleted, each at a revision of its own. Returns when the first and the last event arrived.
fn watch_ends(endpoint: &str, start_revision: i64) -> anyhow::Result<(Instant, Instant)> {
    Caller::new(&[endpoint.to_owned()])?.run(|client| async move {
        let (key, range_end) = (PREFIX.into(), prefix_end(PREFIX.as_bytes()));
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([request]).chain(stream::pending());
        let mut responses = WatchClient::new(client.channel()).watch(requests).await?.into_inner();
        let (mut revisions, mut first) = (Vec::new(), None);
        while revisions.len() < LEASES.into() {
            let response = tokio::time::timeout(TTL + TIMEOUT, responses.message()).await??;
            for event in response.context("the watch ended")?.events {
                first.get_or_insert_with(Instant::now);
                revisions.push(event.kv.context("an event has a key")?.mod_revision);
            }
        }
        ensure!(revisions.is_sorted_by(|a, b| a < b), "two leases ended at one revision");
        Ok((first.context("no lease ended")?, Instant::now()))
    })
}

fn p99(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    times.get(times.len() * 99 / 100).copied().unwrap_or_default()
}
