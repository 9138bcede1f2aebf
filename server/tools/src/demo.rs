//! `kvd demo`: shows that a cluster loses no acknowledged write when its leader is killed.
//!
//! The demo starts three real processes, writes a thousand keys, kills the leader during further writes, reads all
//! acknowledged writes back, restarts the killed member, and compares the histories of all members. Meanwhile, a
//! watcher must see every revision exactly once.
//!
//! The exit code is 0 only if every step passed. Processes and data are removed in either case. A write without an
//! answer is repeated, which is harmless because each key is only ever written with one value.

mod watcher;
mod writers;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_client::{Client, prefix_end};
use kvd_cluster::{Member, stop};
use tokio::signal::unix::{SignalKind, signal};

use self::watcher::Watcher;
use self::writers::{Limit, Writers, key, quantile, value};
use crate::local_cluster::{self, STOP_MAX, client, start, temporary, wait_for};
use crate::{block_on, say};

/// The number of members.
const MEMBERS: usize = 3;

/// The number of writes before the leader is killed.
const WRITES: u64 = 1000;

/// The number of writes that must be acknowledged before the leader is killed, and again after a new leader is found,
/// so that the kill happens during writes.
const WRITES_AROUND_KILL: u64 = 200;

/// The number of keys per page when they are read back.
const PAGE_KEYS: i64 = 500;

/// The time limit of a step. The slowest step usually takes a second.
const STEP_MAX: Duration = Duration::from_secs(30);

/// The pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(5);

/// The prefix of all keys.
const PREFIX: &[u8] = b"/demo/";

/// Shows that a cluster loses no acknowledged write when its leader is killed.
///
/// Starts three members on loopback, writes, kills the leader, checks that no acknowledged write was lost and that a
/// watcher saw every revision exactly once, and cleans up. The exit code is 0 if all checks passed.
#[derive(clap::Parser)]
#[command(name = "kvd demo")]
pub(crate) struct Flags {}

/// Runs the demo and prints the result of each step.
pub(crate) fn run(_: &Flags) -> Result<()> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    block_on(Box::pin(show(&program)))?;
    say("next:  kvd dev          (keeps a cluster running)");
    Ok(())
}

/// Runs the demo with members of `program`. The error names the failed step and has the last lines of all logs.
async fn show(program: &Path) -> Result<()> {
    let begin = Instant::now();
    // Declared before the members, so that their data is removed after they end.
    let folder = temporary("kvd-demo-")?;
    let mut members = start(program, MEMBERS, folder.path(), false)?;
    let mut step = "bringing the cluster up";
    let done = tokio::select! {
        done = steps(&mut members, begin, &mut step) => done,
        () = interrupted() => Err(anyhow!("interrupted")),
    };
    if let Err(error) = done {
        let tails = members.iter().map(|member| {
            let (name, tail) = (member.name(), member.tail());
            tail.lines().map(|line| format!("{name} | {line}\n")).collect::<String>()
        });
        let tails: String = tails.collect();
        bail!("{step} failed: {error:#}\nthe last lines of the logs:\n{tails}");
    }
    stop(members, STOP_MAX);
    Ok(())
}

/// Returns on Ctrl-C or SIGTERM.
async fn interrupted() {
    let Ok(mut terminate) = signal(SignalKind::terminate()) else { return };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

async fn steps(members: &mut [Member], begin: Instant, step: &mut &'static str) -> Result<()> {
    for member in &mut *members {
        wait_for(member).await?;
    }
    let leader = in_time(leader(members)).await?;
    let voters = client(members)?.member_list().await?.members;
    let voters = voters.iter().filter(|member| !member.is_learner).count();
    let name = members[leader].name().to_owned();
    report(&format!("cluster up ({voters} voters, leader {name})"), begin, "");

    // The watch starts at the leader, so that the kill interrupts it.
    let at_leader = client(members)?.at(members[leader].client_url())?;
    let begun_at = revision(members).await?;
    let watcher = Watcher::start(at_leader, client(members)?, begun_at);

    *step = "writing";
    let writers = Writers::new(client(members)?);
    let latencies = in_time(writers.write(WRITES)).await?;
    let summary =
        format!("p50 {:.2?}  p99 {:.2?}", quantile(&latencies, 50), quantile(&latencies, 99));
    report(&format!("{WRITES} writes acknowledged by a majority"), latencies.begin, &summary);

    *step = "writing while the leader is killed";
    let killed = in_time(kill_while_writing(members, &writers, leader)).await?;
    *step = "reading back what was acknowledged";
    let acknowledged = writers.acknowledged();
    in_time(read_back(members, leader, acknowledged)).await?;
    let new = members[killed.new_leader].name();
    let repeated = writers.repeated.load(Ordering::Relaxed);
    let summary = format!("client repeated {repeated} calls, lost 0 of {acknowledged} writes");
    report_took(&format!("leader {name} killed → new leader {new}"), killed.took, &summary);

    *step = "waiting for the watcher";
    let begin_watch = Instant::now();
    let saw = in_time(watcher.reached(revision(members).await?)).await?;
    let summary = format!("{} events, resumed {} times", saw.events, saw.resumed);
    report("watcher saw every revision exactly once", begin_watch, &summary);

    *step = "bringing the killed member back";
    let begin = Instant::now();
    members[leader].spawn()?;
    wait_for(&mut members[leader]).await?;
    report(&format!("member {name} restarted and caught up"), begin, "");

    *step = "comparing the histories";
    let begin = Instant::now();
    let hash = in_time(compare_histories(members)).await?;
    report("history identical on all members", begin, &format!("hash {hash:08x}"));
    Ok(())
}

async fn in_time<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(STEP_MAX, step)
        .await
        .map_err(|_elapsed| anyhow!("it took longer than {STEP_MAX:?}"))?
}

fn report(what: &str, begin: Instant, more: &str) {
    report_took(what, begin.elapsed(), more);
}

fn report_took(what: &str, took: Duration, more: &str) {
    say(format!("{what:<42} {:>5.2} s   {more}", took.as_secs_f64()).trim_end());
}

/// Waits until a member leads, and returns its number.
async fn leader(members: &[Member]) -> Result<usize> {
    loop {
        if let Some(leader) = local_cluster::leader(members).await {
            return Ok(leader);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// The result of a fail-over.
struct Killed {
    new_leader: usize,
    /// The time from the kill until a survivor reports that it leads.
    took: Duration,
}

/// Kills the leader during writes. The writes continue for a while under the new leader.
async fn kill_while_writing(
    members: &mut [Member],
    writers: &Writers,
    leader_number: usize,
) -> Result<Killed> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut running = writers.start(Limit::Told(Arc::clone(&stop)));
    let enough = writers.acknowledged() + WRITES_AROUND_KILL;
    writers.wait_until_acknowledged(enough, &mut running).await?;
    members[leader_number].kill()?;
    let begin = Instant::now();
    let new_leader = leader(members).await?;
    let took = begin.elapsed();
    let enough = writers.acknowledged() + WRITES_AROUND_KILL;
    writers.wait_until_acknowledged(enough, &mut running).await?;
    stop.store(true, Ordering::Relaxed);
    while let Some(done) = running.join_next().await {
        done??;
    }
    Ok(Killed { new_leader, took })
}

/// Reads all keys linearizably at each survivor and compares them with the acknowledged writes.
async fn read_back(members: &[Member], killed: usize, acknowledged: u64) -> Result<()> {
    for (_, member) in members.iter().enumerate().filter(|(number, _)| *number != killed) {
        let client = client(members)?.at(member.client_url())?;
        let found = read_all(&client).await?;
        let is_missing = |write: &u64| found.get(&key(*write)) != Some(&value(*write));
        let lost: Vec<u64> = (0..acknowledged).filter(is_missing).collect();
        if let Some(first) = lost.first() {
            bail!(
                "{} acknowledged writes are lost or changed at member {}, such as {}",
                lost.len(),
                member.name(),
                key(*first)
            );
        }
    }
    Ok(())
}

/// All keys of the demo with their values, page by page.
async fn read_all(client: &Client) -> Result<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    let mut request = RangeRequest {
        key: PREFIX.into(),
        range_end: prefix_end(PREFIX),
        limit: PAGE_KEYS,
        ..Default::default()
    };
    loop {
        let response = client.range(request.clone()).await?;
        let Some(last) = response.kvs.last() else { return Ok(found) };
        // The next page begins with the smallest key after the last one.
        request.key = [&last.key[..], &[0]].concat().into();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        found.extend(response.kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))));
        if !response.more {
            return Ok(found);
        }
    }
}

/// The store's revision.
async fn revision(members: &[Member]) -> Result<i64> {
    let request = RangeRequest { key: PREFIX.into(), ..Default::default() };
    let newest = client(members)?.range(request).await?;
    Ok(newest.header.map_or(0, |header| header.revision))
}

/// Compares the HashKV results of all members at the same revision.
async fn compare_histories(members: &[Member]) -> Result<u32> {
    let client = client(members)?;
    let revision = revision(members).await?;
    let mut hashes = Vec::new();
    for member in members {
        let url = member.client_url();
        // After a linearizable read, a member has applied everything up to that revision.
        client.at(url)?.get(PREFIX).await?;
        hashes.push((member.name(), client.hash_kv(url, revision).await?.hash));
    }
    let (_, first) = hashes[0];
    if hashes.iter().all(|(_, hash)| *hash == first) {
        return Ok(first);
    }
    let texts: Vec<String> =
        hashes.iter().map(|(name, hash)| format!("{name} {hash:08x}")).collect();
    bail!("the histories differ: {} at revision {revision}", texts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_is_refused() {
        assert_eq!(crate::run(&["demo", "--endpoints"].map(str::to_owned)), Some(2.into()));
    }

    #[tokio::test]
    async fn a_program_that_is_no_server_fails_in_the_first_step() {
        let error = Box::pin(show(Path::new("/bin/false"))).await.unwrap_err().to_string();
        assert!(error.starts_with("bringing the cluster up failed: member a ended"), "{error}");
    }
}
