//! Scenarios that a simpler design would fail, as real runs.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kvd_client::prefix_end;
use kvd_client::proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, RangeRequest};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::bulk::fill;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::short_log;
use kvd_tests::values::noise;

use crate::faults::start::damage_states;

/// Ten times as long as an idle log waits before it records the committed position.
const IDLE_FOR_SURE: Duration = Duration::from_secs(1);

/// After a power cut in the rack, two of three members find their checkpoints broken. Both need a state before they can
/// take part, so there is no leader; the third member must send its state without one.
#[test]
fn two_broken_states_of_three_heal_without_a_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &short_log())?;
    let caller = Caller::new(&cluster.endpoints())?;
    for number in 0..50 {
        caller.put(&format!("k{number}"), noise(5_000))?;
    }
    caller.ensure_same_hashes()?;
    for member in 0..3 {
        cluster.member(member).kill()?;
    }
    for broken in [1, 2] {
        damage_states(cluster.members()[broken].data_dir())?;
    }
    for member in [1, 2, 0] {
        cluster.member(member).spawn()?;
    }
    for member in cluster.members() {
        member.wait_ready()?;
    }
    for broken in [1, 2] {
        cluster.members()[broken].wait_log("fetching the state from a peer")?;
        let kv = Caller::new(&cluster.endpoints()[broken..=broken])?.get("k49")?;
        ensure!(kv.is_some_and(|kv| kv.value.len() == 5_000), "m{broken} is not healed");
    }
    caller.put("after", "healing")?;
    caller.ensure_same_hashes()
}

/// A member that lost its disk starts before the others can refuse it. Members that knew its old data directory neither
/// vote for it nor accept its vote. Otherwise it could form a majority that lacks acknowledged writes.
#[test]
fn a_member_without_its_disk_makes_no_majority() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    caller.put("k", "acknowledged")?;
    caller.ensure_same_hashes()?;
    for member in 0..3 {
        cluster.member(member).kill()?;
    }
    fs::remove_dir_all(cluster.members()[1].data_dir())?;
    cluster.member(1).spawn()?;
    // Its questions to the peers had no answer, so it takes itself for a founder.
    cluster.members()[1].wait_log("waits for a quorum of its founding members")?;
    cluster.member(2).spawn()?;
    let other = Caller::new(&endpoints[2..])?;
    wait::ok("m2 answers", || other.status(&endpoints[2]))
        .with_context(|| cluster.members()[2].tail())?;
    // Seven seconds each, long enough for an election.
    for member in [1, 2] {
        let reply = other.raw_put(&endpoints[member], "k", b"two of three".to_vec());
        ensure!(reply.is_err(), "m{member} took a write: {reply:?}");
        ensure!(other.status(&endpoints[2])?.leader == 0, "m2 has a leader");
    }
    cluster.member(0).spawn()?;
    let healthy = Caller::new(&[endpoints[0].clone(), endpoints[2].clone()])?;
    let kv = healthy.get("k")?.context("the write is lost")?;
    ensure!(kv.value == "acknowledged", "the write is lost: {kv:?}");
    healthy.put("k", "m0 and m2")?;
    let reply = healthy.raw_put(&endpoints[1], "k", b"m1".to_vec());
    ensure!(reply.is_err(), "m1 took part again: {reply:?}");
    Ok(())
}

/// A client requests a large range and stops reading. The member keeps no history for it: if the rest is compacted
/// meanwhile, the stream ends with that error.
#[test]
fn a_stream_that_nobody_reads_keeps_no_history() -> anyhow::Result<()> {
    const VALUE_BYTES: usize = 10_000;
    const KEYS: usize = 5_000;
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let revision = fill(&caller, "r/", KEYS, VALUE_BYTES)?;
    caller.run(|client| async move {
        let request = RangeRequest {
            key: "r/".into(),
            range_end: prefix_end(b"r/"),
            serializable: true,
            ..Default::default()
        };
        let mut stream = client.range_stream(request).await?;
        let mut keys = stream.next().await?.context("no piece")?.kvs.len();
        ensure!(keys > 0 && keys < KEYS, "{keys} keys in the first piece");
        // Changes the keys, and compacts everything that the stream still has to send.
        client
            .delete_range(DeleteRangeRequest {
                key: "r/".into(),
                range_end: prefix_end(b"r/"),
                ..Default::default()
            })
            .await?;
        client.compact(CompactionRequest { revision: revision + 1, physical: true }).await?;
        loop {
            match stream.next().await {
                Ok(Some(piece)) => keys += piece.kvs.len(),
                Ok(None) => anyhow::bail!("all {keys} keys were kept for a client that slept"),
                Err(error) => {
                    let text = error.to_string();
                    ensure!(text.contains("required revision has been compacted"), "{text}");
                    ensure!(keys < KEYS, "refused after the end");
                    return Ok(());
                }
            }
        }
    })
}

/// A member that starts alone must not give older answers than before. No other member can tell it what is committed,
/// so it recorded that while it was idle, and answers only after applying that much.
#[test]
fn a_member_alone_remembers_what_it_answered() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let revision = fill(&caller, "k", 20_000, 10)?;
    caller.raw_get(&endpoints[0], "k", false)?;
    cluster.member(1).kill()?;
    cluster.member(2).kill()?;
    wait::until("m0 names no leader", || Ok(caller.status(&endpoints[0])?.leader == 0))?;
    wait::let_pass(IDLE_FOR_SURE);
    cluster.member(0).kill()?;
    cluster.member(0).spawn()?;
    let first = wait::ok("m0 answers", || Ok(caller.raw_get(&endpoints[0], "k", true)?))?;
    let at = first.header.unwrap_or_default().revision;
    ensure!(at == revision, "answered at {revision} before its restart, at {at} after it");
    Ok(())
}
