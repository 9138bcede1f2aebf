//! Which requests work without a majority, or with a leader that was frozen, and how the others fail.

use std::time::{Duration, Instant};

use anyhow::ensure;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use tonic::{Code, Status};

/// etcd's request timeout is 7 s with default flags (5 s and two election timeouts). The lab checks the upper limit.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_millis(6_500);

/// A member without the others serves serializable reads; other requests time out with etcd's error text. When the
/// others come back, service resumes by itself.
#[test]
fn a_member_alone_serves_serializable_reads() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "before")?;
    let alone = cluster.endpoints()[0].clone();
    ensure!(caller.raw_get(&alone, "k", false)?.kvs.len() == 1, "m0 has not applied all");
    cluster.member(1).kill()?;
    cluster.member(2).kill()?;

    let reply = caller.raw_get(&alone, "k", true)?;
    ensure!(reply.kvs[0].value == "before", "a serializable read went wrong: {reply:?}");
    // A former leader may still add a write to its log that it cannot commit, so wait until there is no leader.
    wait::until("m0 names no leader", || Ok(caller.status(&alone)?.leader == 0))?;
    let (status, took) = timed(|| caller.raw_get(&alone, "k", false).map(|_| ()))?;
    ensure_is(&status, Code::Unavailable, "etcdserver: request timed out", took)?;
    let (status, took) = timed(|| caller.raw_put(&alone, "k", b"alone".to_vec()).map(|_| ()))?;
    ensure_is(&status, Code::DeadlineExceeded, "context deadline exceeded", took)?;
    let reply = caller.raw_get(&alone, "k", true)?;
    ensure!(reply.kvs[0].value == "before", "a refused write shows: {reply:?}");

    cluster.member(1).spawn()?;
    cluster.member(2).spawn()?;
    caller.put("k", "after")?;
    for endpoint in cluster.endpoints() {
        // The write needed only two members, so the third may still be starting.
        let kv = Caller::new(std::slice::from_ref(&endpoint))?.get("k")?;
        ensure!(kv.as_ref().is_some_and(|kv| kv.value == "after"), "{endpoint} answers {kv:?}");
    }
    Ok(())
}

/// While the leader is frozen, another one takes over. When the old leader continues, it must not answer from its old
/// state.
#[test]
fn a_leader_that_was_stopped_reads_nothing_stale() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    for round in 0..3 {
        let caller = Caller::new(&endpoints)?;
        caller.put("k", format!("before {round}"))?;
        let leader = caller.leader()?;
        let old = endpoints[leader].clone();
        let mut others = endpoints.clone();
        others.remove(leader);
        // Connects before the pause, so that the read is answered the moment the leader continues.
        caller.raw_get(&old, "k", false)?;
        cluster.members()[leader].pause()?;
        let elsewhere = Caller::new(&others)?;
        let begun = Instant::now();
        let revision = put_until_told(&elsewhere, &format!("after {round}"))?;
        eprintln!("another leader took a write after {:?}", begun.elapsed());
        let reader = {
            let old = old.clone();
            std::thread::spawn(move || -> anyhow::Result<_> {
                let caller = Caller::new(std::slice::from_ref(&old))?;
                Ok(caller.raw_get(&old, "k", false))
            })
        };
        cluster.members()[leader].resume()?;
        let direct = caller.raw_get(&old, "k", false);
        let queued = reader.join().map_err(|_| anyhow::anyhow!("the reader panicked"))??;
        for reply in [direct, queued].into_iter().flatten() {
            let at = reply.header.unwrap_or_default().revision;
            ensure!(at >= revision, "stale: at {at} after {revision} was told: {reply:?}");
            ensure!(reply.kvs[0].value == format!("after {round}"), "stale: {reply:?}");
        }
        // In the end, it follows and serves.
        let reply = Caller::new(std::slice::from_ref(&old))?.get("k")?;
        ensure!(reply.is_some_and(|kv| kv.value == format!("after {round}")), "not back");
    }
    Ok(())
}

/// Repeats until a write is acknowledged: one that was forwarded to a frozen leader has an unknown outcome.
fn put_until_told(caller: &Caller, value: &str) -> anyhow::Result<i64> {
    for _ in 0..5 {
        match caller.put("k", value) {
            Ok(revision) => return Ok(revision),
            Err(error) => eprintln!("without an outcome: {error}"),
        }
    }
    anyhow::bail!("nobody takes writes while the leader is stopped")
}

/// The error of a call that must fail, and how long it took.
fn timed(call: impl FnOnce() -> Result<(), Status>) -> anyhow::Result<(Status, Duration)> {
    let begun = Instant::now();
    match call() {
        Ok(()) => anyhow::bail!("served without a majority"),
        Err(status) => Ok((status, begun.elapsed())),
    }
}

fn ensure_is(status: &Status, code: Code, text: &str, took: Duration) -> anyhow::Result<()> {
    ensure!(status.code() == code, "{status:?} after {took:?}");
    ensure!(status.message() == text, "{status:?} after {took:?}");
    ensure!(took >= REQUEST_TIMEOUT_MIN, "{status:?} after {took:?}");
    Ok(())
}
