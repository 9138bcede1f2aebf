//! Members are told to stop while clients write: the leader first, then each in turn. No request fails, and writes
//! continue without a pause.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, park_timeout};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use kvd_client::{Client, Options};
use kvd_tests::cluster::process::{Cluster, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::tools;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

/// Clients; each writes one key after the other.
const WRITERS: usize = 8;
/// Longest time without an acknowledged write. For a debug build, it only shows that leadership was handed over:
/// without that, an election would begin only after a second.
const GAP_MAX: Duration = Duration::from_millis(if cfg!(debug_assertions) { 700 } else { 100 });
/// Longer than anything here takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two checks of the clients' progress.
const LOOK: Duration = Duration::from_millis(5);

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
                    let client = Client::lazy(Options::new(endpoints.clone()))?;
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
        let (begin, goal) = (Instant::now(), self.acknowledged.load(Ordering::Relaxed) + more);
        while self.acknowledged.load(Ordering::Relaxed) < goal {
            ensure!(begin.elapsed() < PATIENCE, "no {more} more writes in {PATIENCE:?}");
            park_timeout(LOOK);
        }
        Ok(())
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

    fn judge(&self, what: &str) -> Result<()> {
        let (count, gap, slowest) = (self.acknowledged.len(), self.gap(), self.slowest);
        eprintln!("{what}: {count} writes, longest gap {gap:?}, slowest write {slowest:?}");
        ensure!(self.failed.is_empty(), "{what}: {:#?}", self.failed);
        ensure!(gap <= GAP_MAX, "{what}: nothing was acknowledged for {gap:?}");
        Ok(())
    }
}

#[test]
fn a_leader_that_stops_is_not_missed() -> Result<()> {
    let mut cluster =
        Cluster::start_in_memory(&Program::kvd()?, 3, &crate::members::many_threads())?;
    let caller = Caller::new(&cluster.endpoints())?;
    for round in 1..=3 {
        let leader = caller.leader()?;
        let writers = Writers::start(cluster.endpoints());
        writers.wait_acknowledged(300)?;
        let end = cluster.member(leader).terminate()?;
        ensure!(end.success(), "it ended with {end:?}");
        writers.wait_acknowledged(300)?;
        let judged = writers.stop()?.judge(&format!("leader {leader} stopped, round {round}"));
        judged.with_context(|| cluster.members()[leader].tail())?;
        cluster.member(leader).restart()?;
    }
    caller.ensure_same_hashes()
}

#[test]
fn members_are_restarted_in_turn_and_nobody_notices() -> Result<()> {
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
    writers.stop()?.judge("all restarted in turn")?;
    caller.ensure_same_hashes()
}

/// The command that kvctl runs for a member asks this test to restart it.
#[test]
fn kvctl_restarts_the_leader_last() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let leader = format!("m{}", caller.leader()?);
    let writers = Writers::start(cluster.endpoints());
    writers.wait_acknowledged(300)?;
    let folder = tempfile::tempdir()?;
    let ask =
        "touch asked-$KVD_MEMBER_NAME; until [ -e done-$KVD_MEMBER_NAME ]; do sleep 0.05; done";
    let kvctl = Command::new(tools::kvctl()?)
        .args(["--endpoints", &cluster.endpoints().join(","), "cluster", "rolling-restart"])
        .args(["--", "sh", "-c", ask])
        .current_dir(folder.path())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut order = Vec::new();
    while order.len() < 3 {
        let begin = Instant::now();
        let asked = |name: &String| folder.path().join(format!("asked-{name}")).exists();
        let next = loop {
            let names = (0..3).map(|member| format!("m{member}"));
            let mut next = names.filter(|name| !order.contains(name) && asked(name));
            if let Some(next) = next.next() {
                break next;
            }
            ensure!(begin.elapsed() < PATIENCE, "after {order:?}, no member is restarted");
            park_timeout(LOOK);
        };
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

/// `KVD_RELEASED` is the program of the release before, which is not built here.
#[test]
#[ignore = "needs the program of the release before in KVD_RELEASED"]
fn the_release_before_is_replaced_member_by_member() -> Result<()> {
    let released = std::env::var_os("KVD_RELEASED").context("KVD_RELEASED is not set")?;
    let folder = tempfile::tempdir()?;
    // As with a package: the same path has another program after the upgrade.
    let installed = folder.path().join("kvd");
    std::os::unix::fs::symlink(released, &installed)?;
    let mut cluster = Cluster::start(&Program::Kvd(installed.clone()), 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.leader()?;
    std::fs::remove_file(&installed)?;
    std::os::unix::fs::symlink(Program::kvd()?.path(), &installed)?;
    let writers = Writers::start(cluster.endpoints());
    for member in 0..3 {
        writers.wait_acknowledged(300)?;
        let end = cluster.member(member).terminate()?;
        ensure!(end.success(), "member {member} ended with {end:?}");
        cluster.member(member).restart()?;
        // The members that are still old would stop if they were sent users.
        let new = &cluster.endpoints()[member];
        let added = Command::new(tools::kvctl()?)
            .args(["--endpoints", new, "user", "add", "root:r"])
            .output()?;
        let text = String::from_utf8_lossy(&added.stderr);
        let is_last = member == 2;
        ensure!(added.status.success() == is_last, "member {member}: {text}");
        ensure!(is_last || text.contains("not capable"), "member {member}: {text}");
    }
    writers.wait_acknowledged(300)?;
    writers.stop()?.judge("the release before was replaced")?;
    caller.ensure_same_hashes()
}
