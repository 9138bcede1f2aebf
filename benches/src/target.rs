//! A target: a program, and a cluster of its processes on loopback with fresh data.
//!
//! All stores are started with the same flags. A cluster is ready only when every member has answered a linearizable
//! read. Dropping a cluster ends its processes and removes its data.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use kvd_cluster::forwarder::Forwarder;
use kvd_cluster::{Member, Plan, free_addresses, start_cluster};
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvd_proto::etcdserverpb::{RangeRequest, StatusRequest, StatusResponse};
use tempfile::TempDir;

use crate::connection::Connection;
use crate::encryption;
use crate::process::Usage;
use crate::users;

/// How long a cluster may take to answer after its start. A large store needs long to load.
const READY_MAX: Duration = Duration::from_secs(120);

/// The pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(2);

/// The quota of the store, in bytes. It is far above etcd's default of 2 GiB, so that it does not stop the loading.
const QUOTA_BYTES: u64 = 64 * 1024 * 1024 * 1024;

/// A program to measure.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// Its name in the results.
    pub(crate) name: String,
    /// The file to start.
    pub(crate) program: PathBuf,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Understands etcd's flags.
    Store,
    /// The same, with all connections encrypted.
    EncryptedStore,
    /// The same, with authentication on: the load comes from a user with many roles.
    GuardedStore,
    /// kvbench's own server, which answers without doing anything.
    Floor { value_bytes: usize },
}

impl Target {
    /// Whether authentication is on.
    pub(crate) fn is_guarded(&self) -> bool {
        self.kind == Kind::GuardedStore
    }

    /// Whether clients need neither a certificate nor a login.
    pub(crate) fn is_plain(&self) -> bool {
        self.kind == Kind::Store
    }

    /// The same program without encryption and authentication.
    pub(crate) fn plain(&self) -> Self {
        Self { kind: Kind::Store, ..self.clone() }
    }

    /// The same program with all connections encrypted.
    pub(crate) fn encrypted(&self) -> Self {
        Self { kind: Kind::EncryptedStore, ..self.clone() }
    }

    /// The floor server, which answers without doing anything.
    pub(crate) fn floor(value_bytes: usize) -> Result<Self> {
        let program = std::env::current_exe().context("the path of kvbench")?;
        Ok(Self { name: "floor".to_owned(), program, kind: Kind::Floor { value_bytes } })
    }
}

impl FromStr for Target {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, path) = text.split_once('=').ok_or_else(|| anyhow!("not NAME=PATH: {text}"))?;
        ensure!(!name.is_empty(), "a target needs a name: {text}");
        let (kind, path) = match path.split_once(':') {
            Some(("tls", path)) => (Kind::EncryptedStore, path),
            Some(("auth", path)) => (Kind::GuardedStore, path),
            _ => (Kind::Store, path),
        };
        ensure!(Path::new(path).is_file(), "there is no program {path}");
        Ok(Self { name: name.to_owned(), program: path.into(), kind })
    }
}

/// Running processes of one target.
pub(crate) struct Cluster {
    program: PathBuf,
    // Declared before the folder, so that the processes end before their data is removed.
    members: Vec<Member>,
    /// The user's token, if authentication is on.
    token: Option<String>,
    folder: TempDir,
    _forwarders: Vec<Forwarder>,
}

impl Cluster {
    /// Starts `count` members with their data under `folder`, and waits until they answer. `apart` is the latency
    /// that is added between members, in each direction.
    pub(crate) async fn start(
        target: &Target,
        count: usize,
        apart: Duration,
        folder: &Path,
        flags: &[String],
    ) -> Result<Self> {
        // Flushes earlier writes of other programs, so that they do not reach the device during the measurement.
        rustix::fs::sync();
        let folder = tempfile::Builder::new().prefix("kvbench-").tempdir_in(folder)?;
        let (members, forwarders) = match target.kind {
            Kind::Store | Kind::EncryptedStore | Kind::GuardedStore => {
                store_members(target, count, apart, folder.path(), flags)?
            }
            Kind::Floor { value_bytes } => {
                (vec![floor_member(target, value_bytes, folder.path())?], Vec::new())
            }
        };
        let program = target.program.clone();
        let mut cluster = Self { program, members, token: None, folder, _forwarders: forwarders };
        cluster.ready().await.with_context(|| format!("target {}", target.name))?;
        if target.kind == Kind::GuardedStore {
            cluster.token = Some(users::guard(&cluster.url(0)).await?);
            cluster.ready().await?;
        }
        Ok(cluster)
    }

    /// The client URLs, in the order of the members.
    pub(crate) fn urls(&self) -> Vec<String> {
        (0..self.members.len()).map(|number| self.url(number)).collect()
    }

    /// A member's client URL. With a token, the URL has it where others have a user's name.
    fn url(&self, number: usize) -> String {
        let url = self.members[number].client_url();
        match &self.token {
            Some(token) => url.replacen("://", &format!("://{token}@"), 1),
            None => url.to_owned(),
        }
    }

    /// The client URLs, with the leader's first.
    pub(crate) async fn urls_leader_first(&self) -> Result<Vec<String>> {
        let mut urls = self.urls();
        let leader = urls.remove(self.leader().await?);
        urls.insert(0, leader);
        Ok(urls)
    }

    /// The folder that contains the data of all members.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// What the processes have consumed so far.
    pub(crate) fn usage(&self) -> Result<Usage> {
        Usage::of_all(&self.members.iter().map(Member::pid).collect::<Vec<_>>())
    }

    /// The process of a member.
    pub(crate) fn pid(&self, number: usize) -> u32 {
        self.members[number].pid()
    }

    /// Waits until every member has applied all writes that were acknowledged before.
    ///
    /// A linearizable read proves this. The indexes that members report do not, because the member that acknowledged a
    /// write may have applied it before the leader did.
    pub(crate) async fn caught_up(&self) -> Result<()> {
        let begin = Instant::now();
        for url in self.urls() {
            while !read_once(&url, false).await {
                ensure!(begin.elapsed() < READY_MAX, "a member stays behind for {READY_MAX:?}");
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// The number of the leader. For a floor server, which has no leader, this is the first member.
    pub(crate) async fn leader(&self) -> Result<usize> {
        for (number, url) in self.urls().iter().enumerate() {
            let status = status(url).await?;
            let own = status.header.as_ref().map_or(0, |header| header.member_id);
            if status.leader == own {
                return Ok(number);
            }
        }
        bail!("no member leads")
    }

    /// The version that the first member reports.
    pub(crate) async fn version(&self) -> Result<String> {
        Ok(status(&self.url(0)).await?.version)
    }

    /// Kills a member with SIGKILL.
    pub(crate) fn kill(&mut self, number: usize) -> Result<()> {
        self.members[number].kill()
    }

    /// Starts a member that is not running, with its existing data.
    pub(crate) fn restart(&mut self, number: usize) -> Result<()> {
        self.members[number].spawn()
    }

    /// The plan of one more member that will join the others, and its peer URL.
    pub(crate) fn another(&self) -> Result<(Plan, String)> {
        let name = format!("m{}", self.members.len());
        let addresses = free_addresses(2)?;
        let (scheme, _) = self.members[0].client_url().split_once("://").unwrap_or(("http", ""));
        let folder = self.folder.path();
        let mut plan = plan(&self.program, &name, folder, scheme, addresses[0], addresses[1]);
        let first = self.members[0].arguments();
        let known = first.iter().find(|flag| flag.starts_with("--initial-cluster="));
        let known = known.context("the others were told of each other")?;
        let peer_url = format!("{scheme}://{}", addresses[1]);
        plan.arguments.push(format!("{known},{name}={peer_url}"));
        plan.arguments.push("--initial-cluster-state=existing".to_owned());
        // If a flag is given twice, the last one counts.
        plan.arguments.splice(0..0, first.iter().cloned());
        Ok((plan, peer_url))
    }

    /// Starts one more member.
    pub(crate) fn join(&mut self, plan: Plan) -> Result<()> {
        self.members.push(plan.start()?);
        Ok(())
    }

    /// Waits until every member has answered a linearizable read.
    pub(crate) async fn ready(&mut self) -> Result<()> {
        for number in 0..self.members.len() {
            self.answers(number, false).await?;
        }
        Ok(())
    }

    /// Waits for the first answer of a member and returns how long it took.
    pub(crate) async fn answers(&mut self, number: usize, serializable: bool) -> Result<Duration> {
        let begin = Instant::now();
        let url = self.url(number);
        while !read_once(&url, serializable).await {
            let member = &mut self.members[number];
            if member.has_ended() {
                bail!("the server ended ({}): {}", member.wait_end()?, member.tail());
            }
            ensure!(begin.elapsed() < READY_MAX, "no answer in {READY_MAX:?}: {}", member.tail());
            tokio::time::sleep(POLL).await;
        }
        Ok(begin.elapsed())
    }
}

/// The status that a member reports.
pub(crate) async fn status(url: &str) -> Result<StatusResponse> {
    let mut client = MaintenanceClient::new(Connection::open(url).await?);
    Ok(client.status(StatusRequest {}).await?.into_inner())
}

/// Whether a member answers a read now. Each attempt uses a new connection, because the previous one may hang.
async fn read_once(url: &str, serializable: bool) -> bool {
    let attempt = async {
        let mut client = KvClient::new(Connection::open(url).await?);
        let request =
            RangeRequest { key: "ready".into(), serializable, limit: 1, ..Default::default() };
        client.range(request).await?;
        anyhow::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(2), attempt).await.is_ok_and(|read| read.is_ok())
}

fn store_members(
    target: &Target,
    count: usize,
    apart: Duration,
    folder: &Path,
    flags: &[String],
) -> Result<(Vec<Member>, Vec<Forwarder>)> {
    let addresses = free_addresses(count * 3)?;
    let (clients, others) = addresses.split_at(count);
    let (peers, relays) = others.split_at(count);
    let mut forwarders = Vec::new();
    if !apart.is_zero() {
        for (relay, peer) in relays.iter().zip(peers) {
            forwarders.push(Forwarder::with_latency(*relay, *peer, apart)?);
        }
    }
    let reached_at = if apart.is_zero() { peers } else { relays };
    let is_encrypted = target.kind == Kind::EncryptedStore;
    let certificates = if is_encrypted { encryption::flags(folder)? } else { Vec::new() };
    let scheme = if is_encrypted { "https" } else { "http" };
    let plan = |number: usize| {
        let name = format!("m{number}");
        let (client, peer) = (clients[number], reached_at[number]);
        let mut plan = plan(&target.program, &name, folder, scheme, client, peer);
        plan.arguments.extend_from_slice(&certificates);
        plan.arguments.extend([
            // If a flag is given twice, the last one counts.
            format!("--listen-peer-urls={scheme}://{}", peers[number]),
            format!("--quota-backend-bytes={QUOTA_BYTES}"),
            "--log-level=warn".to_owned(),
        ]);
        plan.arguments.extend_from_slice(flags);
        plan
    };
    Ok((start_cluster((0..count).map(plan).collect())?, forwarders))
}

fn floor_member(target: &Target, value_bytes: usize, folder: &Path) -> Result<Member> {
    let address = free_addresses(1)?[0];
    let mut plan = plan(&target.program, "floor", folder, "http", address, address);
    plan.arguments = vec![
        "floor-server".to_owned(),
        format!("--listen={address}"),
        format!("--value-bytes={value_bytes}"),
    ];
    plan.start()
}

fn plan(
    program: &Path,
    name: &str,
    folder: &Path,
    scheme: &str,
    client: SocketAddr,
    peer: SocketAddr,
) -> Plan {
    let url = |address| format!("{scheme}://{address}");
    let (program, data_dir) = (Command::new(program), folder.join(name));
    Plan::new(program, name.to_owned(), data_dir, url(client), url(peer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_name_and_a_program_that_exists() {
        let target: Target = "shell=/bin/sh".parse().unwrap();
        assert_eq!(target.name, "shell");
        assert_eq!("a=tls:/bin/sh".parse::<Target>().unwrap().kind, Kind::EncryptedStore);
        assert_eq!("a=auth:/bin/sh".parse::<Target>().unwrap().kind, Kind::GuardedStore);
        assert!("/bin/sh".parse::<Target>().is_err());
        assert!("=/bin/sh".parse::<Target>().is_err());
        assert!("none=/no/such/program".parse::<Target>().is_err());
    }

    #[tokio::test]
    async fn a_server_that_ends_at_once_is_an_error_with_its_last_words() {
        let target: Target = "false=/bin/false".parse().unwrap();
        let Err(error) =
            Cluster::start(&target, 1, Duration::ZERO, &std::env::temp_dir(), &[]).await
        else {
            panic!("a program that only fails was taken for a server");
        };
        assert!(format!("{error:#}").contains("the server ended"), "{error:#}");
    }
}
