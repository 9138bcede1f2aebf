//! Leases while their leader dies, is frozen and comes back: they never end early, end at most one election late, are
//! never revived, and are never ended by a former leader.

use std::time::{Duration, Instant};

use anyhow::ensure;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::lease::{KeepAlive, at, grant, look_up, put, wait_gone, wait_left};
use kvd_tests::fault::many_threads;

/// How late a lease may end: one election, and the delay of a busy machine.
const LATE: Duration = Duration::from_secs(1 + 3);

/// The leader dies during a lease: the next leader uses the remaining time, not the whole time to live.
#[test]
fn what_is_left_of_a_lease_survives_its_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &many_threads())?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let leader = caller.leader()?;
    let follower = endpoints[(leader + 1) % 3].clone();
    let asked = Instant::now();
    let (id, ttl) = grant(&caller, &follower, 0, 10)?;
    let granted = Instant::now();
    ensure!(id > 0 && ttl == 10, "{id} {ttl}");
    put(&caller, "k", id)?;
    wait_left(&caller, &follower, id, 5)?;
    cluster.member(leader).kill()?;
    // The old leader is dead, so the next answer comes from another one.
    let survivors: Vec<_> =
        endpoints.iter().filter(|one| **one != endpoints[leader]).cloned().collect();
    let elsewhere = Caller::new(&survivors)?;
    let left = loop {
        match look_up(&elsewhere, &survivors[1], id)? {
            Ok(reply) => break reply,
            Err(status) => eprintln!("no leader yet: {status:?}"),
        }
    };
    eprintln!("after the election: {left:?}");
    ensure!((0..=6).contains(&left.ttl) && left.granted_ttl == 10, "{left:?}");
    ensure!(left.keys == ["k".as_bytes()], "{left:?}");
    wait_gone(&elsewhere, "k", granted)?;
    let (least, most) = (asked.elapsed(), granted.elapsed());
    eprintln!("a lease of 10 s ended after {most:?}");
    ensure!(least >= Duration::from_secs(10), "early: {least:?}");
    ensure!(most <= Duration::from_secs(10) + LATE, "late: {most:?}");
    Ok(())
}

/// A leader is frozen for longer than a lease's time, while another one renews it. When it continues, it must not end
/// the lease.
#[test]
fn a_stopped_leader_ends_nothing() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let leader = caller.leader()?;
    grant(&caller, &endpoints[leader], 5, 4)?;
    put(&caller, "k", 5)?;
    let others: Vec<_> =
        endpoints.iter().filter(|one| **one != endpoints[leader]).cloned().collect();
    let elsewhere = Caller::new(&others)?;
    let leases = at(&elsewhere, &others[0])?;
    cluster.members()[leader].pause()?;
    let paused = Instant::now();
    let mut resumed = false;
    let last = elsewhere.run(|_| async {
        let mut alive = KeepAlive::open(leases, false).await?;
        while paused.elapsed() < Duration::from_secs(14) {
            let answer = alive.renew(5).await?;
            ensure!(answer.ttl == 4, "ended after {:?}: {answer:?}", paused.elapsed());
            if !resumed && paused.elapsed() > Duration::from_secs(7) {
                cluster.members()[leader].resume()?;
                resumed = true;
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        Ok(Instant::now())
    })?;
    ensure!(caller.get("k")?.is_some(), "ended although it was renewed");
    let after = wait_gone(&caller, "k", last)?;
    ensure!(after <= Duration::from_secs(4) + LATE, "late: {after:?}");
    Ok(())
}

/// A member restarts alone, and uses the remaining time that was recorded (kubernetes #65497).
#[test]
fn a_restart_does_not_start_a_lease_anew() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    grant(&caller, &endpoints[0], 5, 30)?;
    wait_left(&caller, &endpoints[0], 5, 17)?;
    // Once this write is durable, the earlier note of the remaining time is durable too.
    caller.put("k", "v")?;
    cluster.member(0).kill()?;
    cluster.member(0).restart()?;
    let left = wait_left(&caller, &endpoints[0], 5, 30)?;
    eprintln!("of 30 s, 17 left before the restart: {left}");
    // The recorded time is accurate to ten seconds and one election.
    ensure!((14..=28).contains(&left), "{left}");
    ensure!(left <= 22, "noted once ten seconds were gone: {left}");
    Ok(())
}

/// A client cannot renew without a leader, so time without a leader does not count against the lease.
#[test]
fn time_without_a_leader_does_not_count() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let endpoint = cluster.endpoints().swap_remove(0);
    grant(&caller, &endpoint, 7, 10)?;
    put(&caller, "kept", 7)?;
    let leader = caller.leader()?;
    let others = cluster.members().iter().enumerate().filter(|(at, _)| *at != leader);
    for (_, other) in others.clone() {
        other.pause()?;
    }
    // Longer than the lease's remaining time; no call would show the end of this wait.
    wait::let_pass(Duration::from_secs(14));
    for (_, other) in others {
        other.resume()?;
    }
    let resumed = Instant::now();
    // It takes a moment until the leader notices that it leads again.
    while wait_left(&caller, &endpoint, 7, 10)? <= 5 {
        ensure!(resumed.elapsed() < TIMEOUT, "the time counted");
    }
    let gone = wait_gone(&caller, "kept", resumed)?;
    ensure!(gone > Duration::from_secs(5), "gone after {gone:?}");
    Ok(())
}
