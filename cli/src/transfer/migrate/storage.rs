//! Changes the version of the storage format in the data directory of a stopped etcd, with the flags, errors and exit
//! codes of `etcdutl migrate`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use kvd_etcd_files::{EtcdDatabase, FileError, StorageVersion};
use tokio::time::{Instant, sleep};

use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::bounded;
use crate::output::Outcome;
use crate::system::is_of_kvd;
use crate::transfer::snapshot::unreadable;

/// The latest version whose storage format is known. It is that of etcd 3.6.
const LATEST: StorageVersion = StorageVersion { major: 3, minor: 7 };

/// Interval between attempts to lock the database.
const LOCK_INTERVAL: Duration = Duration::from_millis(50);

/// The data directory, and the version that it shall have.
#[derive(Args)]
pub(super) struct Storage {
    /// Data directory of a stopped etcd whose storage version to change. Before a downgrade, run `kvctl downgrade enable`
    /// while the old etcd runs
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Version of the etcd that will use the data directory, 3.5 or later
    #[arg(long, value_name = "X.Y")]
    target_version: Option<String>,
    /// Write the version even if kvctl does not know its storage format
    #[arg(long)]
    force: bool,
    /// Wait so long for an etcd that still uses the data directory; 0 waits for ever [default: do not wait]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
}

impl Storage {
    pub(super) async fn run(self, called: Name) -> Result<Outcome, Failure> {
        let (Some(data_dir), Some(target)) = (&self.data_dir, &self.target_version) else {
            let flags = [
                ("\"data-dir\"", self.data_dir.is_none()),
                ("\"target-version\"", self.target_version.is_none()),
            ];
            let missing =
                flags.into_iter().filter_map(|(flag, is_missing)| is_missing.then_some(flag));
            let missing = missing.collect::<Vec<_>>().join(", ");
            return Err(Failure::error(format!("required flag(s) {missing} not set")));
        };
        let target = version(target).map_err(|error| Failure::bad_args(format!("{error:#}")))?;
        let timeout = self.timeout.as_deref().map(bounded).transpose()?;
        let mut outcome = Outcome::printed("");
        if is_of_kvd(data_dir) {
            let line = "nothing to migrate: a data directory of kvd has no storage version of etcd";
            outcome.stderr.push(line.to_owned());
            return Ok(outcome);
        }
        outcome.stderr = migrate(called, data_dir, target, self.force, timeout).await?;
        Ok(outcome)
    }
}

/// Parses a version. The error is etcdutl's.
fn version(text: &str) -> anyhow::Result<StorageVersion> {
    let parts = text.split_once('.').filter(|(_, minor)| !minor.contains('.'));
    let (major, minor) = parts
        .with_context(|| format!("wrong target version format, expected \"X.Y\", got {text:?}"))?;
    let number = |part: &str| {
        let invalid = format!("strconv.ParseInt: parsing {part:?}: invalid syntax");
        part.parse().ok().context(invalid).context("failed to parse target version")
    };
    let version = StorageVersion { major: number(major)?, minor: number(minor)? };
    ensure!(
        version >= StorageVersion::V3_5,
        "target version \"{version}\" not supported. Minimal \"3.5\""
    );
    Ok(version)
}

/// Opens the database. With a timeout, waits for an etcd to release it.
async fn open(data_dir: &Path, timeout: Option<Duration>) -> Result<EtcdDatabase, FileError> {
    let begun = Instant::now();
    loop {
        let waits = timeout.is_some_and(|timeout| timeout.is_zero() || begun.elapsed() < timeout);
        match EtcdDatabase::open(data_dir) {
            Err(FileError::InUse) if waits => sleep(LOCK_INTERVAL).await,
            opened => return opened,
        }
    }
}

/// Returns lines for stderr, where etcdutl logs.
async fn migrate(
    called: Name,
    data_dir: &Path,
    target: StorageVersion,
    force: bool,
    timeout: Option<Duration>,
) -> Result<Vec<String>, Failure> {
    let failed = |error| unreadable(called, &data_dir.join("member/snap/db"), &error);
    let database = open(data_dir, timeout).await.map_err(failed)?;
    let current = database.version().map_err(failed)?;
    let current = current.ok_or_else(|| Failure {
        detail: Some("an etcd older than 3.5 wrote it: start etcd 3.5 with it first".to_owned()),
        ..Failure::error("missing term information")
    })?;
    if current == target {
        return Ok(vec![format!("storage version up-to-date: {current}")]);
    }
    let mut lines = Vec::new();
    match check(current, target) {
        Ok(()) => lines.push(format!("updated storage version: {target}")),
        Err(reason) if force => {
            lines.push(format!("normal migrate failed, trying with force: {reason}"));
            lines.push(format!("forcefully set storage version: {target}"));
        }
        Err(reason) => return Err(reason),
    }
    database.set_version(target).map_err(|error| Failure::error(format!("{error:#}")))?;
    Ok(lines)
}

/// Whether the formats of both versions, and of all between them, are known.
fn check(current: StorageVersion, target: StorageVersion) -> Result<(), Failure> {
    let problem = if current.major != target.major {
        "changing major storage version is not supported".to_owned()
    } else if target > LATEST.max(current) {
        // etcdutl goes from version to version, and names the first one that it does not know.
        let first = StorageVersion { minor: current.minor.max(LATEST.minor) + 1, ..LATEST };
        format!("version \"{first}.0\" is not supported")
    } else if current > LATEST {
        format!("version \"{current}.0\" is not supported")
    } else {
        return Ok(());
    };
    Err(Failure::error(format!("cannot create migration plan: {problem}")))
}
