//! `hashkv`: hashes the history in a file, to compare it with running members.

use std::path::PathBuf;

use clap::Args;
use kvd_etcd_files::SnapshotFile;

use super::snapshot::unreadable;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::Progress;
use crate::output::{LIST_FORMATS, Outcome, Reply};

/// Hash the key history in a snapshot, a database of etcd, or the data directory of a stopped etcd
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

impl Hashkv {
    pub(crate) fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let [file] = self.arguments.as_slice() else {
            let count = self.arguments.len();
            return Err(Failure::error(format!("accepts 1 arg(s), received {count}")));
        };
        global.allow(&LIST_FORMATS)?;
        let progress = Progress::new(&format!("hashing {}", file.display()));
        let hash = SnapshotFile::open(file).and_then(|mut file| file.hash_kv(self.rev));
        drop(progress);
        let hash = hash.map_err(|error| unreadable(file, &error))?;
        Ok(Outcome::printed(Reply::FileHash(hash).print(global)))
    }
}
