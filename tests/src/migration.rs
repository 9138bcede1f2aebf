//! Runs the commands of `kvctl migrate` between two clusters.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_kit::cluster::Place;
use kvd_kit::running::Running;
use kvd_kit::{programs, wait};

use crate::fault::caller::Caller;
use crate::snapshot::run;

/// The commands of a migration.
pub struct Migration {
    /// The addresses of the old cluster, separated by commas.
    pub old: String,
    /// Those of the new one.
    pub new: String,
    /// `NAME:PASSWORD`, if authentication is on.
    pub user: Option<String>,
}

impl Migration {
    /// Saves the old cluster, and restores it for so many members: of kvd, or of etcd if its `etcdutl` is given. Returns
    /// their places; they do not run yet.
    pub fn prepare(
        old: &[String],
        user: Option<String>,
        folder: &Path,
        members: usize,
        etcdutl: Option<&Path>,
    ) -> anyhow::Result<(Self, Vec<Place>)> {
        let places: Vec<Place> = (0..members).map(|_| Place::new(folder.to_owned())).collect();
        let new = places.iter().map(Place::client_url).collect::<Vec<_>>().join(",");
        let migration = Self { old: old.join(","), new, user };
        let file = folder.join("snapshot.db");
        migration.run(&["save", file.to_str().context("temporary directories are text")?])?;
        (0..members).try_for_each(|at| restore(&file, &places, at, etcdutl))?;
        Ok((migration, places))
    }

    /// Runs a step, which must succeed; returns its output. The error has both outputs.
    pub fn run(&self, words: &[&str]) -> anyhow::Result<String> {
        let output = self.command(words)?.output()?;
        let printed = String::from_utf8(output.stdout)?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{words:?}: {printed}{said}");
        Ok(printed)
    }

    /// Runs `switch` until it finds `follow` fast enough, which a busy machine may prevent for a while.
    pub fn switch(&self) -> anyhow::Result<String> {
        wait::some("the switch begins", || match self.run(&["switch", "--give-up-after=100s"]) {
            Err(error) if error.to_string().contains("the switch has not begun") => Ok(None),
            printed => printed.map(Some),
        })
    }

    /// Starts `follow`; its reports are in the test's output.
    pub fn follow(&self) -> anyhow::Result<Running> {
        Running::start(self.command(&["follow"])?.stdout(Stdio::null()))
    }

    fn command(&self, words: &[&str]) -> anyhow::Result<Command> {
        let mut command = programs::command(kvctl()?);
        command.args(["--endpoints", &self.old]);
        command.args(self.user.iter().flat_map(|user| ["--user", user]));
        command.arg("migrate").args(words);
        if matches!(words, ["follow" | "switch", ..]) {
            command.args(["--to", &self.new]);
        }
        Ok(command)
    }
}

/// Restores a file for the member at one of these places: for kvd, or for etcd if its `etcdutl` is given.
pub fn restore(
    file: &Path,
    places: &[Place],
    at: usize,
    etcdutl: Option<&Path>,
) -> anyhow::Result<()> {
    let peers = places.iter().enumerate().map(|(at, it)| format!("m{at}={}", it.peer_url()));
    let peers = format!("--initial-cluster={}", peers.collect::<Vec<_>>().join(","));
    let (file, name) = (file.display().to_string(), format!("--name=m{at}"));
    let data_dir = format!("--data-dir={}/m{at}", places[at].folder.display());
    let url = format!("--initial-advertise-peer-urls={}", places[at].peer_url());
    let words = ["snapshot", "restore", &file, &name, &data_dir, &peers, &url];
    match etcdutl {
        Some(etcdutl) => run(etcdutl, &words).map(drop),
        None => run(&kvctl()?, &[&words[..], &["--bump-revision=0"]].concat()).map(drop),
    }
}

/// The kvctl beside the kvd under test if there is one, so that a release build is measured as a whole.
pub fn kvctl() -> anyhow::Result<PathBuf> {
    let beside = programs::kvd()?.with_file_name("kvctl");
    if beside.exists() { Ok(beside) } else { programs::kvctl() }
}

/// Makes at least so many revisions as fast as 64 clients can: puts of 1 KB, and keys that are deleted at once like locks.
pub fn write_backlog(caller: &Caller, revisions: usize) -> anyhow::Result<()> {
    caller.run(|client| async move {
        let client = &client;
        let writes = stream::iter(0..revisions.div_ceil(4)).map(|at| async move {
            client.put(format!("new/{at}"), vec![b'v'; 1_000]).await?;
            client.put(format!("lock/{at}"), "held").await?;
            client.delete(format!("lock/{at}")).await?;
            client.put(format!("hot/{}", at % 10), vec![b'v'; 1_000]).await.map(drop)
        });
        writes.buffer_unordered(64).try_collect::<()>().await
    })?;
    Ok(())
}

/// The revision of a cluster, by a linearizable read.
pub fn revision(caller: &Caller) -> anyhow::Result<i64> {
    let read = caller.run(|client| async move {
        client.range(RangeRequest { key: "k".into(), ..Default::default() }).await
    });
    Ok(read?.header.context("a response has a header")?.revision)
}
