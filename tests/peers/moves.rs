//! Data moves from a real etcd to kvd and back, and from kvd to etcd and back, with the programs of etcd 3.5, 3.6 and
//! 3.7. After each move and after a restart, the new member has the same revisions, history, leases, users and roles.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use kvd_client::Options;
use kvd_client::proto::etcdserverpb::CompactionRequest;
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_tests::fault::caller::Caller;
use kvd_tests::snapshot::{restore, run};

/// The user that may do everything.
pub(super) const ROOT: [&str; 2] = ["root", "rootpw"];

/// The programs of one release.
pub(super) struct Release {
    pub(super) etcd: PathBuf,
    pub(super) etcdctl: PathBuf,
    pub(super) etcdutl: PathBuf,
}

impl Release {
    pub(super) fn of(release: Etcd) -> anyhow::Result<Self> {
        let [etcd, etcdctl, etcdutl] =
            ["etcd", "etcdctl", "etcdutl"].map(|name| release.program(name));
        Ok(Self { etcd: etcd?, etcdctl: etcdctl?, etcdutl: etcdutl? })
    }
}

/// Everything that a move must keep.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Picture {
    revision: i64,
    /// The hash of the history up to ten revisions, and the compaction mark.
    hashes: Vec<(i64, u32, i64)>,
    /// Each lease with its granted time and its keys.
    leases: Vec<(i64, i64, Vec<Vec<u8>>)>,
    /// The lines that etcdctl prints about users and roles.
    rights: Vec<String>,
}

/// A cluster of one member in which data has arrived.
pub(super) struct Stop {
    pub(super) cluster: Cluster,
    /// The member's client URL.
    pub(super) endpoint: String,
    pub(super) caller: Caller,
}

impl Stop {
    pub(super) fn start(program: &Program, place: Place, flags: &[String]) -> anyhow::Result<Self> {
        let cluster = Cluster::start_at(program, vec![place], flags)?;
        let endpoint = cluster.endpoints().remove(0);
        let caller = Caller::with(Options::new([endpoint.clone()]).user(ROOT[0], ROOT[1]))?;
        Ok(Self { cluster, endpoint, caller })
    }

    pub(super) fn etcdctl(&self, release: &Release, words: &[&str]) -> anyhow::Result<String> {
        let user = ROOT.join(":");
        let first = ["--endpoints", &self.endpoint, "--user", &user];
        run(&release.etcdctl, &[&first[..], words].concat())
    }

    /// Writes what a move could lose: several revisions of a key, deletions, transactions, leases, a compaction, users.
    pub(super) fn fill(&self, release: &Release) -> anyhow::Result<()> {
        let caller = Caller::new(std::slice::from_ref(&self.endpoint))?;
        let ctl = |words: &[&str]| {
            run(&release.etcdctl, &[&["--endpoints", &self.endpoint], words].concat())
        };
        caller.run(|client| async move { client.lease_grant(3600, 77).await })?;
        ctl(&["put", "leased", "v", "--lease=4d"])?;
        for number in 0..300 {
            caller.put(&format!("k{}", number % 100), vec![b'v'; number * 40])?;
        }
        ctl(&["del", "k2", "k3"])?;
        let compacted = caller.put("before", "the compaction")?;
        caller.run(|client| async move {
            let compaction = CompactionRequest { revision: compacted, physical: true };
            client.compact(compaction).await
        })?;
        for number in 0..50 {
            caller.put(&format!("later{}", number % 7), format!("{number}"))?;
        }
        ctl(&["del", "later1"])?;
        for words in [
            &["role", "add", "reader"][..],
            &["role", "grant-permission", "reader", "read", "a", "z"],
            &["role", "grant-permission", "reader", "readwrite", "--from-key", "x"],
            &["user", "add", "root:rootpw"],
            &["user", "grant-role", "root", "root"],
            &["user", "add", "alice:pw"],
            &["user", "grant-role", "alice", "reader"],
            &["user", "add", "cert", "--no-password"],
            &["auth", "enable"],
        ] {
            ctl(words)?;
        }
        Ok(())
    }

    pub(super) fn picture(&self, release: &Release) -> anyhow::Result<Picture> {
        let endpoint = &self.endpoint;
        let revision = self.caller.status(endpoint)?.header.context("a header")?.revision;
        let hashes = self.hashes(revision)?;
        let mut leases = Vec::new();
        for lease in self.caller.run(|client| async move { client.lease_leases().await })?.leases {
            let id = lease.id;
            let left = self
                .caller
                .run(|client| async move { client.lease_time_to_live(id, true).await })?;
            ensure!(left.ttl > 0, "lease {id} has ended");
            // etcd gives them in any order.
            let mut keys: Vec<Vec<u8>> = left.keys.iter().map(|key| key.to_vec()).collect();
            keys.sort_unstable();
            leases.push((id, left.granted_ttl, keys));
        }
        Ok(Picture { revision, hashes, leases, rights: self.rights(release)? })
    }

    /// The hashes of the history up to this revision and up to each of the nine before, and the compaction mark.
    pub(super) fn hashes(&self, revision: i64) -> anyhow::Result<Vec<(i64, u32, i64)>> {
        let hash = |revision| {
            let to = self.endpoint.clone();
            let hash = self.caller.run(|client| async move { client.hash_kv(&to, revision).await });
            Ok(hash.map(|hash| (revision, hash.hash, hash.compact_revision))?)
        };
        (revision - 9..=revision).map(hash).collect()
    }

    /// The lines that etcdctl prints about users and roles.
    pub(super) fn rights(&self, release: &Release) -> anyhow::Result<Vec<String>> {
        let words =
            ["role list", "role get reader", "user list", "user get alice", "user get cert"];
        words
            .into_iter()
            .map(|words| self.etcdctl(release, &words.split(' ').collect::<Vec<_>>()))
            .collect()
    }

    /// Saves the state with etcdctl.
    fn save(&self, release: &Release, file: &Path) -> anyhow::Result<()> {
        let file = file.to_str().context("temporary folders are text")?;
        self.etcdctl(release, &["snapshot", "save", file]).map(|_printed| ())
    }

    /// Checks that everything is here, also after a restart, and that alice still has her password and her rights.
    pub(super) fn has(&mut self, expected: &Picture, release: &Release) -> anyhow::Result<()> {
        for _ in 0..2 {
            let found = self.picture(release)?;
            ensure!(found == *expected, "{found:#?} instead of {expected:#?}");
            let alice = ["--endpoints", &self.endpoint, "--user", "alice:pw"];
            run(&release.etcdctl, &[&alice[..], &["get", "before"]].concat())?;
            let refused = run(&release.etcdctl, &[&alice[..], &["put", "before", "x"]].concat());
            ensure!(refused.is_err(), "alice may only read this key");
            self.cluster.member(0).kill()?;
            self.cluster.member(0).spawn()?;
            self.cluster.members()[0].wait_ready()?;
        }
        Ok(())
    }
}

/// The tools of both projects name a snapshot by the same hash and revision.
fn ensure_same_status(release: &Release, file: &Path) -> anyhow::Result<()> {
    let file = file.to_str().context("text")?;
    let status = |tool: &Path| -> anyhow::Result<(serde_json::Value, serde_json::Value)> {
        let status = run(tool, &["snapshot", "status", file, "-w", "json"])?;
        let status: serde_json::Value = serde_json::from_str(&status)?;
        Ok((status["hash"].clone(), status["revision"].clone()))
    };
    let (ours, theirs) = (status(&programs::kvctl()?)?, status(&release.etcdutl)?);
    ensure!(ours == theirs, "{ours:?} instead of {theirs:?}");
    Ok(())
}

/// Moves the data from the first program to the second one and back, and writes more before each move.
fn moves(release: Release, begins_in_etcd: bool) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (kvd, etcd) = (Program::kvd()?, Program::Etcd(release.etcd.clone()));
    let programs = if begins_in_etcd { [&etcd, &kvd] } else { [&kvd, &etcd] };
    let mut stop = Stop::start(programs[0], Place::new(folder.path().join("0")), &[])?;
    stop.fill(&release)?;
    for (number, program) in [(1, programs[1]), (2, programs[0]), (3, programs[1])] {
        stop.caller.put("before", format!("move {number}"))?;
        let expected = stop.picture(&release)?;
        let file = folder.path().join(format!("{number}.db"));
        stop.save(&release, &file)?;
        drop(stop);
        ensure_same_status(&release, &file)?;
        let folder = folder.path().join(number.to_string());
        std::fs::create_dir(&folder)?;
        let place = match program {
            Program::Kvd(_) => {
                restore(&programs::kvctl()?, &file, &folder, &["--bump-revision=0"])?
            }
            Program::Etcd(_) => restore(&release.etcdutl, &file, &folder, &[])?,
        };
        stop = Stop::start(program, place, &[])?;
        stop.has(&expected, &release)?;
    }
    Ok(())
}

#[test]
fn etcd_3_5_to_kvd_and_back() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_5)?, true)
}

#[test]
fn etcd_3_6_to_kvd_and_back() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_6)?, true)
}

#[test]
fn etcd_3_7_to_kvd_and_back() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_7)?, true)
}

#[test]
fn kvd_to_etcd_3_5_and_back() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_5)?, false)
}

#[test]
fn kvd_to_etcd_3_6_and_back() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_6)?, false)
}

#[test]
fn kvd_to_etcd_3_7_and_back() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_7)?, false)
}
