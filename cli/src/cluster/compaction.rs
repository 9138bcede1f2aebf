//! `compaction`: discards the history before a revision.

use clap::Args;
use kvd_client::proto::etcdserverpb::{CompactionRequest, RangeRequest};
use kvd_client::{Error, EtcdError};

use crate::command::{DryRun, Needs, Run, number};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;
use crate::output::progress::Progress;

/// Compact the history, which discards all revisions before a given one
#[derive(Args)]
#[command(after_help = "\
Example:
  kvctl compaction $(kvctl get / -o json | jq .header.revision)")]
pub(crate) struct Compaction {
    /// Oldest revision that stays readable
    #[arg(value_name = "REVISION", allow_negative_numbers = true)]
    arguments: Vec<String>,
    /// Wait until the history is gone from disk
    #[arg(long)]
    physical: bool,
}

impl Run for Compaction {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let revision = self.revision()?;
        let request = CompactionRequest { revision, physical: self.physical };
        let _progress = Progress::new(global.called, "compacting");
        global.writer().await?.compact(request).await?;
        Ok(Outcome::printed(format!("compacted revision {revision}\n")))
    }
}

impl Compaction {
    /// The history that would be discarded. Reading at the revision fails for the same reasons as the compaction.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let revision = self.revision()?;
        if revision <= 0 {
            return Err(Error::Etcd(EtcdError::Compacted).into());
        }
        let request = RangeRequest { key: "\0".into(), revision, ..Default::default() };
        let newest = global.client()?.range(request).await?.header.unwrap_or_default().revision;
        Ok(format!(
            "discard the history before revision {revision}; the store is at revision {newest}"
        ))
    }

    fn revision(&self) -> Result<i64, Failure> {
        let [revision] = self.arguments.as_slice() else {
            return Err(Failure::bad_args("compaction command needs 1 argument"));
        };
        number::decimal(revision)
    }
}
