//! Members answer heartbeats in time while they do long work.

use std::time::{Duration, Instant};

use anyhow::ensure;
use kvd_client::proto::etcdserverpb::CompactionRequest;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::bulk::{delete_all, fill};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::{forget_log, sent_bytes};
use kvd_tests::fault::short_log;

/// etcd's default election timeout.
const ELECTION: Duration = Duration::from_secs(1);

/// One entry takes longer to apply than an election timeout. Heartbeats continue meanwhile, on the leader and its
/// followers: the cluster has a leader all the time, and the term stays the same.
#[test]
fn an_entry_that_applies_for_longer_than_an_election_deposes_nobody() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let before = caller.status(&endpoints[caller.leader()?])?.raft_term;
    let mut keys = 50_000;
    loop {
        fill(&caller, "many/", keys, 1)?;
        let (begun, mut looks) = (Instant::now(), 0);
        let deleting = {
            let endpoints = endpoints.clone();
            std::thread::spawn(move || delete_all(&Caller::new(&endpoints)?, "many/"))
        };
        while !deleting.is_finished() {
            for endpoint in &endpoints {
                let status = caller.status(endpoint)?;
                let after = begun.elapsed();
                ensure!(status.leader != 0, "{endpoint} knows no leader after {after:?}");
                ensure!(status.raft_term == before, "{endpoint} is in another term: {after:?}");
                looks += 1;
            }
        }
        deleting.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
        let took = begun.elapsed();
        eprintln!("{keys} keys deleted by one entry in {took:?}, {looks} looks");
        if took > 2 * ELECTION {
            break;
        }
        keys *= 2;
    }
    caller.ensure_same_hashes()
}

/// A member receives the whole state and builds it. Meanwhile it answers heartbeats. The third member is gone, so the
/// leader needs its answers for a majority, and for reads.
#[test]
fn a_member_that_takes_a_snapshot_keeps_up_the_majority() -> anyhow::Result<()> {
    const VALUE_BYTES: usize = 2_000;
    const KEYS: usize = 12_000;
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &short_log())?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let leader = caller.leader()?;
    let (away, gone) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.member(away).kill()?;
    let revision = fill(&caller, "k", KEYS, VALUE_BYTES)?;
    // It needs the whole state, because the member is behind the compacted revision.
    let request = CompactionRequest { revision, physical: true };
    caller.run(|client| async move { client.compact(request).await })?;
    forget_log(&endpoints[leader])?;
    let before = sent_bytes(&cluster)?;
    cluster.member(gone).kill()?;
    cluster.member(away).spawn()?;
    let deadline = Instant::now() + TIMEOUT;
    while caller.raw_get(&endpoints[leader], "k", false).is_err() {
        ensure!(Instant::now() < deadline, "no majority: {}", cluster.members()[away].tail());
    }
    let (mut reads, mut longest) = (0, Duration::ZERO);
    let caught_up = |caller: &Caller| {
        let reply = caller.raw_get(&endpoints[away], "k", true);
        reply.is_ok_and(|reply| reply.header.is_some_and(|header| header.revision >= revision))
    };
    while !caught_up(&caller) {
        let begun = Instant::now();
        caller.raw_get(&endpoints[leader], "k", false)?;
        (reads, longest) = (reads + 1, longest.max(begun.elapsed()));
        ensure!(Instant::now() < deadline, "no snapshot: {}", cluster.members()[away].tail());
    }
    let sent = sent_bytes(&cluster)? - before;
    eprintln!("{sent} bytes sent, {reads} reads meanwhile, the longest took {longest:?}");
    ensure!(sent > (KEYS * VALUE_BYTES) as u64, "only {sent} bytes were sent");
    ensure!(longest < 3 * ELECTION, "a read waited for {longest:?}");
    Ok(())
}
