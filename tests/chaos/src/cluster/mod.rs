//! The members of a run: their processes, and the network and disks that its faults need.

mod certificates;
pub(crate) mod flags;
mod membership;
pub(crate) mod tenancy;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use kvd_client::{Client, Options};
use kvd_cluster::disk::{Kind, LoopDisk};
use kvd_cluster::{Member, Plan, start_cluster};
use kvd_kit::cluster::Place;
use kvd_kit::programs;
use tokio::runtime::Handle;

use crate::fault::Fault;
use crate::go;
use crate::network::Network;
use crate::settings::{Orders, ask};
use crate::workload_kind::Workload;

/// The size of a member's own file system. Its image takes only the space that is written.
const DISK_BYTES: u64 = 2 << 30;

/// How long a cluster may take to serve once no fault is left.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// How long the operator's calls wait for a response.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Time between two polls.
const POLL: Duration = Duration::from_millis(50);

/// The running members.
pub(crate) struct Cluster {
    pub(crate) seats: Vec<Seat>,
    pub(crate) network: Option<Network>,
    /// The endpoints of all members, and how to connect with all permissions.
    pub(crate) options: Options,
    /// The operator's client of all members.
    pub(crate) client: Client,
    /// The flags that all members have.
    flags: Vec<String>,
    /// The flags with which kvctl connects.
    pub(crate) kvctl_flags: Vec<String>,
    /// The directory of the members' logs.
    logs: PathBuf,
    /// Guests so far.
    guests: u16,
    runtime: Handle,
    slowsync: Option<PathBuf>,
    scratch: PathBuf,
}

/// One member. A replacement takes over its name and addresses.
pub(crate) struct Seat {
    pub(crate) member: Member,
    /// Declared after the member, so that it is unmounted after the process has ended.
    pub(crate) disk: Option<LoopDisk>,
}

/// See [`Cluster::guest`].
pub(crate) struct Guest {
    pub(crate) plan: Plan,
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) client_url: String,
    pub(crate) peer_url: String,
}

/// The location of the cluster's backups.
pub(crate) fn backups(scratch: &Path) -> String {
    format!("file://{}/backups", scratch.display())
}

impl Cluster {
    /// Starts the members with their data in `scratch` and their logs in `logs`, and waits until each serves.
    pub(crate) fn start(orders: &Orders, scratch: &Path, logs: &Path) -> anyhow::Result<Self> {
        let has = |test: fn(Fault) -> bool| orders.faults.iter().copied().any(test);
        let network = has(Fault::is_of_network).then(|| Network::new(orders.members, orders.seed));
        let network = network.transpose()?;
        let place = |at| {
            let place = Place { encrypted: orders.settings.tls, ..Place::new(scratch.to_owned()) };
            let address = if network.is_some() { Network::address(at) } else { place.address };
            Place { address, ..place }
        };
        let places: Vec<Place> = (0..orders.members).map(place).collect();
        let mut options = Options::new(places.iter().map(Place::client_url));
        options.request_timeout = orders.settings.timeout;
        let mut kvctl_flags = Vec::new();
        if orders.settings.users {
            kvctl_flags.push(format!("--user=root:{}", tenancy::PASSWORD));
            // A client works without a login until authentication is on.
            options = options.user("root", tenancy::PASSWORD);
        }
        let mut flags = common_flags(orders, scratch);
        if orders.settings.tls {
            options.tls = Some(certificates::issue(scratch, &places, &mut flags)?);
            kvctl_flags.extend(certificates::kvctl_flags(scratch));
        }
        flags.extend_from_slice(&orders.settings.server_flag);
        let mut cluster = Self {
            seats: Vec::new(),
            network,
            client: Client::lazy(options.clone().request_timeout(ADMIN_TIMEOUT))?,
            options,
            flags: flags.clone(),
            kvctl_flags,
            logs: logs.to_owned(),
            guests: 0,
            runtime: Handle::current(),
            slowsync: has(|fault| fault == Fault::DiskSlow).then(go::slowsync).transpose()?,
            scratch: scratch.to_owned(),
        };
        let (mut plans, mut disks) = (Vec::new(), Vec::new());
        for (at, place) in places.iter().enumerate() {
            let disk =
                has(Fault::needs_disks).then(|| LoopDisk::new_in(scratch, Kind::Ext4, DISK_BYTES));
            let (disk, name) = (disk.transpose()?, format!("m{at}"));
            let data_dir = disk.as_ref().map_or(scratch, LoopDisk::path).join(&name);
            let first = orders.settings.upgrade_from.as_ref().unwrap_or(&orders.server);
            let (program, log) = (cluster.command(at, first), logs.join(format!("{name}.log")));
            let mut plan = Plan::new(program, name, data_dir, place.client_url(), place.peer_url());
            plan.arguments.extend_from_slice(&flags);
            plan.log_file = Some(log);
            plans.push(plan);
            disks.push(disk);
        }
        let members = start_cluster(plans)?.into_iter().zip(disks);
        cluster.seats = members.map(|(member, disk)| Seat { member, disk }).collect();
        (0..orders.members).try_for_each(|at| cluster.wait_serving(at, RECOVERY_TIME))?;
        if orders.settings.users {
            cluster.add_users().context("adding users")?;
            // The first client would go on without a login, as the user in its certificate.
            cluster.client = Client::lazy(cluster.options.clone().request_timeout(ADMIN_TIMEOUT))?;
        }
        if orders.settings.quotas {
            cluster.add_quotas().context("setting quotas")?;
        }
        // A server that does not sync would otherwise forget its cluster at the first power cut, and show no lost write.
        cluster.sync_disks()?;
        Ok(cluster)
    }

    /// Makes everything on the members' own disks durable.
    pub(crate) fn sync_disks(&self) -> anyhow::Result<()> {
        let mut disks = self.seats.iter().filter_map(|seat| seat.disk.as_ref());
        disks.try_for_each(|disk| Ok(rustix::fs::syncfs(fs::File::open(disk.path())?)?))
    }

    /// The plan of a *guest*: a further process on the host of a member, with ports of its own. No workload uses it, and
    /// it leaves within one step of the operator.
    pub(crate) fn guest(&mut self, host: usize, program: &Path) -> Guest {
        self.guests += 1;
        let name = format!("g{}", self.guests);
        let (client_url, peer_url) = (self.spare_url(host, 0), self.spare_url(host, 1));
        let data_dir = self.scratch.join(&name);
        let command = self.command(host, program);
        let mut plan = Plan::new(
            command,
            name.clone(),
            data_dir.clone(),
            client_url.clone(),
            peer_url.clone(),
        );
        plan.arguments.extend_from_slice(&self.flags);
        plan.log_file = Some(self.logs.join("guests.log"));
        Guest { plan, name, data_dir, client_url, peer_url }
    }

    /// A URL on a member's host with one of the two ports of the last guest. They lie below those of outgoing connections.
    pub(crate) fn spare_url(&self, host: usize, which: u16) -> String {
        let port = 3_000 + self.guests % 10_000 * 2 + which;
        self.seats[host].member.peer_url().replace(":2380", &format!(":{port}"))
    }

    /// The command that runs a program as this member. Each of its words replaces itself by the next program.
    pub(crate) fn command(&self, at: usize, program: &Path) -> Command {
        // Ctrl-C must not reach a member, and no member may outlive this process.
        let mut command = programs::command("setsid");
        command.args(self.network.iter().flat_map(|network| network.enter_words(at)));
        command.args(["setpriv", "--pdeathsig=KILL"]);
        if let Some(slowsync) = &self.slowsync {
            command.arg(slowsync).arg("-while").arg(self.slow_switch(at));
        }
        command.arg(program);
        command
    }

    /// The member's syncs are slow while this file exists.
    pub(crate) fn slow_switch(&self, at: usize) -> PathBuf {
        self.scratch.join(format!("m{at}.slow"))
    }

    /// A client of one member.
    pub(crate) fn client(&self, at: usize) -> anyhow::Result<Client> {
        Ok(self.client.at(&self.options.endpoints[at])?)
    }

    /// The member that says that it leads, if there is one.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.options.endpoints.iter().position(|endpoint| {
            let status = self.runtime.block_on(self.client.status(endpoint));
            status.is_ok_and(|it| it.header.is_some_and(|header| header.member_id == it.leader))
        })
    }

    /// Waits until a member answers a linearizable read. Fails at once if its process has ended.
    pub(crate) fn wait_serving(&self, at: usize, timeout: Duration) -> anyhow::Result<()> {
        let member = &self.seats[at].member;
        let waited =
            self.retry(timeout, || Ok(member.has_ended() || self.serves(at).map(|()| true)?));
        if member.has_ended() {
            bail!("m{at} has ended: {}", last_words(member));
        }
        waited.with_context(|| format!("m{at} does not serve after {timeout:?}"))
    }

    /// Reads at a member once.
    pub(crate) fn serves(&self, at: usize) -> anyhow::Result<()> {
        // A new connection, because an old one may wait for TCP's next retransmission.
        let mut options = self.options.clone().request_timeout(ADMIN_TIMEOUT);
        options.endpoints = vec![options.endpoints.swap_remove(at)];
        self.runtime.block_on(Client::lazy(options)?.get("marker"))?;
        Ok(())
    }

    /// Repeats an attempt until it returns true. After the timeout, it fails with the last error.
    pub(crate) fn retry(
        &self,
        timeout: Duration,
        mut attempt: impl FnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            match attempt() {
                Ok(true) => return Ok(()),
                last if begun.elapsed() > timeout => return last.and_then(|_| bail!("timed out")),
                _ => self.runtime.block_on(async { tokio::time::sleep(POLL).await }),
            }
        }
    }

    /// Deletes a stopped member's data.
    pub(crate) fn wipe(&self, at: usize) -> anyhow::Result<()> {
        let data_dir = self.seats[at].member.data_dir();
        fs::remove_dir_all(data_dir).with_context(|| format!("deleting {}", data_dir.display()))
    }
}

/// Whether a program in Go or Rust reports a panic in this line of its log.
pub(crate) fn is_panic(line: &str) -> bool {
    line.starts_with("panic") || line.contains("panicked at")
}

/// Why a process ended, as far as its log tells.
pub(crate) fn last_words(member: &Member) -> String {
    let lines = member.log();
    let panic = lines.iter().find(|line| is_panic(line));
    panic.or(lines.last()).map_or("it logged nothing", |line| line).chars().take(400).collect()
}

fn common_flags(orders: &Orders, scratch: &Path) -> Vec<String> {
    // With a short log, members catch up by entries, from a checkpoint and by snapshot.
    let mut flags = vec!["--snapshot-count=500".to_owned()];
    let has_catch_up_flag = |program: &Path| {
        ask(program, "--help").is_ok_and(|help| help.contains("--snapshot-catchup-entries"))
    };
    if orders.settings.upgrade_from.iter().chain([&orders.server]).all(|it| has_catch_up_flag(it)) {
        flags.push("--snapshot-catchup-entries=200".to_owned());
    }
    if orders.settings.users {
        flags.push("--bcrypt-cost=4".to_owned());
    }
    if orders.counts_upkeep() {
        flags.push("--log-level=debug".to_owned());
    }
    if orders.workloads.contains(&Workload::Backup) {
        flags.push(format!("--backup-to={}", backups(scratch)));
        flags.extend(["--backup-every=1m".to_owned(), "--backup-keep=10m".to_owned()]);
    }
    flags
}
