//! `kvbench objects`: the life of a large store with real objects, in one cluster for each round.
//!
//! ```text
//!   create, update under a watch, list twice, add a member, kill -9 and start a follower, compact, list from the disk
//! ```

mod client;
mod join;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use kvd_proto::etcdserverpb::CompactionRequest;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use serde::Serialize;
use tempfile::TempDir;
use tokio::process::Command;

use self::client::Client;
use self::join::join;
use crate::Common;
use crate::connection::Connection;
use crate::encryption;
use crate::go::GoProgram;
use crate::machine::{disk_bytes, uncache};
use crate::pace::{Pace, disturb};
use crate::process::Usage;
use crate::quantiles::Quantiles;
use crate::report::{Measurement, Report, target_and_round};
use crate::steady::seconds;
use crate::table::{Column, table};
use crate::target::{Cluster, Target, status};

/// Seconds after which it is an error if the new member does not vote.
const JOIN_SECONDS_MAX: u64 = 1800;

/// The writes during the compaction.
const SMALL_WRITES: Pace =
    Pace { per_second: 200.0, prefix: "small/", keys: 2000, value_bytes: 256 };

/// Arguments of `kvbench objects`.
#[derive(Args)]
pub(crate) struct ObjectsArguments {
    #[command(flatten)]
    common: Common,
    /// The objects: pods from a real kube-apiserver, encrypted secrets of 1 to 8 KB, or JSON of 200 bytes.
    #[arg(long, default_value = "pods", value_parser = ["pods", "secrets", "json"])]
    values: String,
    /// Objects that are created.
    #[arg(long, default_value_t = 120_000)]
    objects: u32,
    /// Workloads, whose objects are created in turn.
    #[arg(long, default_value_t = 300)]
    workloads: u32,
    /// Updates after that.
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1..))]
    updates: u32,
    /// Writes at a time.
    #[arg(long, default_value_t = 64)]
    clients: u32,
    /// Updates a second while a member joins.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Length of the window that begins with the compaction.
    #[arg(long, default_value = "30", value_parser = seconds)]
    seconds: Duration,
    /// Also makes so many updates at full speed before the compaction, and again from its beginning on.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    busy: Option<u32>,
    /// The program that stores the first pod of each workload.
    #[arg(long, default_value = "kube-apiserver")]
    kube_apiserver: PathBuf,
    /// Rounds for each target.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

/// One round of one target. Bytes are those of one member.
#[derive(Serialize)]
struct Round {
    target: String,
    round: usize,
    case: String,
    #[serde(flatten)]
    filled: Filled,
    /// From the start of a killed follower to its first linearizable answer.
    start_seconds: f64,
    /// From the start of a new member until it votes, and the waits of the updates meanwhile.
    join_seconds: f64,
    joining: Quantiles,
    /// Small writes from the compaction on, and the disk space at the end of that window.
    compacting: Quantiles,
    compacted_disk_bytes: u64,
    /// Updates a second before and during the compaction, with `--busy`.
    busy_per_second: Option<(f64, f64)>,
    /// A list after the members' files were dropped from the page cache.
    cold_list_seconds: f64,
    /// Writes that failed during the join or the compaction.
    failed: u64,
}

/// The figures of writing and listing.
#[derive(Serialize)]
struct Filled {
    /// Bytes of all values that were written.
    value_bytes: u64,
    /// The factor by which zstd shrinks each value alone.
    zstd_ratio: f64,
    creates_per_second: f64,
    updates_per_second: f64,
    /// CPU time of all members for one write.
    cpu_micros: f64,
    disk_bytes: u64,
    written_bytes: u64,
    /// The first list, and the same one again.
    list_seconds: [f64; 2],
    peak_memory_bytes: u64,
}

impl Measurement for Round {
    fn case(&self) -> String {
        self.case.clone()
    }

    target_and_round!();
}

/// All rounds use the same program and the same pods.
struct Bench<'a> {
    arguments: &'a ObjectsArguments,
    program: GoProgram,
    /// Has the recorded pods.
    folder: TempDir,
}

/// Measures and writes the report.
pub(crate) async fn run(arguments: ObjectsArguments) -> Result<()> {
    let common = &arguments.common;
    common.ensure_targets()?;
    ensure!(!common.targets.iter().any(Target::is_guarded), "this command takes no auth:");
    let program = GoProgram::build("objects").await?;
    let bench = Bench { arguments: &arguments, program, folder: tempfile::tempdir()? };
    if arguments.values == "pods" {
        bench.record_pods().await?;
    }
    let turn = async |report: &mut Report<Round>, target: &Target, round: usize| {
        bench.one_turn(common.start(report, target).await?, target, round).await
    };
    let line = |row: &Round| {
        let Filled { creates_per_second, updates_per_second, disk_bytes, .. } = row.filled;
        let megabytes = disk_bytes / 1_000_000;
        format!(
            "{creates_per_second:.0} creates/s, {updates_per_second:.0} updates/s, {megabytes} MB"
        )
    };
    common.in_turns("objects", arguments.rounds, turn, line, tables).await
}

impl Bench<'_> {
    fn program(&self, cluster: &Cluster) -> Command {
        let ObjectsArguments { values, objects, workloads, clients, .. } = self.arguments;
        let mut program = Command::new(self.program.path());
        program.arg(format!("-urls={}", cluster.urls().join(",")));
        program.args(encryption::go_flags(cluster.folder()));
        program.args([format!("-values={values}"), format!("-objects={objects}")]);
        program.args([format!("-workloads={workloads}"), format!("-clients={clients}")]);
        program.arg("-pods").arg(self.folder.path().join("pods.json")).kill_on_drop(true);
        program
    }

    /// Records once, so that all targets get the same bytes.
    async fn record_pods(&self) -> Result<()> {
        let common = &self.arguments.common;
        let (target, folder) = (&common.targets[0].plain(), common.disk_folder()?);
        let cluster = Cluster::start(target, 1, Duration::ZERO, &folder, &[]).await?;
        let mut program = self.program(&cluster);
        let recorded = program.arg("-record").arg(&self.arguments.kube_apiserver).status().await?;
        ensure!(recorded.success(), "no pods were recorded");
        Ok(())
    }

    async fn one_turn(&self, mut cluster: Cluster, target: &Target, round: usize) -> Result<Round> {
        let ObjectsArguments { common, values, objects, updates, rate, .. } = self.arguments;
        let mut client = Client::start(self.program(&cluster))?;
        let filled = self.fill(&cluster, &mut client).await?;

        let leader = cluster.urls_leader_first().await?.remove(0);
        client.begin(&format!("pace {rate}")).await?;
        let (joined, votes) = join(&mut cluster, &leader, JOIN_SECONDS_MAX).await?;
        let paced = client.run("stop").await?;

        // After the join, because etcd adds no member for some seconds after a restart.
        let follower = (cluster.leader().await? + 1) % common.members;
        cluster.kill(follower)?;
        cluster.restart(follower)?;
        let start_seconds = cluster.answers(follower, false).await?.as_secs_f64();

        let compact = self.compact(&leader, &mut client);
        let (compacting, busy_per_second) =
            disturb(&leader, SMALL_WRITES, Duration::ZERO, compact).await?;
        let compacted_disk_bytes = disk_bytes(cluster.folder())? / cluster.urls().len() as u64;
        uncache(cluster.folder())?;
        // It also shows that the members still have the right values after all this.
        let cold_list_seconds = client.run("list").await?.seconds;
        Ok(Round {
            target: target.name.clone(),
            round,
            case: format!("{objects} {values}, {updates} updates"),
            filled,
            start_seconds,
            join_seconds: (votes - joined).as_secs_f64(),
            joining: paced.waits()?,
            compacting: compacting.meanwhile,
            compacted_disk_bytes,
            busy_per_second,
            cold_list_seconds,
            failed: paced.failed + compacting.errors.0,
        })
    }

    async fn fill(&self, cluster: &Cluster, client: &mut Client) -> Result<Filled> {
        let ObjectsArguments { common, objects, updates, .. } = self.arguments;
        let members = common.members as u64;
        let alone = client.run("zstd").await?;
        let created = client.run("create").await?;
        let updated = client.run(&format!("update {updates}")).await?;
        cluster.caught_up().await?;
        let Usage { cpu_seconds, written_bytes, .. } = cluster.usage()?;
        let disk_bytes = disk_bytes(cluster.folder())? / members;
        let list_seconds = [client.run("list").await?.seconds, client.run("list").await?.seconds];
        Ok(Filled {
            value_bytes: created.bytes + updated.bytes,
            zstd_ratio: alone.bytes as f64 / alone.compressed_bytes as f64,
            creates_per_second: f64::from(*objects) / created.seconds,
            updates_per_second: f64::from(*updates) / updated.seconds,
            cpu_micros: 1e6 * cpu_seconds / (f64::from(*objects) + f64::from(*updates)),
            disk_bytes,
            written_bytes: written_bytes / members,
            list_seconds,
            peak_memory_bytes: cluster.usage()?.peak_bytes / members,
        })
    }

    async fn compact(&self, leader: &str, client: &mut Client) -> Result<Option<(f64, f64)>> {
        let before = self.busy_rate(client).await?;
        let window = tokio::time::sleep(self.arguments.seconds);
        let revision = status(leader).await?.header.context("a header")?.revision;
        let mut kv = KvClient::new(Connection::open(leader).await?);
        kv.compact(CompactionRequest { revision, physical: false }).await?;
        let during = self.busy_rate(client).await?;
        window.await;
        Ok(before.zip(during))
    }

    async fn busy_rate(&self, client: &mut Client) -> Result<Option<f64>> {
        let Some(updates) = self.arguments.busy else { return Ok(None) };
        Ok(Some(f64::from(updates) / client.run(&format!("write {updates}")).await?.seconds))
    }
}

fn tables(rows: &[Round]) -> String {
    let writes = table(
        "Writes a second; CPU time of all members for one write; MB of one member. *zstd* is the factor by which it \
         shrinks each value alone.",
        rows,
        &[
            Column::plain("values MB", 0, |row: &Round| row.filled.value_bytes as f64 / 1e6),
            Column::plain("zstd", 1, |row| row.filled.zstd_ratio),
            Column::compared("creates/s", 0, |row| row.filled.creates_per_second),
            Column::compared("updates/s", 0, |row| row.filled.updates_per_second),
            Column::compared("CPU µs", 0, |row| row.filled.cpu_micros),
            Column::compared("disk MB", 0, |row| row.filled.disk_bytes as f64 / 1e6),
            Column::compared("written MB", 0, |row| row.filled.written_bytes as f64 / 1e6),
            Column::compared("peak memory MB", 0, |row| row.filled.peak_memory_bytes as f64 / 1e6),
        ],
    );
    let life = table(
        "Seconds of lists, of a start after `kill -9`, and until a new member votes; p99 of writes meanwhile, \
         milliseconds.",
        rows,
        &[
            Column::compared("first list", 1, |row: &Round| row.filled.list_seconds[0]),
            Column::compared("list again", 1, |row| row.filled.list_seconds[1]),
            Column::compared("cold list", 1, |row| row.cold_list_seconds),
            Column::compared("start", 2, |row| row.start_seconds),
            Column::compared("join", 1, |row| row.join_seconds),
            Column::plain("joining p99", 0, |row| row.joining.p99_micros as f64 / 1e3),
            Column::plain("compacting p99", 0, |row| row.compacting.p99_micros as f64 / 1e3),
            Column::plain("disk MB then", 0, |row| row.compacted_disk_bytes as f64 / 1e6),
            Column::plain("failed", 0, |row| row.failed as f64),
        ],
    );
    if rows.iter().all(|row| row.busy_per_second.is_none()) {
        return format!("{writes}\n{life}");
    }
    let busy = table(
        "Updates a second, with the new member.",
        rows,
        &[
            Column::compared("before the compaction", 0, |row: &Round| {
                row.busy_per_second.unwrap_or_default().0
            }),
            Column::compared("during it", 0, |row| row.busy_per_second.unwrap_or_default().1),
        ],
    );
    format!("{writes}\n{life}\n{busy}")
}
