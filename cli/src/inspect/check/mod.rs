//! `check`: writes for a while, and judges how fast the cluster is and how much memory the data needs. The loads, the
//! limits and the lines of the result are etcdctl's.

mod datascale;
mod load;
mod perf;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, RangeRequest};
use kvd_client::{Client, prefix_end};

use self::load::{Figures, Load, Size};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Outcome, shell};
use crate::system::Signals;

/// Check the throughput, latency and memory use of a cluster by writing to it
#[derive(Args)]
#[command(disable_help_subcommand = true)]
#[command(after_help = "\
Examples:
  kvctl check perf
  kvctl check datascale --load s --auto-compact")]
pub(crate) struct Check {
    #[command(subcommand)]
    command: CheckCommand,
}

#[derive(Subcommand)]
enum CheckCommand {
    /// Write for a minute, and check throughput and latency
    ///
    /// The loads are 150, 1000, 8000 and 15000 writes per second by 50, 200, 500 and 1000 clients.
    Perf {
        #[command(flatten)]
        options: Options,
        /// Prefix of the keys to write; there must be no keys with it
        #[arg(long, default_value = "/etcdctl-check-perf/")]
        prefix: String,
        #[arg(hide = true)]
        ignored: Vec<std::ffi::OsString>,
    },
    /// Write many keys, and show how much memory the first endpoint needs for them
    ///
    /// The loads are 10,000, 100,000, 1,000,000 and 3,000,000 keys of 1 KiB with their values.
    Datascale {
        #[command(flatten)]
        options: Options,
        /// Prefix of the keys to write; there must be no keys with it
        #[arg(long, default_value = "/etcdctl-check-datascale/")]
        prefix: String,
        #[arg(hide = true)]
        ignored: Vec<std::ffi::OsString>,
    },
}

#[derive(Args)]
struct Options {
    /// Size of the load: s, m, l or xl
    #[arg(long, value_name = "SIZE", default_value = "s")]
    load: String,
    /// Compact the history afterwards
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the endpoints afterwards
    #[arg(long)]
    auto_defrag: bool,
}

impl Run for Check {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        match self.command {
            CheckCommand::Perf { options, prefix, .. } => {
                perf::run(global, &options, &prefix).await
            }
            CheckCommand::Datascale { options, prefix, .. } => {
                datascale::run(global, &options, &prefix).await
            }
        }
    }
}

impl Options {
    fn size(&self) -> Result<Size, Failure> {
        let unknown = || Failure::bad_feature(format!("unknown load option {}", self.load));
        Size::parse(&self.load).ok_or_else(unknown)
    }

    /// Puts the load on the cluster. An interrupted check deletes its keys, too.
    async fn run(&self, load: Load, global: &Global, client: &Client) -> Result<Figures, Failure> {
        let (mut signals, prefix) = (Signals::new()?, load.prefix.clone());
        let stop = Arc::default();
        let mut writes = Box::pin(load.run(global, self.size()?.clients(), &stop));
        tokio::select! {
            figures = &mut writes => return figures,
            _ = signals.next() => stop.store(true, Ordering::Relaxed),
        }
        // A write that arrived after the delete would leave a key, for which the next check refuses the prefix.
        tokio::select! {
            _ = writes => {}
            _ = signals.next() => {}
        }
        self.clean_up(client, &prefix).await?;
        Err(Failure::error("context canceled"))
    }

    /// Deletes the written keys, and does what was asked for after that.
    async fn clean_up(&self, client: &Client, prefix: &str) -> Result<(), Failure> {
        let range_end = prefix_end(prefix.as_bytes());
        let range =
            DeleteRangeRequest { key: prefix.to_owned().into(), range_end, ..Default::default() };
        let deleted = client.delete_range(range).await?;
        if self.auto_compact {
            let revision = deleted.header.unwrap_or_default().revision;
            client.compact(CompactionRequest { revision, physical: true }).await?;
        }
        if self.auto_defrag {
            for endpoint in client.endpoints() {
                client.defragment(&endpoint).await?;
            }
        }
        Ok(())
    }
}

/// Refuses a prefix that has keys, because they would be deleted at the end.
async fn expect_none(client: &Client, prefix: &str) -> Result<(), Failure> {
    let range_end = prefix_end(prefix.as_bytes());
    let key = prefix.to_owned().into();
    let request = RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() };
    if client.range(request).await?.kvs.is_empty() {
        return Ok(());
    }
    Err(Failure::invalid_input(format!(
        "prefix {prefix:?} has keys. Delete with 'etcdctl del --prefix {}' first",
        shell::word(prefix.as_bytes())
    )))
}
