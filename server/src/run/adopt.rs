//! Takes over the data directory of an etcd that ran here before (`--adopt-etcd-data`).
//!
//! ```text
//!   member/          etcd's files; then kvd's
//!   adopting/member  the new member, while it is built and until it has moved to member/
//!   member.etcd      etcd's files afterwards, as they were
//! ```
//!
//! Whenever the process ends, either `member/` still has etcd's files, or the next start completes the move.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context as _, ensure};
use kvd_config::Config;
use kvd_offline::{Restore, restore};

/// Converts etcd's data, if there is any and the flag asks for it.
pub(super) fn adopt(config: &Config) -> anyhow::Result<()> {
    let root = &config.data_dir;
    let (member, adopting, old) =
        (root.join("member"), root.join("adopting"), root.join("member.etcd"));
    if config.adopts_etcd_data && member.join("snap/db").exists() {
        ensure!(
            config.wal_dir.is_none(),
            "--adopt-etcd-data needs etcd's log in its data directory, without --wal-dir"
        );
        ensure!(
            !old.exists(),
            "{} has the data of an etcd that was taken over earlier: move it away first",
            old.display()
        );
        // An interrupted start may have left an incomplete member, or one that etcd has overtaken since.
        remove(&adopting)?;
        let restored = restore(&Restore {
            file: root.clone(),
            journal: None,
            data_dir: Some(adopting.clone()),
            flags: flags(config),
            skip_hash_check: false,
            revisions_skipped: 0,
        })
        .context("taking over etcd's data")?;
        restored.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        fs::rename(&member, &old)?;
        tracing::info!(
            revision = %restored.revision,
            old = %old.display(),
            "took over etcd's data; the old files can be deleted once you are sure to stay"
        );
    }
    if !member.exists() && adopting.join("member").exists() {
        fs::rename(adopting.join("member"), &member)?;
        File::open(root)?.sync_all()?;
        remove(&adopting)?;
    }
    Ok(())
}

/// The member begins as the only one of its cluster, because the other members' data would not be the same. They join it
/// without data.
fn flags(config: &Config) -> Vec<String> {
    let urls = config.listed_peer_urls();
    let members: Vec<String> = urls.iter().map(|url| format!("{}={url}", config.name)).collect();
    vec![
        format!("--name={}", config.name),
        format!("--initial-cluster={}", members.join(",")),
        format!("--initial-advertise-peer-urls={}", urls.join(",")),
        format!("--initial-cluster-token={}", config.initial_cluster_token),
    ]
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
