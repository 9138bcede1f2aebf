//! Backups that a cluster writes by itself, and the moments that come back from them.

use std::path::Path;

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::{programs, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::snapshot::{restore, run};

/// A cluster's backups.
struct Backups {
    url: String,
    key: String,
}

impl Backups {
    /// The times and revisions of all snapshots, the oldest first.
    fn list(&self) -> anyhow::Result<Vec<(String, i64)>> {
        let words = ["snapshot", "list", &self.url, "--backup-key-file", &self.key, "-w", "json"];
        let list: serde_json::Value = serde_json::from_str(&run(&programs::kvctl()?, &words)?)?;
        let list = list.as_array().context("a list")?.iter();
        list.map(|one| {
            let to = one["to"].as_str().context("a time")?;
            Ok((to.to_owned(), one["revision"].as_i64().context("a revision")?))
        })
        .collect()
    }

    /// Starts a member with the store as it was at that moment, and returns what it has.
    fn at(&self, moment: &str, folder: &Path) -> anyhow::Result<Restored> {
        let folder = folder.join(moment.replace(':', "-"));
        std::fs::create_dir_all(&folder)?;
        let flags = ["--bump-revision=0", "--at", moment, "--backup-key-file", &self.key];
        let place = restore(&programs::kvctl()?, Path::new(&self.url), &folder, &flags)?;
        let cluster = Cluster::start_at(&Program::kvd()?, vec![place], &[])?;
        let caller = Caller::new(&cluster.endpoints())?;
        let endpoint = cluster.endpoints().remove(0);
        let revision = caller.status(&endpoint)?.header.context("a header")?.revision;
        let hash = caller.run(|client| async move { client.hash_kv(&endpoint, revision).await })?;
        let value = caller.get("key")?.map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
        let leases = caller.run(|client| async move { client.lease_leases().await })?.leases.len();
        Ok(Restored { revision, hash: hash.hash, value, leases })
    }
}

/// The state that came back.
#[derive(Debug, PartialEq, Eq)]
struct Restored {
    revision: i64,
    hash: u32,
    value: Option<String>,
    leases: usize,
}

#[test]
fn any_moment_comes_back() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let key = folder.path().join("key");
    std::fs::write(&key, "5e".repeat(32))?;
    let backups = Backups {
        url: format!("file://{}/backups", folder.path().display()),
        key: key.to_str().context("text")?.to_owned(),
    };
    let flags =
        [format!("--backup-to={}", backups.url), format!("--backup-key-file={}", backups.key)];
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &flags)?;
    let caller = Caller::new(&cluster.endpoints())?;
    wait::until("there is a snapshot", || Ok(!backups.list()?.is_empty()))?;

    caller.run(|client| async move { client.lease_grant(3600, 77).await })?;
    let mut moments = Vec::new();
    for number in 0..3 {
        let revision = caller.put("key", format!("value {number}"))?;
        let endpoint = cluster.endpoints().remove(0);
        // Another member may have answered the put. After a linearizable read, this one has it, too.
        caller.all(&endpoint, "key")?;
        let hash = caller.run(|client| async move { client.hash_kv(&endpoint, revision).await })?;
        let value = Some(format!("value {number}"));
        moments.push(Restored { revision, hash: hash.hash, value, leases: 1 });
    }
    let last = moments[2].revision.to_string();
    wait::until("the backup has the last write", || Ok(backups.at(&last, folder.path()).is_ok()))?;
    for expected in &moments {
        let found = backups.at(&expected.revision.to_string(), &folder.path().join("again"))?;
        ensure!(found == *expected, "{found:?} instead of {expected:?}");
    }
    let future = backups.at("999", folder.path()).err().context("it is in the future")?;
    ensure!(format!("{future:#}").contains("the backup ends at revision"), "{future:#}");

    // The next leader begins with a snapshot of its own, from which newer moments come back.
    let before = backups.list()?.len();
    let leader = caller.leader()?;
    cluster.member(leader).kill()?;
    wait::until("the new leader writes a snapshot", || Ok(backups.list()?.len() > before))?;
    let (to, revision) = backups.list()?.pop().context("a snapshot")?;
    ensure!(revision == moments[2].revision, "{revision}");
    // Times in the list have no fractions, so a second later is certainly after the snapshot.
    let later = to.replace('Z', ".999Z");
    ensure!(backups.at(&later, folder.path())? == moments[2], "another state at {later}");
    Ok(())
}
