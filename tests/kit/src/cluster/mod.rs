//! Members as real processes on this machine: kvd's binary, or a real etcd, which takes the same flags.
//!
//! The crate `kvd-cluster` starts and controls them. This module adds places in other networks, members that join
//! later, and a search for unexpected log lines. It also gives each member its own loopback address, so that ports
//! never collide and the address identifies the member.

mod log;
mod place;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use kvd_cluster::{Plan, start_cluster};
use tempfile::TempDir;

pub use kvd_cluster::Member;
pub use kvd_cluster::forwarder::Forwarder;

use self::log::is_alarming;
pub use self::place::{Place, loopback_address, loopback_network};
use crate::programs::{self, Etcd};

/// The server program of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// kvd.
    Kvd(PathBuf),
    /// A real etcd.
    Etcd(PathBuf),
}

impl Program {
    /// kvd, built from this tree.
    pub fn kvd() -> anyhow::Result<Self> {
        programs::kvd().map(Self::Kvd)
    }

    /// The real etcd from which transcripts are recorded.
    pub fn etcd() -> anyhow::Result<Self> {
        Self::etcd_of(Etcd::V3_5)
    }

    /// A real etcd of this release.
    pub fn etcd_of(release: Etcd) -> anyhow::Result<Self> {
        release.program("etcd").map(Self::Etcd)
    }

    /// The path of the program.
    pub fn path(&self) -> &Path {
        match self {
            Self::Kvd(path) | Self::Etcd(path) => path,
        }
    }

    fn plan(&self, name: String, place: &Place) -> Plan {
        let path = self.path();
        let mut program = programs::command(path);
        if let Some(network) = &place.network {
            // `ip` replaces itself with the program, so the process ID is the member's.
            program = programs::command("ip");
            program.args(["netns", "exec", network]).arg(path);
        }
        let data_dir = place.folder.join(&name);
        Plan::new(program, name, data_dir, place.client_url(), place.peer_url())
    }
}

/// Members that were started together.
#[derive(Debug)]
pub struct Cluster {
    program: Program,
    members: Vec<Member>,
    /// Contains the data directories; `None` if the caller keeps them. Declared after `members`, so that it is removed
    /// after they end.
    _folder: Option<TempDir>,
}

/// A folder for tests that measure pauses or need one leader throughout: on a shared disk, one sync can take longer than
/// an election. It is in memory if that has room for the reserves of several clusters, otherwise on the disk.
pub fn memory_folder() -> std::io::Result<TempDir> {
    const MEMORY: &str = "/dev/shm";
    let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|it| it.f_bavail * it.f_frsize >= 6 << 30);
    let parent = if has_room { PathBuf::from(MEMORY) } else { std::env::temp_dir() };
    tempfile::Builder::new().prefix("kvd-test-").tempdir_in(parent)
}

impl Cluster {
    /// Starts `count` members and waits until each serves. `flags` come after the flags that name and connect them.
    pub fn start(program: &Program, count: usize, flags: &[String]) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("kvd-test-").tempdir()?;
        Self::start_owning(folder, program, count, flags)
    }

    /// Like [`Self::start`], with the data in a [`memory_folder`].
    pub fn start_in_memory(
        program: &Program,
        count: usize,
        flags: &[String],
    ) -> anyhow::Result<Self> {
        Self::start_owning(memory_folder()?, program, count, flags)
    }

    fn start_owning(
        folder: TempDir,
        program: &Program,
        count: usize,
        flags: &[String],
    ) -> anyhow::Result<Self> {
        let folders: Vec<PathBuf> = (0..count).map(|_| folder.path().to_owned()).collect();
        let mut cluster = Self::start_in(program, &folders, flags)?;
        cluster._folder = Some(folder);
        Ok(cluster)
    }

    /// Like [`Self::start`], with the data directory of `m0` in the first of these folders, and so on. The folders stay
    /// when the cluster is dropped.
    pub fn start_in(
        program: &Program,
        folders: &[PathBuf],
        flags: &[String],
    ) -> anyhow::Result<Self> {
        Self::start_at(program, folders.iter().cloned().map(Place::new).collect(), flags)
    }

    /// Like [`Self::start`], with one member at each of these places.
    pub fn start_at(
        program: &Program,
        places: Vec<Place>,
        flags: &[String],
    ) -> anyhow::Result<Self> {
        Self::start_each(program, places, |_| flags.to_vec())
    }

    /// Like [`Self::start_at`], with flags for each member's name.
    pub fn start_each(
        program: &Program,
        places: Vec<Place>,
        flags: impl Fn(&str) -> Vec<String>,
    ) -> anyhow::Result<Self> {
        let plans = places.iter().enumerate().map(|(at, place)| {
            let name = format!("m{at}");
            let flags = flags(&name);
            let mut plan = program.plan(name, place);
            plan.arguments.extend(flags);
            plan
        });
        let members = start_cluster(plans.collect())?;
        members.iter().try_for_each(Member::wait_ready)?;
        Ok(Self { program: program.clone(), members, _folder: None })
    }

    /// The members, in the order of their names `m0`, `m1`, ….
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// A member that the caller can kill, pause or restart.
    pub fn member(&mut self, at: usize) -> &mut Member {
        &mut self.members[at]
    }

    /// The client URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_url().to_owned()).collect()
    }

    /// The lines of all logs at warning level or above that contain none of `expected`.
    pub fn unexpected_log_lines(&self, expected: &[&str]) -> Vec<String> {
        let is_expected = |line: &String| expected.iter().any(|text| line.contains(text));
        let of = |member: &Member| {
            let lines = member.log().into_iter();
            let lines = lines.filter(|line| is_alarming(line) && !is_expected(line));
            lines.map(|line| format!("{}: {line}", member.name())).collect::<Vec<_>>()
        };
        self.members.iter().flat_map(of).collect()
    }

    /// A place for one more member. Add its [`Place::peer_url`] to the cluster before the member joins.
    pub fn place(&self) -> anyhow::Result<Place> {
        let folder = self.members.first().and_then(|member| member.data_dir().parent());
        Ok(Place::new(folder.context("a cluster has a member, and that a folder")?.to_owned()))
    }

    /// Changes the address at which a member listens for its peers, from its next start on.
    pub fn move_to(&mut self, at: usize, place: &Place) {
        for argument in self.members[at].arguments_mut() {
            for flag in ["--listen-peer-urls=", "--initial-advertise-peer-urls="] {
                if argument.starts_with(flag) {
                    *argument = format!("{flag}{}", place.peer_url());
                }
            }
        }
    }

    /// Starts one more member at `place`, which joins the members with the indexes `others`. Returns its index without
    /// waiting until it serves.
    pub fn join(
        &mut self,
        place: &Place,
        others: &[usize],
        flags: &[String],
    ) -> anyhow::Result<usize> {
        let others = others.iter().map(|other| &self.members[*other]);
        let peers = others.map(|member| format!("{}={}", member.name(), member.peer_url()));
        let own = format!("{}={}", self.next_name(), place.peer_url());
        let initial: Vec<String> = peers.chain([own]).collect();
        self.enlist(place, &initial.join(","), |arguments| arguments.extend_from_slice(flags))
    }

    /// The name of the next member to be started.
    pub fn next_name(&self) -> String {
        format!("m{}", self.members.len())
    }

    /// Starts one more member at `place`, with `initial` as its `--initial-cluster`. `edit` can change its flags before
    /// the start. Returns its index without waiting until it serves.
    pub fn enlist(
        &mut self,
        place: &Place,
        initial: &str,
        edit: impl FnOnce(&mut Vec<String>),
    ) -> anyhow::Result<usize> {
        let mut plan = self.program.plan(self.next_name(), place);
        plan.arguments.push(format!("--initial-cluster={initial}"));
        plan.arguments.push("--initial-cluster-state=existing".to_owned());
        edit(&mut plan.arguments);
        self.members.push(plan.start()?);
        Ok(self.members.len() - 1)
    }
}
