//! Members are told to stop while clients write: the leader first, then each in turn. No request may fail.
//!
//! Each scenario returns the longest time without an acknowledged write, which only the lab judges.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use kvd_client::{Client, Options};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;
use kvd_kit::wait::{self, TIMEOUT};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::fault::caller::Caller;
use crate::fault::many_threads;

/// Clients; each writes one key after the other.
const WRITERS: usize = 8;

struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<Result<Tale>>,
}

/// The results of the clients.
#[derive(Debug, Default)]
struct Tale {
    /// When each write was acknowledged.
    acknowledged: Vec<Instant>,
    failed: Vec<String>,
    /// Duration of the slowest write.
    slowest: Duration,
}

impl Writers {
    fn start(endpoints: Vec<String>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let shared = (Arc::clone(&stop), Arc::clone(&acknowledged));
        let thread = std::thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let mut writers = JoinSet::new();
                for writer in 0..WRITERS {
                    let client =
                        Client::lazy(Options::new(endpoints.clone()).request_timeout(TIMEOUT))?;
                    writers.spawn(write(client, writer, shared.0.clone(), shared.1.clone()));
                }
                let mut all = Tale::default();
                while let Some(tale) = writers.join_next().await {
                    let tale = tale?;
                    all.acknowledged.extend(tale.acknowledged);
                    all.failed.extend(tale.failed);
                    all.slowest = all.slowest.max(tale.slowest);
                }
                all.acknowledged.sort_unstable();
                Ok(all)
            })
        });
        Self { stop, acknowledged, thread }
    }

    fn wait_acknowledged(&self, more: u64) -> Result<()> {
        let goal = self.acknowledged.load(Ordering::Relaxed) + more;
        let is_reached = || Ok(self.acknowledged.load(Ordering::Relaxed) >= goal);
        wait::until(&format!("{more} more writes are acknowledged"), is_reached)
    }

    fn stop(self) -> Result<Tale> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the writers panicked"))?
    }
}

async fn write(
    client: Client,
    writer: usize,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
) -> Tale {
    let mut tale = Tale::default();
    for number in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let begin = Instant::now();
        match client.put(format!("{writer}/{number}"), vec![b'v'; 256]).await {
            Ok(_) => {
                tale.acknowledged.push(Instant::now());
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => tale.failed.push(format!("{writer}/{number}: {error}")),
        }
        tale.slowest = tale.slowest.max(begin.elapsed());
    }
    tale
}

impl Tale {
    /// The longest time without an acknowledged write.
    fn gap(&self) -> Duration {
        let pairs = self.acknowledged.windows(2).map(|pair| pair[1] - pair[0]);
        pairs.max().unwrap_or_default()
    }

    /// Checks that no write failed; returns the longest gap.
    fn judge(&self, what: &str) -> Result<Duration> {
        let (count, gap, slowest) = (self.acknowledged.len(), self.gap(), self.slowest);
        eprintln!("{what}: {count} writes, longest gap {gap:?}, slowest write {slowest:?}");
        ensure!(self.failed.is_empty(), "{what}: {:#?}", self.failed);
        Ok(gap)
    }
}

/// Stops three leaders, one after the other.
pub fn stop_leaders() -> Result<Duration> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &many_threads())?;
    let caller = Caller::new(&cluster.endpoints())?;
    let mut gap = Duration::ZERO;
    for round in 1..=3 {
        let leader = caller.leader()?;
        let writers = Writers::start(cluster.endpoints());
        writers.wait_acknowledged(300)?;
        let end = cluster.member(leader).terminate()?;
        ensure!(end.success(), "it ended with {end:?}");
        writers.wait_acknowledged(300)?;
        let judged = writers.stop()?.judge(&format!("leader {leader} stopped, round {round}"));
        gap = gap.max(judged.with_context(|| cluster.members()[leader].tail())?);
        cluster.member(leader).restart()?;
    }
    caller.ensure_same_hashes()?;
    Ok(gap)
}

/// Restarts each member.
pub fn restart_in_turn() -> Result<Duration> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.leader()?;
    let writers = Writers::start(cluster.endpoints());
    for member in 0..3 {
        writers.wait_acknowledged(300)?;
        let end = cluster.member(member).terminate()?;
        ensure!(end.success(), "member {member} ended with {end:?}");
        cluster.member(member).restart()?;
    }
    writers.wait_acknowledged(300)?;
    let gap = writers.stop()?.judge("all restarted in turn")?;
    caller.ensure_same_hashes()?;
    Ok(gap)
}

/// kvctl restarts each member, the leader last. The command that it runs for a member asks this function to restart it.
pub fn restart_by_kvctl() -> Result<Duration> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let leader = format!("m{}", caller.leader()?);
    let writers = Writers::start(cluster.endpoints());
    writers.wait_acknowledged(300)?;
    let folder = tempfile::tempdir()?;
    let ask =
        "touch asked-$KVD_MEMBER_NAME; until [ -e done-$KVD_MEMBER_NAME ]; do sleep 0.05; done";
    let kvctl = programs::command(programs::kvctl()?)
        .args(["--endpoints", &cluster.endpoints().join(","), "cluster", "rolling-restart"])
        .args(["--", "sh", "-c", ask])
        .current_dir(folder.path())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut order = Vec::new();
    while order.len() < 3 {
        let asked = |name: &String| folder.path().join(format!("asked-{name}")).exists();
        let next = wait::some(&format!("kvctl restarts a member after {order:?}"), || {
            let mut names = (0..3).map(|member| format!("m{member}"));
            Ok(names.find(|name| !order.contains(name) && asked(name)))
        })?;
        let member = cluster.member(next[1..].parse()?);
        ensure!(member.terminate()?.success(), "{next} did not end well");
        member.restart()?;
        std::fs::write(folder.path().join(format!("done-{next}")), "")?;
        order.push(next);
    }
    let output = kvctl.wait_with_output()?;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "3 members were restarted\n");
    assert_eq!(order.last(), Some(&leader), "{order:?}");
    writers.stop()?.judge("kvctl restarted all members")
}
