//! The Lease service of a cluster. The lab checks how exactly leases end when leaders fail.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use kvd_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvd_client::proto::etcdserverpb::{
    HashRequest, LeaseLeasesRequest, LeaseRevokeRequest, PutRequest,
};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::lease::{KeepAlive, at, grant, look_up, put, txn, wait_gone};
use kvd_tests::fault::steady;
use tokio::time::timeout;
use tonic::{Code, Status};

/// Renews a lease through every member, in order, also with an unknown lease on the stream; then stops, and the lease
/// ends.
#[test]
fn every_member_keeps_a_lease_alive() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &steady())?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    for (at_member, endpoint) in endpoints.iter().enumerate() {
        let id = 100 + i64::try_from(at_member)?;
        grant(&caller, endpoint, id, 8)?;
        put(&caller, &format!("k{at_member}"), id)?;
    }
    let clients: Vec<_> =
        endpoints.iter().map(|endpoint| at(&caller, endpoint)).collect::<Result<_, _>>()?;
    let last = caller.run(|_| async {
        let alive = (100..).zip(clients).map(|(id, leases)| async move {
            let mut alive = KeepAlive::open(leases, true).await?;
            let begun = Instant::now();
            // Longer than its time to live.
            while begun.elapsed() < Duration::from_secs(10) {
                for (asked, seconds) in [(id, 8), (9999, 0), (id, 8)] {
                    let answer = alive.renew(asked).await?;
                    ensure!((answer.id, answer.ttl) == (asked, seconds), "{answer:?}");
                    let revision = answer.header.map_or(0, |header| header.revision);
                    ensure!(revision > 0, "no revision: {answer:?}");
                }
                tokio::time::sleep(Duration::from_millis(400)).await;
            }
            let asked = Instant::now();
            alive.renew(id).await?;
            anyhow::Ok((asked, Instant::now()))
        });
        join_all(alive).await.into_iter().collect::<Result<Vec<_>, _>>()
    })?;
    for (at_member, (asked, last)) in last.into_iter().enumerate() {
        let after = wait_gone(&caller, &format!("k{at_member}"), last)?;
        eprintln!("kept alive at member {at_member}: gone {after:?} after the last renewal");
        // The renewal took effect between its request and its answer.
        ensure!(asked.elapsed() >= Duration::from_millis(7_900), "early: {after:?}");
    }
    // A busy machine may elect twice, which logs a warning; nothing here may log an error.
    let alarming = cluster.unexpected_log_lines(&["\"warn\""]);
    ensure!(alarming.is_empty(), "{alarming:#?}");
    Ok(())
}

/// All keys of a lease are deleted in one revision.
#[test]
fn a_thousand_keys_go_in_one_revision() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &steady())?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let (id, _) = grant(&caller, &endpoints[0], -7, 8)?;
    let key = |number| PutRequest {
        key: format!("k{number:04}").into(),
        lease: id,
        ..Default::default()
    };
    let mut written = 0;
    for some in 0..10 {
        written = txn(&caller, (some * 100..some * 100 + 100).map(key).collect())?;
    }
    let found = look_up(&caller, &endpoints[1], id)??;
    ensure!(found.keys.len() == 1000, "{} keys", found.keys.len());
    wait_gone(&caller, "k0500", Instant::now())?;
    for endpoint in &endpoints {
        caller.get("whether it has applied all")?;
        let (left, revision) = caller.all(endpoint, "k")?;
        ensure!(left.is_empty() && revision == written + 1, "{} at {revision}", left.len());
    }
    let gone = look_up(&caller, &endpoints[2], id)??;
    ensure!((gone.ttl, gone.granted_ttl, gone.id) == (-1, 0, id), "an unknown lease: {gone:?}");
    caller.ensure_same_hashes()
}

/// Unusual requests get etcd's answers and error texts, and Hash is the same on all members.
#[test]
fn odd_requests_are_answered_in_etcds_words() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let mut leases = at(&caller, &endpoints[0])?;
    let refused = |reply: anyhow::Result<(i64, i64)>, code, text: &str| {
        let error = reply.err().context("was accepted")?;
        let status = error.downcast_ref::<Status>().context("is no status")?;
        ensure!((status.code(), status.message()) == (code, text), "{status:?}");
        anyhow::Ok(())
    };
    ensure!(grant(&caller, &endpoints[0], -3, 5000)? == (-3, 5000));
    ensure!(grant(&caller, &endpoints[1], 8, 9_000_000_000)? == (8, 9_000_000_000));
    ensure!(grant(&caller, &endpoints[1], 9, 1000)?.1 == 1000);
    let again = grant(&caller, &endpoints[2], -3, 5);
    refused(again, Code::FailedPrecondition, "etcdserver: lease already exists")?;
    let huge = grant(&caller, &endpoints[2], 10, 9_000_000_001);
    refused(huge, Code::OutOfRange, "etcdserver: too large lease TTL")?;
    for ttl in [0, -1, 1, i64::MIN] {
        ensure!(grant(&caller, &endpoints[0], 0, ttl)?.1 == 2, "not the minimum");
    }
    for id in [0, 4, -4] {
        let revoke = LeaseRevokeRequest { id };
        let status = caller.run(|_| async { leases.lease_revoke(revoke).await }).err();
        let status = status.context("was revoked")?;
        let text = "etcdserver: requested lease not found";
        ensure!((status.code(), status.message()) == (Code::NotFound, text), "{status:?}");
        let found = look_up(&caller, &endpoints[2], id)??;
        ensure!((found.id, found.ttl, found.granted_ttl) == (id, -1, 0), "{found:?}");
        ensure!(found.header.is_some_and(|header| header.revision > 0), "no revision: {found:?}");
    }
    for endpoint in &endpoints {
        // A linearizable read, so that this member has applied the grants.
        caller.raw_get(endpoint, "k", false)?;
        let mut leases = at(&caller, endpoint)?;
        let reply = caller.run(|_| async move { leases.lease_leases(LeaseLeasesRequest {}).await });
        let mut listed: Vec<i64> = reply?.into_inner().leases.iter().map(|one| one.id).collect();
        listed.retain(|id| [-3, 8, 9].contains(id));
        ensure!(listed == [9, -3, 8], "not by remaining time: {listed:?}");
    }
    wait_no_short_leases(&caller, &endpoints)?;
    let hash = |endpoint: &str| -> anyhow::Result<(i64, u32)> {
        caller.raw_get(endpoint, "k", false)?;
        let channel =
            caller.run(|client| async move { client.at(endpoint).map(|at| at.channel()) })?;
        let mut maintenance = MaintenanceClient::new(channel);
        let reply =
            caller.run(|_| async move { maintenance.hash(HashRequest {}).await })?.into_inner();
        Ok((reply.header.context("has a header")?.revision, reply.hash))
    };
    let hashes = endpoints.iter().map(|endpoint| hash(endpoint)).collect::<Result<Vec<_>, _>>()?;
    ensure!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
    caller.put("k", "another")?;
    ensure!(hash(&endpoints[0])?.1 != hashes[0].1, "the hash does not see a change");
    ensure_ends_without_leader(&mut cluster, &caller)
}

/// A stream that requires a leader ends if there is none.
fn ensure_ends_without_leader(cluster: &mut Cluster, caller: &Caller) -> anyhow::Result<()> {
    cluster.member(1).kill()?;
    let leases = at(caller, &cluster.endpoints()[0])?;
    // If it led, the others are electing a leader.
    let mut alive =
        wait::ok("a stream opens", || Ok(caller.run(|_| KeepAlive::open(leases.clone(), true))?))?;
    let begun = Instant::now();
    cluster.member(2).kill()?;
    let ended = caller.run(|_| async { timeout(TIMEOUT, alive.answers.message()).await })?;
    let status = ended.err().context("the stream said something")?;
    let text = "etcdserver: no leader";
    ensure!((status.code(), status.message()) == (Code::Unavailable, text), "{status:?}");
    ensure!(begun.elapsed() >= Duration::from_secs(2), "after {:?}", begun.elapsed());
    Ok(())
}

/// Waits until the leases with the shortest time have ended, so that the state no longer changes.
fn wait_no_short_leases(caller: &Caller, endpoints: &[String]) -> anyhow::Result<()> {
    wait::until("the short leases end", || {
        let mut leases = at(caller, &endpoints[0])?;
        let reply =
            caller.run(|_| async move { leases.lease_leases(LeaseLeasesRequest {}).await })?;
        Ok(reply.into_inner().leases.len() == 3)
    })
}
