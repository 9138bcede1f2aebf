//! If the leader's process ended, it is replaced at once; if it only hangs, members wait for the election timeout.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_proto::etcdserverpb::MoveLeaderRequest;
use kvd_tests::fault::caller::Caller;

/// Milliseconds that members wait for a silent leader.
const ELECTION_MS: u64 = 10_000;

/// Less than this means that members did not wait for the timeout.
const SOON: Duration = Duration::from_millis(ELECTION_MS / 2);

fn patient_cluster() -> Result<Cluster> {
    let flags =
        ["--heartbeat-interval=400".to_owned(), format!("--election-timeout={ELECTION_MS}")];
    Cluster::start_in_memory(&Program::kvd()?, 3, &flags)
}

#[test]
fn a_killed_leader_is_followed_long_before_an_election_timeout() -> Result<()> {
    let mut cluster = patient_cluster()?;
    let caller = Caller::new(&cluster.endpoints())?;
    for round in 0..6 {
        caller.put("k", format!("before {round}"))?;
        let leader = caller.leader()?;
        let begin = Instant::now();
        cluster.member(leader).kill()?;
        caller.put("k", format!("after {round}"))?;
        let took = begin.elapsed();
        eprintln!("a write was acknowledged {took:?} after the leader was killed");
        ensure!(took < SOON, "the next write took {took:?}");
        cluster.member(leader).restart()?;
    }
    caller.ensure_same_hashes()
}

#[test]
fn a_leader_that_hangs_is_waited_for() -> Result<()> {
    let cluster = patient_cluster()?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "before")?;
    let leader = caller.leader()?;
    let term = caller.status(cluster.members()[leader].client_url())?.raft_term;
    let leading = &cluster.members()[leader];
    leading.pause()?;
    // Longer than members take to notice that a process ended.
    wait::let_pass(Duration::from_millis(ELECTION_MS / 5));
    leading.resume()?;
    caller.put("k", "after")?;
    let now = caller.status(leading.client_url())?;
    ensure!(now.raft_term == term && caller.leader()? == leader, "it was replaced: {now:?}");
    Ok(())
}

/// A member that stands still for a while looks to its leader like one with a slow disk.
#[test]
fn leadership_moves_to_a_slow_member_while_writes_go_on() -> Result<()> {
    let cluster = patient_cluster()?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "before")?;
    let leader = caller.leader()?;
    let slow = (leader + 1) % 3;
    let (leading, target) = (cluster.members()[leader].client_url(), &cluster.members()[slow]);
    let target_id = caller.status(target.client_url())?.header.context("no header")?.member_id;
    caller.ensure_same_hashes()?;
    target.pause()?;
    caller.run(async |client| {
        let client = client.at(leading)?;
        client.put("k", "missed").await?;
        let writes = async {
            let begin = Instant::now();
            // Longer than one offer of leadership lasts.
            while begin.elapsed() < Duration::from_millis(ELECTION_MS / 3) {
                client.with_timeout(SOON).put("k", "meanwhile").await?;
            }
            target.resume()
        };
        let patient = client.with_timeout(4 * SOON);
        let moved = async { Ok(patient.move_leader(MoveLeaderRequest { target_id }).await?) };
        tokio::try_join!(moved, writes)
    })?;
    ensure!(caller.leader()? == slow, "another member leads");
    Ok(())
}

/// etcd's request timeout with default flags is 7 s: 5 s and two election timeouts.
#[test]
fn requests_without_a_quorum_time_out_as_in_etcd() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let alone = cluster.endpoints().remove(0);
    cluster.member(1).kill()?;
    cluster.member(2).kill()?;
    wait::until("m0 names no leader", || Ok(caller.status(&alone)?.leader == 0))?;
    let read = || caller.raw_get(&alone, "k", false).map(drop);
    let write = || caller.raw_put(&alone, "k", Vec::new()).map(drop);
    for call in [&read as &dyn Fn() -> _, &write] {
        let begun = Instant::now();
        let (result, took) = (call(), begun.elapsed());
        ensure!(result.is_err() && took < Duration::from_secs(14), "{result:?} after {took:?}");
    }
    Ok(())
}
