//! `hashkv`: hashes the history in a file, to compare it with running members.

use std::path::PathBuf;

use clap::Args;
use kvd_core::view::KvHash;
use kvd_etcd_files::SnapshotFile;

use super::snapshot::unreadable;
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::fields::Fields;
use crate::output::json::Object;
use crate::output::progress::Progress;
use crate::output::{Columns, Format, LIST_FORMATS, Outcome, Printer, REFUSED};

/// Hash the key history in a snapshot, an etcd database, or a stopped etcd's data directory
///
/// `endpoint hashkv --rev` prints the same hash for members with the same history.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl snapshot save backup.db && kvctl hashkv backup.db")]
pub(crate) struct Hashkv {
    #[arg(value_name = "FILE")]
    arguments: Vec<PathBuf>,
    /// Hash up to this revision; 0 means the latest
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    rev: i64,
}

impl Run for Hashkv {
    const NEEDS: Needs = Needs::Files;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let [file] = self.arguments.as_slice() else {
            let count = self.arguments.len();
            return Err(Failure::error(format!("accepts 1 arg(s), received {count}")));
        };
        global.printer.allow(&LIST_FORMATS)?;
        let progress = Progress::new(global.called, &format!("hashing {}", file.display()));
        let hash = SnapshotFile::open(file).and_then(|mut file| file.hash_kv(self.rev));
        drop(progress);
        let hash = hash.map_err(|error| unreadable(global.called, file, &error))?;
        Ok(Outcome::printed(print(global.printer, &hash)))
    }
}

fn print(printer: Printer, hash: &KvHash) -> Vec<u8> {
    let KvHash { hash, hash_revision, compact_revision } = hash;
    let row = vec![hash.to_string(), hash_revision.to_string(), compact_revision.to_string()];
    let columns =
        Columns { titles: vec!["hash", "hash revision", "compact revision"], rows: vec![row] };
    match printer.format {
        Format::Simple => columns.simple(),
        Format::Table => columns.table(),
        Format::Fields => Fields::new(printer)
            .field("Hash", hash)
            .field("Hash revision", hash_revision)
            .field("Compact revision", compact_revision)
            .end(),
        Format::Json | Format::Own => Object::new()
            .raw("hash", hash)
            .raw("hashRevision", hash_revision)
            .raw("compactRevision", compact_revision)
            .line(),
        Format::Protobuf => REFUSED,
    }
}
