//! Linearizable reads through a follower.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::many_threads;
use kvd_tests::fault::metrics::metric;

const READS: u64 = 1_000;

/// With three members, the follower and the leader are a majority, so the read need not wait for the third.
#[test]
fn a_follower_and_the_leader_are_enough_for_a_read() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &many_threads())?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    caller.put("a", "b")?;
    let leader = caller.leader()?;
    let follower = Caller::new(&endpoints[(leader + 1) % 3..][..1])?;
    let third = caller.status(&endpoints[(leader + 2) % 3])?.header.context("no header")?.member_id;
    let name = format!("etcd_network_peer_sent_bytes_total{{To=\"{third:x}\"}}");
    let sent = || metric(&endpoints[leader], &name)?.context("the leader is gone");
    let (begun, before) = (Instant::now(), sent()?);
    for _ in 0..READS {
        ensure!(follower.get("a")?.is_some());
    }
    let more = sent()? - before;
    // A heartbeat has about forty bytes. Regular heartbeats and reports take less than 1,000 bytes a second.
    let seconds = begun.elapsed().as_secs();
    ensure!(more < 10 * READS + 1000 * seconds, "{more} bytes for {READS} reads in {seconds} s");
    Ok(())
}
