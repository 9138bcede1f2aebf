//! `defrag`: makes members release unused disk space, one after the other.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;

use crate::command::{DryRun, Needs, Run, no_dry_run};
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::Progress;
use crate::output::terminal::inline;
use crate::output::{self, Outcome};
use crate::system::is_of_kvd;

/// Defragment members, which releases unused disk space
#[derive(Args)]
pub(crate) struct Defrag {
    /// Defragment all members of the cluster
    #[arg(long)]
    cluster: bool,
    /// Check the data directory of a stopped member instead. It never needs this command: members release unused space
    /// while they serve
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[arg(hide = true)]
    ignored: Vec<OsString>,
}

impl Run for Defrag {
    const NEEDS: Needs = Needs::Endpoints;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    fn needs(&self, called: Name) -> Needs {
        if self.data_dir.is_some() || called == Name::Etcdutl { Needs::Files } else { Self::NEEDS }
    }

    /// If one member fails, the others are still defragmented.
    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        if let Some(folder) = &self.data_dir {
            // etcdctl 3.5 ignores `--cluster` here.
            if self.cluster && !global.called.is_etcds() {
                return Err(Failure::error("--data-dir and --cluster exclude each other"));
            }
            return stopped(folder);
        }
        if global.called == Name::Etcdutl {
            return Err(Failure::error("required flag(s) \"data-dir\" not set"));
        }
        let client = global.client()?;
        let mut outcome = Outcome::printed("");
        let progress = Progress::new(global.called, "defragmenting");
        for endpoint in global.endpoints(&client, self.cluster).await? {
            progress.says(&format!("defragmenting {endpoint}"));
            let start = Instant::now();
            let answer = client.defragment(&endpoint).await;
            let took = start.elapsed();
            match answer {
                Ok(_) => {
                    let endpoint = inline(endpoint);
                    let line =
                        format!("Finished defragmenting etcd member[{endpoint}]. took {took:?}\n");
                    output::now(global.called, line.as_bytes())?;
                }
                Err(error) => {
                    let failure = Failure::from(error);
                    outcome.stderr.extend(failure.detail);
                    outcome.stderr.push(format!(
                        "Failed to defragment etcd member[{endpoint}]. took {took:?}. ({})",
                        failure.text
                    ));
                    outcome.code = 1;
                }
            }
        }
        Ok(outcome)
    }
}

impl Defrag {
    /// The space that each member would release.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        if self.needs(global.called) == Needs::Files {
            return Err(no_dry_run());
        }
        let client = global.client()?;
        let mut change = "defragment these members, one after the other:".to_owned();
        for endpoint in global.endpoints(&client, self.cluster).await? {
            let status = client.status(&endpoint).await?;
            let (used, total) = (status.db_size_in_use, status.db_size);
            let (free, total) = (output::size(total.saturating_sub(used)), output::size(total));
            let endpoint = inline(endpoint);
            change.push_str(&format!("\n  {endpoint}: about {free} of {total} are unused"));
        }
        Ok(change)
    }
}

/// Like `etcdutl defrag`, which is silent if it succeeds. Scripts that call it before they start a member continue to
/// work, and people learn on stderr why nothing changes.
fn stopped(folder: &Path) -> Result<Outcome, Failure> {
    let failed = |reason: String| {
        Failure::error(format!("Failed to defragment etcd data[{}] ({reason})", folder.display()))
    };
    if is_of_kvd(folder) {
        let mut outcome = Outcome::printed("");
        outcome.stderr.push(
            "nothing to do: a member of kvd releases unused space while it serves".to_owned(),
        );
        return Ok(outcome);
    }
    let database = folder.join("member/snap/db");
    match database.metadata() {
        Ok(_) => Err(failed("it belongs to etcd: use the etcdutl of that etcd".to_owned())),
        Err(error) => Err(failed(format!("{}: {error}", database.display()))),
    }
}
