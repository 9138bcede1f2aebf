//! `defrag`: makes members release unused disk space, one after the other.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;

use crate::compat::name::{self, Name};
use crate::failure::Failure;
use crate::global::Global;
use crate::inspect::endpoint;
use crate::output::progress::Progress;
use crate::output::terminal::inline;
use crate::output::{self, Outcome};

/// Command-line arguments.
#[derive(Args)]
pub(crate) struct Defrag {
    /// Defragment all members of the cluster
    #[arg(long)]
    cluster: bool,
    /// Check the data directory of a stopped member instead. It never needs this command: members release unused space
    /// while they serve
    #[arg(long, value_name = "FOLDER", conflicts_with = "cluster")]
    data_dir: Option<PathBuf>,
    #[arg(hide = true)]
    ignored: Vec<OsString>,
}

impl Defrag {
    /// The space that each member would release.
    pub(crate) async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let client = global.client()?;
        let mut change = "defragment these members, one after the other:".to_owned();
        for endpoint in endpoint::asked(global, &client, self.cluster).await? {
            let status = client.status(&endpoint).await?;
            let (used, total) = (status.db_size_in_use, status.db_size);
            let (free, total) = (output::size(total.saturating_sub(used)), output::size(total));
            let endpoint = inline(endpoint);
            change.push_str(&format!("\n  {endpoint}: about {free} of {total} are unused"));
        }
        Ok(change)
    }

    /// If one member fails, the others are still defragmented.
    pub(crate) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        if let Some(folder) = &self.data_dir {
            return stopped(folder);
        }
        if name::called() == Name::Etcdutl {
            return Err(Failure::error("required flag(s) \"data-dir\" not set"));
        }
        let client = global.client()?;
        let mut outcome = Outcome::printed("");
        let progress = Progress::new("defragmenting");
        for endpoint in endpoint::asked(global, &client, self.cluster).await? {
            progress.says(&format!("defragmenting {endpoint}"));
            let start = Instant::now();
            let answer = client.defragment(&endpoint).await;
            let took = start.elapsed();
            match answer {
                Ok(_) => {
                    let endpoint = inline(endpoint);
                    let line =
                        format!("Finished defragmenting etcd member[{endpoint}]. took {took:?}\n");
                    if let std::ops::ControlFlow::Break(end) = output::now(line.as_bytes())? {
                        return Ok(end);
                    }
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

/// Whether a data directory belongs to kvd, and not to etcd.
pub(crate) fn is_of_kvd(folder: &Path) -> bool {
    folder.join("member/FORMAT").is_file()
}
