//! If the leader's process ended, it is replaced at once; if it only hangs, members wait for the election timeout.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kvd_proto::etcdserverpb::MoveLeaderRequest;
use kvd_tests::cluster::process::{Cluster, Program};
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
    std::thread::park_timeout(Duration::from_millis(ELECTION_MS / 5));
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

/// Two servers and a small third voter: whichever server fails, the other one leads.
#[test]
fn a_member_that_avoids_leadership_gives_it_away() -> Result<()> {
    const SMALL: usize = 2;
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    cluster.member(SMALL).kill()?;
    cluster.member(SMALL).arguments_mut().push("--avoid-leadership".to_owned());
    cluster.member(SMALL).restart()?;
    let server_that_leads = || -> Result<usize> {
        let begun = Instant::now();
        loop {
            match caller.leader()? {
                SMALL => ensure!(begun.elapsed() < Duration::from_secs(20), "it still leads"),
                server => return Ok(server),
            }
        }
    };
    // Chance would decide whether an election ever makes the small member the leader.
    let small = cluster.members()[SMALL].client_url();
    let target_id = caller.status(small)?.header.context("no header")?.member_id;
    let begun = Instant::now();
    loop {
        let leading = cluster.members()[server_that_leads()?].client_url();
        let moved = caller.run(async |client| {
            client.at(leading)?.move_leader(MoveLeaderRequest { target_id }).await
        });
        // The leader refuses until the restarted member has answered it.
        let Err(error) = moved else { break };
        ensure!(begun.elapsed() < Duration::from_secs(20), "leadership did not move: {error}");
    }
    for round in 0..4 {
        let leader = server_that_leads()?;
        cluster.member(leader).kill()?;
        caller.put("k", format!("after {round}"))?;
        ensure!(server_that_leads()? != leader, "it is dead");
        cluster.member(leader).restart()?;
    }
    caller.ensure_same_hashes()
}
