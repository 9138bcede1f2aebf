//! `snapshot restore`: the flags of etcdutl, and their defaults.
//!
//! If the program is called kvctl, it raises the revision and marks the earlier history as compacted. Otherwise,
//! clients that remember revisions written after the snapshot would mistake new revisions for them. Now they get an
//! error instead.

use std::path::{Path, PathBuf};

use clap::Args;

use super::backups::{self, Selection};
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::output::Outcome;
use crate::output::progress::{self, Progress};

const REVISIONS_SKIPPED: i64 = kvd_core::limits::REVISIONS_SKIPPED as i64;

/// Command-line arguments.
#[derive(Args)]
pub(super) struct Restore {
    /// A snapshot, or the location of a cluster's backups: `file:///directory` or `s3://bucket/prefix`
    #[arg(value_name = "FILE|URL")]
    arguments: Vec<PathBuf>,
    #[command(flatten)]
    selection: Selection,
    /// Data directory of the member [default: NAME.kvd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Directory of its write-ahead log, which must be empty [default: in the data directory]
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<String>,
    /// Name of the member
    #[arg(long, default_value = "default")]
    name: String,
    /// Members of the new cluster as name=url,… [default: this member alone]
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,
    /// Token that distinguishes clusters with the same members [default: etcd-cluster]
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<String>,
    /// URLs at which the other members reach this one [default: http://localhost:2380]
    #[arg(long, value_name = "URLS")]
    initial_advertise_peer_urls: Option<String>,
    /// Succeed without a change if the data directory has this member of the cluster with this token; for init containers
    #[arg(long, requires = "initial_cluster_token")]
    once: bool,
    /// Accept a missing or wrong SHA-256, if the content is consistent
    #[arg(long)]
    skip_hash_check: bool,
    /// Number of revisions to skip [default: 1000000000]
    #[arg(long, value_name = "REVISIONS")]
    bump_revision: Option<u64>,
    /// Mark all earlier history as compacted [default: true if revisions are skipped]
    #[arg(
        long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", hide_possible_values = true
    )]
    mark_compacted: Option<bool>,
    /// No effect, because kvd maps no database into memory
    #[arg(long = "initial-memory-map-size", value_name = "BYTES")]
    _initial_memory_map_size: Option<u64>,
}

impl Restore {
    pub(super) async fn run(self, called: Name) -> Result<Outcome, Failure> {
        let [file] = self.arguments.as_slice() else {
            return Err(Failure::bad_args("snapshot restore requires exactly one argument"));
        };
        let is_etcds = called.is_etcds();
        let revisions_skipped = self.revisions_skipped(is_etcds)?;
        let flags = [
            ("name", Some(&self.name)),
            ("wal-dir", self.wal_dir.as_ref()),
            ("initial-cluster", self.initial_cluster.as_ref()),
            ("initial-cluster-token", self.initial_cluster_token.as_ref()),
            ("initial-advertise-peer-urls", self.initial_advertise_peer_urls.as_ref()),
        ];
        let flags =
            flags.into_iter().filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)));
        let etcds_folder = || is_etcds.then(|| PathBuf::from(format!("{}.etcd", self.name)));
        let data_dir = self.data_dir.clone().or_else(etcds_folder);
        let options = kvd_backup::Restore {
            file: file.clone(),
            data_dir,
            flags: flags.collect(),
            skip_hash_check: self.skip_hash_check,
            revisions_skipped,
        };
        if self.once && options.is_done().map_err(|error| Failure::error(format!("{error:#}")))? {
            return Ok(Outcome::printed(
                "This member was restored before, so nothing was changed\n",
            ));
        }
        let progress = Progress::new(called, &format!("restoring {}", file.display()));
        let (restored, lines) = self.restore(&options).await?;
        drop(progress);
        // Before the result, which stays the last line for scripts that read both streams.
        lines.iter().for_each(|line| progress::note(line));
        let line = format!(
            "Restored member {} of cluster {} at revision {} into {}\n",
            restored.member_id,
            restored.cluster_id,
            restored.revision,
            restored.data_dir.display()
        );
        Ok(Outcome { stderr: restored.warnings, ..Outcome::printed(line) })
    }

    /// Restores a file or a backup. Also returns the lines that say which state the backup gave.
    async fn restore(
        &self,
        options: &kvd_backup::Restore,
    ) -> Result<(kvd_backup::Restored, Vec<String>), Failure> {
        let failure = |error| Failure::error(format!("{error:#}"));
        if !backups::is_location(&options.file) {
            if self.selection.is_given() {
                return Err(Failure::bad_args(
                    "--at, --history and --backup-key-file are for the URL of backups",
                ));
            }
            if options.file.is_dir() && !options.file.join("member").exists() {
                return Err(Failure::error(format!(
                    "{} is no data directory of etcd; a location of backups is a URL: file:///…",
                    options.file.display()
                )));
            }
            return Ok((kvd_backup::restore(options).map_err(failure)?, Vec::new()));
        }
        options.check().map_err(failure)?;
        // The data directory's disk must have free space anyway.
        let mut existing = options.data_dir.iter().flat_map(|path| path.ancestors());
        let scratch = existing.find(|path| path.is_dir()).unwrap_or(Path::new("."));
        let (recovered, lines) =
            self.selection.recover(&options.file, scratch, self.skip_hash_check).await?;
        Ok((kvd_backup::restore_from(recovered.state, options).map_err(failure)?, lines))
    }

    /// Allows both or neither. Skipping without compaction would leave a hole in the history; compaction without
    /// skipping would discard history for no reason.
    fn revisions_skipped(&self, is_etcds: bool) -> Result<i64, Failure> {
        let unless_given = match is_etcds || self.mark_compacted == Some(false) {
            true => 0,
            false => REVISIONS_SKIPPED,
        };
        // The restore refuses a revision that is too high.
        let given = self.bump_revision.map(|given| i64::try_from(given).unwrap_or(i64::MAX));
        let skipped = given.unwrap_or(unless_given);
        let compacts = self.mark_compacted.unwrap_or(skipped > 0 && !is_etcds);
        if compacts != (skipped > 0) {
            return Err(Failure::bad_args("--mark-compacted required if --revision-bump > 0"));
        }
        Ok(skipped)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        restore: Restore,
    }

    fn skipped(flags: &[&str], is_etcds: bool) -> Option<i64> {
        let line = Line::parse_from(["restore", "file"].iter().chain(flags));
        line.restore.revisions_skipped(is_etcds).ok()
    }

    #[test]
    fn kvctl_raises_the_revision_unless_told_otherwise() {
        assert_eq!(skipped(&[], false), Some(REVISIONS_SKIPPED));
        assert_eq!(skipped(&["--bump-revision=0"], false), Some(0));
        assert_eq!(skipped(&["--mark-compacted=false"], false), Some(0));
        assert_eq!(skipped(&["--bump-revision=7"], false), Some(7));
        assert_eq!(skipped(&["--bump-revision=7", "--mark-compacted=false"], false), None);
        assert_eq!(skipped(&["--bump-revision=0", "--mark-compacted"], false), None);
    }

    #[test]
    fn etcds_tools_do_what_they_are_told() {
        assert_eq!(skipped(&[], true), Some(0));
        assert_eq!(skipped(&["--bump-revision=7", "--mark-compacted"], true), Some(7));
        assert_eq!(skipped(&["--bump-revision=7"], true), None);
        assert_eq!(skipped(&["--mark-compacted"], true), None);
    }
}
