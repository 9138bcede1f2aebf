//! kvbench: puts the same load, over plain etcd v3 gRPC, on kvd, etcd and any other server that
//! takes etcd's flags.
//!
//! Every figure is measured in the same run as its competitors', on the same machine and disk.
//! kvbench knows nothing about a server's internals. `README.md` describes the method.

mod bulk;
mod ceilings;
mod connection;
mod density;
mod drive;
mod encryption;
mod fan_out;
mod floor;
mod go;
mod greedy;
mod kube;
mod lease_expiry;
mod leases;
mod losses;
mod machine;
mod objects;
mod pace;
mod process;
mod quantiles;
mod ranges;
mod report;
mod restart;
mod run;
mod snapshot;
mod steady;
mod summary;
mod table;
mod target;
mod turns;
mod users;
mod watchers;
mod workload;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use crate::target::Target;

/// Large answers are allocated and freed all the time; the C library's heap would ask the system
/// for memory each time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "kvbench", about = "Measures etcd-compatible stores side by side")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Throughput and latency of workloads, with the targets alternating.
    Run(run::RunArguments),
    /// Time from kill -9 to the first answer, with a loaded store.
    Restart(restart::RestartArguments),
    /// Speed, memory and disk space of loading a store.
    Load(bulk::LoadArguments),
    /// Lag of events to many watchers, at a given rate.
    FanOut(fan_out::FanOutArguments),
    /// Latency of puts while many leases expire in the same second.
    LeaseExpiry(lease_expiry::LeaseExpiryArguments),
    /// Latency of puts while snapshots are taken.
    Snapshot(snapshot::SnapshotArguments),
    /// The rate at which each thread of a member would be full.
    Ceilings(ceilings::CeilingsArguments),
    /// The largest Kubernetes cluster whose writes stay quick.
    Kube(kube::KubeArguments),
    /// The life of a large store of pods: writes, lists, disk, restart, a new member, compaction.
    Objects(objects::ObjectsArguments),
    /// Latency of small writes beside a greedy client, and that client's rate.
    Greedy(greedy::GreedyArguments),
    /// CPU time, memory, disk and latency of many clusters, each with an idle control plane.
    Density(density::DensityArguments),
    /// Compares a build with an earlier one in the main loads, and fails if one has become slower.
    Losses(losses::LossesArguments),
    /// Table of figures for the project's README, from the results in the repository.
    Summary(summary::SummaryArguments),
    /// Answers every request at once; `run` starts it to measure the floor.
    #[command(hide = true)]
    FloorServer {
        /// Loopback address to listen on.
        #[arg(long)]
        listen: SocketAddr,
        /// Bytes of the values that reads return.
        #[arg(long, default_value_t = 256)]
        value_bytes: usize,
    },
}

/// Options of every measuring command.
#[derive(Args, Clone)]
struct Common {
    /// A server to measure, NAME=PATH; repeat it to compare servers. NAME=tls:PATH encrypts all its
    /// connections; with NAME=auth:PATH, the load comes from a user with 20 roles. Without any,
    /// `run` measures only the floors.
    #[arg(long = "target")]
    targets: Vec<Target>,
    /// Members of each cluster.
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    members: usize,
    /// Milliseconds of one-way latency between members, as between buildings or cities.
    #[arg(long, default_value_t = 0)]
    apart: u64,
    /// An additional flag for every server, as --server-flag=--snapshot-count=10000.
    #[arg(long = "server-flag", allow_hyphen_values = true)]
    server_flags: Vec<String>,
    /// Folder on a real disk for the data directories [default: the system's temporary folder].
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Folder for the results, as JSON and as a table.
    #[arg(long, default_value = "benches/results")]
    results: PathBuf,
    /// Allow data directories in memory, where a sync costs nothing.
    #[arg(long)]
    allow_tmpfs: bool,
}

impl Common {
    /// The folder for the data directories; fails if it is in memory, where a sync costs nothing.
    fn disk_folder(&self) -> Result<PathBuf> {
        let folder = self.folder.clone().unwrap_or_else(std::env::temp_dir);
        let in_memory = machine::is_in_memory(&folder)?;
        anyhow::ensure!(
            self.allow_tmpfs || !in_memory,
            "{} is in memory, where nothing is durable; give --folder on a disk",
            folder.display()
        );
        Ok(folder)
    }
}

fn main() -> Result<()> {
    let cli = Cli::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        // On a signal, the command is dropped, which ends the servers that it started.
        tokio::select! {
            done = execute(cli.command) => done,
            _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
            _ = terminate.recv() => anyhow::bail!("terminated"),
            _ = hangup.recv() => anyhow::bail!("the terminal was closed"),
        }
    })
}

async fn execute(command: Command) -> Result<()> {
    match command {
        Command::Run(arguments) => Box::pin(run::run(arguments)).await,
        Command::Restart(arguments) => Box::pin(restart::run(arguments)).await,
        Command::Load(arguments) => Box::pin(bulk::run(arguments)).await,
        Command::FanOut(arguments) => Box::pin(fan_out::run(arguments)).await,
        Command::LeaseExpiry(arguments) => Box::pin(lease_expiry::run(arguments)).await,
        Command::Snapshot(arguments) => Box::pin(snapshot::run(arguments)).await,
        Command::Ceilings(arguments) => Box::pin(ceilings::run(arguments)).await,
        Command::Kube(arguments) => Box::pin(kube::run(arguments)).await,
        Command::Objects(arguments) => Box::pin(objects::run(arguments)).await,
        Command::Greedy(arguments) => Box::pin(greedy::run(arguments)).await,
        Command::Density(arguments) => Box::pin(density::run(arguments)).await,
        Command::Losses(arguments) => Box::pin(losses::run(arguments)).await,
        Command::Summary(arguments) => summary::summarize(&arguments),
        Command::FloorServer { listen, value_bytes } => {
            floor::serve(listen, value_bytes).await.context("the floor server")
        }
    }
}
