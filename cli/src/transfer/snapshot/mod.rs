//! `snapshot`: saves a member's state to a file, checks such a file, and creates members from it. Only saving contacts
//! a cluster.

pub(crate) mod backups;
mod listing;
mod part_file;
mod restore;
mod save;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use kvd_etcd_files::{Checked, FileError, SnapshotFile};

pub(super) use self::part_file::PartFile;
pub(super) use self::save::{lost_values, save, warnings};
use crate::command::{DryRun, Needs, Run};
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::fields::Fields;
use crate::output::json::{Object, string};
use crate::output::progress::Progress;
use crate::output::terminal::inline;
use crate::output::{Columns, Format, LIST_FORMATS, Outcome, Printer, REFUSED, size};

/// Save, verify and restore snapshots and backups
#[derive(Args)]
#[command(disable_help_subcommand = true)]
#[command(after_help = "\
Examples:
  kvctl snapshot save backup.db && kvctl snapshot status backup.db -w table
  kvctl snapshot save - | gzip > backup.db.gz
  kvctl snapshot restore backup.db --data-dir new.kvd  # then start it: kvd --data-dir new.kvd")]
pub(crate) struct Snapshot {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Subcommand)]
enum SnapshotCommand {
    /// Save the state of one member to a file, or to stdout
    Save {
        /// File to write, or `-` for stdout; an incomplete file is never left behind
        #[arg(value_name = "FILE|-")]
        arguments: Vec<PathBuf>,
        /// If values are lost, list them, and save the other keys without their history
        #[arg(long)]
        skip_lost: bool,
    },
    /// Check a snapshot and print its hash, revision, number of keys and size
    Status {
        #[arg(value_name = "FILE")]
        arguments: Vec<PathBuf>,
    },
    /// List the backups that a cluster has written by itself (--backup-to)
    List {
        /// `file:///directory` or `s3://bucket/prefix`; the AWS_… variables configure access to the bucket
        #[arg(value_name = "URL")]
        arguments: Vec<PathBuf>,
        /// File with the key, if the backups are encrypted
        #[arg(long, value_name = "FILE")]
        backup_key_file: Option<PathBuf>,
    },
    /// Replay such backups without starting a member, and compare them with the hashes that the cluster recorded
    ///
    /// Reads every snapshot and every part of the journal, or with --at only those that this restore needs. The exit code
    /// is 1 if a file is damaged or the journal has a gap. TMPDIR needs free space for one snapshot.
    Verify {
        /// `file:///directory` or `s3://bucket/prefix`
        #[arg(value_name = "URL")]
        location: PathBuf,
        #[command(flatten)]
        selection: backups::Selection,
    },
    /// Create the data directory of one member of a new cluster
    ///
    /// Each member of the new cluster restores the same file, with its own name and the same --initial-cluster, and is
    /// then started with the same flags.
    Restore(restore::Restore),
}

impl Run for Snapshot {
    // Only `save` contacts a member, and it asks for a diagnosis by itself.
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    fn needs(&self, _: Name) -> Needs {
        if matches!(self.command, SnapshotCommand::Save { .. }) {
            Self::NEEDS
        } else {
            Needs::Files
        }
    }

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        match self.command {
            SnapshotCommand::Save { arguments, skip_lost } => match arguments.as_slice() {
                [file] => global.annotated(save::run(global, file, skip_lost)).await,
                _ if global.called.is_etcds() => {
                    Err(Failure::bad_args("snapshot save expects one argument <filename>"))
                }
                _ => Err(Failure::bad_args("snapshot save expects one argument")),
            },
            SnapshotCommand::Status { arguments } => match arguments.as_slice() {
                [file] => status(global, file),
                _ => Err(Failure::bad_args("snapshot status requires exactly one argument")),
            },
            SnapshotCommand::List { arguments, backup_key_file } => match arguments.as_slice() {
                [place] => backups::list(global, place, backup_key_file.as_deref()).await,
                _ => Err(Failure::bad_args("snapshot list requires exactly one argument")),
            },
            SnapshotCommand::Verify { location, selection } => {
                selection.verify(global, &location).await
            }
            SnapshotCommand::Restore(restore) => restore.run(global.called).await,
        }
    }
}

fn status(global: &Global, path: &Path) -> Result<Outcome, Failure> {
    global.printer.allow(&LIST_FORMATS)?;
    let is_etcdutl = global.called == Name::Etcdutl;
    let progress = Progress::new(global.called, &format!("checking {}", path.display()));
    let checked = SnapshotFile::open(path).and_then(|mut file| {
        // etcdutl changes the files that it reads, so it does not expect the SHA-256 to be right.
        let needs_hash = file.has_hash() && !is_etcdutl;
        let version =
            if is_etcdutl { Some(file.storage_version()?.unwrap_or_default()) } else { None };
        Ok((file.check(needs_hash)?, version, file.warnings()))
    });
    drop(progress);
    let (checked, version, stderr) =
        checked.map_err(|error| unreadable(global.called, path, &error))?;
    Ok(Outcome {
        stderr,
        ..Outcome::printed(print_status(global.printer, &checked, version.as_deref()))
    })
}

/// `version` is the version of etcd's database format, which etcdutl prints since 3.6.
fn print_status(printer: Printer, checked: &Checked, version: Option<&str>) -> Vec<u8> {
    match printer.format {
        Format::Simple => columns(checked, version).simple(),
        Format::Table => columns(checked, version).table(),
        Format::Fields => Fields::new(printer)
            .field("Hash", checked.hash)
            .field("Revision", checked.revision)
            .field("Keys", checked.keys)
            .field("Size", checked.size_bytes)
            .each(version.as_slice(), |out, version| out.field("Version", inline(version)))
            .end(),
        Format::Json | Format::Own => Object::new()
            .raw("hash", checked.hash)
            .raw("revision", checked.revision)
            .raw("totalKey", checked.keys)
            .raw("totalSize", checked.size_bytes)
            .object("version", version.map(string))
            .line(),
        Format::Protobuf => REFUSED,
    }
}

fn columns(snapshot: &Checked, version: Option<&str>) -> Columns {
    let mut row = vec![
        format!("{:x}", snapshot.hash),
        snapshot.revision.to_string(),
        snapshot.keys.to_string(),
        size(i64::try_from(snapshot.size_bytes).unwrap_or(i64::MAX)),
    ];
    let mut titles = vec!["hash", "revision", "total keys", "total size"];
    if let Some(version) = version {
        titles.push("version");
        row.push(version.to_owned());
    }
    Columns { titles, rows: vec![row] }
}

/// The error for a file that cannot be read or is not a snapshot.
pub(super) fn unreadable(called: Name, path: &Path, error: &FileError) -> Failure {
    let path = path.display();
    match error {
        FileError::Io(error) if called.is_etcds() && error.kind() == ErrorKind::NotFound => {
            Failure::error(format!("stat {path}: no such file or directory"))
        }
        FileError::Refused(_) if called.is_etcds() => Failure::error(error.to_string()),
        error => Failure::error(format!("{path}: {error}")),
    }
}
