//! Which member leads, and what clients get while that changes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::MoveLeaderRequest;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use tonic::{Code, Status};

/// Two servers and a small third voter: whichever server fails, the other one leads.
#[test]
fn a_member_that_avoids_leadership_gives_it_away() -> Result<()> {
    const SMALL: usize = 2;
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    cluster.member(SMALL).kill()?;
    cluster.member(SMALL).arguments_mut().push("--avoid-leadership".to_owned());
    cluster.member(SMALL).restart()?;
    let server_that_leads =
        || wait::some("a server leads", || Ok(Some(caller.leader()?).filter(|at| *at != SMALL)));
    // Chance would decide whether an election ever makes the small member the leader.
    let small = cluster.members()[SMALL].client_url();
    let target_id = caller.status(small)?.header.context("no header")?.member_id;
    // The leader refuses until the restarted member has answered it.
    wait::ok("leadership moves", || {
        let leading = cluster.members()[server_that_leads()?].client_url();
        Ok(caller.run(async |client| {
            client.at(leading)?.move_leader(MoveLeaderRequest { target_id }).await
        })?)
    })?;
    for round in 0..4 {
        let leader = server_that_leads()?;
        cluster.member(leader).kill()?;
        caller.put("k", format!("after {round}"))?;
        ensure!(server_that_leads()? != leader, "it is dead");
        cluster.member(leader).restart()?;
    }
    caller.ensure_same_hashes()
}

/// The errors of a change of leader that kube-apiserver and etcd's Go client know by code and text.
const KNOWN: [(Code, &str); 8] = [
    (Code::Unavailable, "etcdserver: no leader"),
    (Code::Unavailable, "etcdserver: leader changed"),
    (Code::Unavailable, "etcdserver: server stopped"),
    (Code::Unavailable, "etcdserver: request timed out"),
    (Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure"),
    (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost"),
    (
        Code::Unavailable,
        "etcdserver: request timed out, waiting for the applied index took too long",
    ),
    (Code::DeadlineExceeded, "context deadline exceeded"),
];

#[test]
fn members_send_only_etcds_errors_while_leaders_are_killed() -> Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let (calls, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let call = |endpoint: &str| {
        let mut errors = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            errors.extend(caller.raw_put(endpoint, "k", Vec::new()).err());
            errors.extend(caller.raw_get(endpoint, "k", false).err());
            calls.fetch_add(1, Ordering::Relaxed);
        }
        errors
    };
    let calls_go_on = || {
        let goal = calls.load(Ordering::Relaxed) + 100;
        wait::until("calls go on", || Ok(calls.load(Ordering::Relaxed) >= goal))
    };
    let errors = std::thread::scope(|scope| {
        let clients: Vec<_> = endpoints.iter().map(|at| scope.spawn(|| call(at))).collect();
        let killed = (0..3).try_for_each(|_| {
            calls_go_on()?;
            let leader = caller.leader()?;
            cluster.member(leader).kill()?;
            caller.leader()?;
            cluster.member(leader).restart()
        });
        is_over.store(true, Ordering::Relaxed);
        let errors = clients.into_iter().flat_map(|it| it.join().expect("no client panics"));
        killed.map(|()| errors.collect::<Vec<Status>>())
    })?;
    ensure!(!errors.is_empty(), "no call noticed a kill");
    // An error with a source is the client's own, about a connection.
    let sent = errors.iter().filter(|status| std::error::Error::source(status).is_none());
    let unknown: Vec<_> = sent.filter(|it| !KNOWN.contains(&(it.code(), it.message()))).collect();
    ensure!(unknown.is_empty(), "{unknown:#?}");
    Ok(())
}
