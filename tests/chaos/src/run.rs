//! One run from its settings to its directory of results.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kvd_check::{FinalRead, KeyRange, RangeRequest};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::tenancy::{PASSWORD, USER};
use crate::cluster::{Cluster, RECOVERY_TIME};
use crate::nemesis::{Incidents, Nemesis};
use crate::outcome::Outcome;
use crate::recorder::Recorder;
use crate::report::Verdict;
use crate::settings::{Orders, Settings, names};
use crate::workload::{self, Clients, Phase, Shared};
use crate::workload_kind::Workload;
use crate::{convert, describe, namespaces, registers};

/// Time between two lines of progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// Runs a test, and writes its directory. This process may be replaced by itself in new namespaces.
pub fn run(settings: Settings) -> anyhow::Result<Outcome> {
    let orders = Orders::new(settings)?;
    let mut outcome = Outcome::new(orders.title());
    // Go may have to download Porcupine, which it cannot do from the new namespaces.
    let porcupine = orders.settings.judges.porcupine(&mut outcome.notes);
    if orders.faults.iter().any(|fault| fault.is_of_network() || fault.needs_disks()) {
        namespaces::enter()?;
    }
    let folder = create_folder(&orders)?;
    outcome.command = orders.command();
    outcome.notes.extend_from_slice(&orders.notes);
    (outcome.facts, outcome.terms) = (facts(&orders), orders.provocations());
    fs::write(folder.join("command.txt"), format!("{}\n", outcome.command))?;
    eprintln!("{}", outcome.command);
    let history = folder.join("history.edn");
    exercise(orders, &folder, &history, &mut outcome)?;
    registers::write(&history, &folder.join("registers")).context("writing the registers")?;
    eprintln!("judging the history");
    outcome.judge(&history, porcupine.as_deref())?;
    fs::write(folder.join("results.edn"), outcome.edn())?;
    fs::write(folder.join("index.html"), outcome.html()?)?;
    eprintln!("report: {}", folder.join("index.html").display());
    Ok(outcome)
}

/// Runs the cluster, its clients and the faults, and judges the requests.
fn exercise(
    orders: Orders,
    folder: &Path,
    history: &Path,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let scratch = tempfile::Builder::new().prefix("data-").tempdir_in(folder)?;
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let _entered = runtime.enter();
    let mut cluster =
        Cluster::start(&orders, scratch.path(), folder).context("starting the cluster")?;
    let root = cluster.options.clone();
    let options =
        if orders.settings.users { root.clone().user(USER, PASSWORD) } else { root.clone() };
    let shared = Arc::new(Shared {
        recorder: Recorder::create(history, workload::interval(&orders))?,
        orders,
        options,
        root,
        scratch: scratch.path().to_owned(),
        phase: tokio::sync::watch::Sender::new(Phase::Working),
        numbers: AtomicI64::new(0),
        restores: AtomicI64::new(0),
    });
    runtime.spawn(attend(Arc::clone(&shared)));
    let mut clients = Clients::start(&shared)?;
    let mut nemesis = Nemesis::new(&mut cluster, &shared, &mut clients);
    let (caused, incidents) = (nemesis.run(), nemesis.incidents);
    shared.recorder.with(|it| it.tally.stop(it.now));
    runtime.block_on(clients.finish(&shared, Phase::Stopped));
    shared.recorder.with(|it| it.flush())?;
    let finals = match (&caused, &incidents.outage) {
        (Ok(()), None) => read_members(&cluster, &shared),
        _ => Err(anyhow::anyhow!("the cluster does not serve")),
    };
    if let Err(error) = caused {
        outcome.check("faults", Verdict::Undecided, format!("{error:#}"));
    }
    judge_members(incidents, &shared.orders, outcome);
    if let Ok(finals) = &finals
        && shared.orders.settings.quotas
    {
        match cluster.check_quotas(finals) {
            Ok(()) => outcome.check("quotas", Verdict::Valid, "all members count their keys alike"),
            Err(error) => outcome.check("quotas", Verdict::Invalid, format!("{error:#}")),
        }
    }
    judge_requests(&shared, finals, outcome);
    if shared.orders.counts_upkeep() {
        count_upkeep(&shared.orders, folder, outcome)?;
    }
    Ok(())
}

/// A run with large values says nothing about merges and the removal of dictionaries unless both have happened.
fn count_upkeep(orders: &Orders, folder: &Path, outcome: &mut Outcome) -> anyhow::Result<()> {
    let (mut merges, mut removals) = (0, 0);
    for at in 0..orders.members {
        for line in BufReader::new(fs::File::open(folder.join(format!("m{at}.log")))?).lines() {
            let line = line?;
            merges += u64::from(line.contains("merged files of values"));
            removals += u64::from(line.contains("removed unused dictionaries"));
        }
    }
    let text = format!("{merges} merges of files of values, {removals} removals of dictionaries");
    match merges.min(removals) {
        0 => {
            outcome.check("upkeep", Verdict::Undecided, format!("{text}; both take about a minute"))
        }
        _ => outcome.check("upkeep", Verdict::Valid, text),
    }
    Ok(())
}

/// Shows the progress, and stops the run at SIGINT or SIGTERM. A second signal ends the process.
async fn attend(shared: Arc<Shared>) -> anyhow::Result<()> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut is_told = false;
    loop {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            () = tokio::time::sleep(PROGRESS_EVERY) => {
                let (now, (requests, failed, _)) = shared.recorder.with(|it| (it.now, it.tally.totals()));
                eprintln!("{:>7.1} s  {requests} requests, {failed} failed", now as f64 / 1e9);
                continue;
            }
        }
        if std::mem::replace(&mut is_told, true) {
            std::process::exit(2);
        }
        eprintln!("ending the faults and judging the run; a second signal aborts it");
        shared.enter(Phase::Stopped);
    }
}

/// Reads all members, once all leases have ended and all witnesses have the same revision.
fn read_members(cluster: &Cluster, shared: &Shared) -> anyhow::Result<Vec<FinalRead>> {
    let read = |at: usize| {
        let client = cluster.client(at)?;
        Handle::current().block_on(async {
            let all = client.range(convert::range(&RangeRequest::of(KeyRange::all()))).await?;
            let revision = all.header.unwrap_or_default().revision;
            let kvs: Vec<_> = all.kvs.iter().map(convert::key_value).collect();
            ensure!(kvs.iter().all(|kv| kv.lease == 0), "a lease of m{at} has not ended");
            let hash = client.hash_kv(&cluster.options.endpoints[at], revision).await?;
            let next = shared.recorder.with(|it| it.checker.witness_next(at as u64));
            ensure!(next > revision, "the watch of m{at} lacks revision {next} of {revision}");
            let read = FinalRead { member: at as u64, revision, hash: hash.hash.into(), kvs };
            Ok((hash.compact_revision, read))
        })
    };
    let mut finals = Vec::new();
    cluster.retry(RECOVERY_TIME / 2, || {
        if shared.recorder.has_failed() {
            return Ok(true);
        }
        let reads = (0..cluster.seats.len()).map(read).collect::<anyhow::Result<Vec<_>>>()?;
        // A hash covers the history since the last compaction, which a member may still be applying.
        let moments: Vec<_> =
            reads.iter().map(|(compacted, read)| (*compacted, read.revision)).collect();
        ensure!(moments.windows(2).all(|two| two[0] == two[1]), "members differ: {moments:?}");
        finals = reads.into_iter().map(|(_, read)| read).collect();
        Ok(true)
    })?;
    Ok(finals)
}

fn judge_members(incidents: Incidents, orders: &Orders, outcome: &mut Outcome) {
    let Incidents { mut crashes, notes, interventions, outage, faults, strikes } = incidents;
    crashes.extend(outage);
    if crashes.is_empty() {
        let text = format!(
            "all served again after each fault; {interventions} restarts or replacements after damage or a full disk"
        );
        outcome.check("members", Verdict::Valid, text);
    } else {
        outcome.check("members", Verdict::Invalid, crashes.join("; "));
    }
    outcome.notes.extend(notes);
    let missed: Vec<_> = orders.faults.iter().copied().filter(|it| !faults.contains(it)).collect();
    if faults.is_empty() && !missed.is_empty() {
        outcome.check("faults", Verdict::Undecided, "the run ended before its first fault");
    }
    let kinds = format!("{} of {} kinds", faults.len(), orders.faults.len());
    outcome.terms.push(match strikes {
        0 => "no fault ran".to_owned(),
        1 => format!("1 fault ran, {kinds}"),
        _ => format!("{strikes} faults ran, {kinds}"),
    });
    if !missed.is_empty() {
        outcome.terms.push(format!("the run ended before these faults: {}", names(&missed)));
    }
    if !orders.notes.is_empty() {
        outcome.terms.push(format!("{} faults or workloads were left out", orders.notes.len()));
    }
}

fn judge_requests(shared: &Shared, finals: anyhow::Result<Vec<FinalRead>>, outcome: &mut Outcome) {
    const NAME: &str = "kvd-check, requests";
    let (found, (requests, failed, writes)) = shared.recorder.with(|it| {
        outcome.series = Some(std::mem::take(&mut it.series));
        outcome.faults = it.tally.rows();
        let found = match &finals {
            Ok(finals) => it.finish(finals).map(Some),
            Err(_) => it.checker.violation().cloned().map_or(Ok(None), Err),
        };
        (found, it.tally.totals())
    });
    outcome.facts.push(("requests".to_owned(), format!("{requests}, of which {failed} failed")));
    match (found, finals) {
        (Err(violation), _) => {
            outcome.check(NAME, Verdict::Invalid, format!("{:?}", violation.kind));
            outcome.evidence.push(describe::evidence(&violation));
        }
        (_, Err(why)) => {
            outcome.check(NAME, Verdict::Undecided, format!("no final state: {why:#}"))
        }
        (Ok(Some(it)), _) if writes > 0 => {
            let text = format!(
                "{} revisions, {} events of {} watches, {} ends of leases, {} locks, {} answers too old to judge",
                it.revision,
                it.watch_events,
                it.watches,
                it.lease_ends,
                it.acquisitions,
                it.unjudged
            );
            outcome.check(NAME, Verdict::Valid, text);
        }
        _ => outcome.check(NAME, Verdict::Undecided, "no write was acknowledged"),
    }
    if shared.orders.workloads.contains(&Workload::Backup) {
        match shared.restores.load(Ordering::Relaxed) {
            0 => outcome.check(
                "backups",
                Verdict::Undecided,
                "none was restored; that takes 15 s or more",
            ),
            count => outcome.facts.push(("restores".to_owned(), count.to_string())),
        }
    }
}

fn facts(orders: &Orders) -> Vec<(String, String)> {
    let tls = if orders.settings.tls { ", with mTLS" } else { "" };
    let facts = [
        ("server", orders.version.clone()),
        ("members", format!("{}{tls}", orders.members)),
        ("seed", orders.seed.to_string()),
    ];
    facts.map(|(name, value)| (name.to_owned(), value)).into()
}

fn create_folder(orders: &Orders) -> anyhow::Result<PathBuf> {
    #[expect(clippy::disallowed_methods, reason = "the date only names the directory")]
    let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
    let usual = || format!("store/{}-{}", now.replace([':', '-'], ""), orders.seed).into();
    let folder = std::path::absolute(orders.settings.out.clone().unwrap_or_else(usual))?;
    fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
    ensure!(fs::read_dir(&folder)?.next().is_none(), "{} is not empty", folder.display());
    Ok(folder)
}
