//! `migrate save`: a snapshot that also says how much time leases have left, and has the [hold].

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use kvd_client::proto::etcdserverpb::CompactionRequest;
use kvd_client::{Compare, Op, Txn};
use kvd_core::command::{HOLD, LeaseGrant};

use super::side::Side;
use super::{hold, leases};
use crate::failure::Failure;
use crate::output::Outcome;
use crate::output::progress::{self, Progress};
use crate::transfer::snapshot::{PartFile, lost_values, save, warnings};

pub(super) async fn run(old: &Side, path: &Path, deletes_lost: bool) -> Result<Outcome, Failure> {
    let endpoint = old.endpoint().await?;
    if deletes_lost {
        delete_lost(old, &endpoint).await?;
    }
    let mut plain = OsString::from(path);
    plain.push(".plain");
    let plain = PathBuf::from(plain);
    save(old.called, &old.client, &endpoint, &plain, false).await?;
    let noted = note(old, &plain, path).await;
    let removed = fs::remove_file(&plain);
    noted?;
    removed.map_err(|error| Failure::error(format!("{}: {error}", plain.display())))?;
    Ok(Outcome::printed(format!("Snapshot saved at {}\n", path.display())))
}

/// Both clusters must have the same keys and revisions, so the snapshot cannot simply leave these values out.
async fn delete_lost(old: &Side, endpoint: &str) -> Result<(), Failure> {
    let client = old.client.at(endpoint)?;
    loop {
        let (lost, mut revision) = (lost_values(&client, endpoint).await?, 0);
        if lost.is_empty() {
            return Ok(());
        }
        // At once, because no member can name them after the compaction.
        warnings(&lost).iter().for_each(|line| progress::note(line));
        for (written, key) in lost {
            let is_current = Compare::mod_revision(key.clone()).equals(written);
            let deleted = client.commit(Txn::new().when(is_current).then(Op::delete(key))).await?;
            revision = deleted.revision;
        }
        client.compact(CompactionRequest { revision, physical: false }).await?;
    }
}

async fn note(old: &Side, plain: &Path, path: &Path) -> Result<(), Failure> {
    let _progress = Progress::new(old.called, "adding the time that leases have left");
    let left = match old.exactly_once().await? {
        // kvd notes it in its snapshots.
        Some(_) => BTreeMap::new(),
        // Asked after the snapshot: no lease gets less time than it has.
        None => leases::left(old).await?,
    };
    let hold = LeaseGrant { id: HOLD, ttl_seconds: hold::SECONDS };
    let failed = |error: std::io::Error| Failure::error(format!("{}: {error}", path.display()));
    let mut file = PartFile::create(path).map_err(failed)?;
    kvd_etcd_files::note_lease_times(plain, &mut file, &left, hold)
        .map_err(|error| Failure::error(format!("{error:#}")))?;
    file.finish().map_err(failed)
}
