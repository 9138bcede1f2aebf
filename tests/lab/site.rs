//! Hosts of a cluster with balancers and virtual addresses. Everything on them is started from the files that
//! `kvctl generate` wrote, as their service managers would do it.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::wait;
use tempfile::TempDir;

use crate::measure::data_folder;
use crate::network::{CLIENTS, Network};
use crate::{kubernetes, network};

/// Where each host has its certificates, according to descriptions with `certificates`.
pub(crate) const CERTIFICATES: &str = "/run/pki";

/// Pause between two checks.
pub(crate) const LOOK: Duration = Duration::from_millis(50);
/// Number of members; their hosts come before those of the balancers.
pub(crate) const MEMBERS: usize = 3;

/// A process on a host. Dropping it kills it, with all that it started.
pub(crate) struct Process(Child);

impl Process {
    /// Starts a program on a host.
    pub(crate) fn start(network: &Network, place: usize, words: &[String]) -> Result<Self> {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &network.name(place)]);
        // The first process of a namespace takes all others along when it ends.
        let own = ["unshare", "--pid", "--uts", "--ipc", "--fork", "--kill-child", "--mount-proc"];
        command.args(own).args(words);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self(command.spawn()?))
    }

    /// Asks the program to end, and waits until it has.
    fn end(mut self) -> Result<()> {
        self.signal("-TERM")?;
        self.0.wait()?;
        Ok(())
    }

    /// Signals the first process of the namespace. Only if that one is killed, all others are, too.
    fn signal(&self, signal: &str) -> Result<()> {
        let outer = self.0.id();
        let inner = fs::read_to_string(format!("/proc/{outer}/task/{outer}/children"))?;
        network::run("kill", &[signal, inner.trim()])
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself. Programs that change their user outlive `unshare --kill-child`.
        let _inner_ended = self.signal("-KILL");
        let _ended = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// The part of a program on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Member,
    Balancer,
    /// The program that moves virtual addresses.
    Addresses,
    ApiServer,
    /// Kubernetes' controller manager and scheduler.
    Controllers,
}

/// Where the members run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    External,
    Stacked,
    /// Stacked, and the last member is a witness.
    Witnessed,
}

/// The hosts. Processes end before their network.
pub(crate) struct Site {
    running: BTreeMap<(Role, usize), Process>,
    pub(crate) network: Network,
    folder: TempDir,
    _data: TempDir,
}

impl Site {
    /// Generates the files for three members and this many balancers, and starts the members. `settings` are lines of
    /// the description. The programs in `needed` must be installed.
    pub(crate) fn new(needed: &[&str], balancers: usize, settings: &str) -> Result<Self> {
        for name in needed {
            programs::find(name)?;
        }
        let mut settings = format!("clients: [{}/32]\n{settings}\n", Network::address(CLIENTS));
        if balancers > 0 {
            settings.push_str(&format!("  hosts: {}\n", hosts(MEMBERS..MEMBERS + balancers)));
        }
        Self::of(Layout::External, MEMBERS + balancers, &settings)
    }

    /// The same for a network of so many hosts, if `settings` describe all but the members.
    pub(crate) fn of(layout: Layout, hosts: usize, settings: &str) -> Result<Self> {
        let (folder, data) = (tempfile::tempdir()?, data_folder()?);
        generate(folder.path(), data.path(), layout, settings)?;
        let network = Network::new(hosts)?;
        let mut site = Self { running: BTreeMap::new(), network, folder, _data: data };
        for member in 0..MEMBERS {
            let rules = site.files(member).join("kvd.nft").display().to_string();
            let name = site.network.name(member);
            network::run("ip", &["netns", "exec", &name, "nft", "-f", &rules])?;
            site.start(Role::Member, member)?;
        }
        for member in 0..MEMBERS {
            site.until_healthy(member)?;
        }
        Ok(site)
    }

    /// The files of a host.
    pub(crate) fn files(&self, place: usize) -> PathBuf {
        self.folder.path().join(format!("h{place}"))
    }

    /// The folder with the description, `cluster.yaml`, and with the files of all hosts.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Runs a script on a host, in [`Self::folder`], and returns all that it printed. It fails with its first command
    /// that fails.
    pub(crate) fn run(&self, place: usize, script: &str) -> Result<String> {
        let programs = [programs::kvctl()?, Etcd::V3_5.program("etcdctl")?].into_iter();
        let folders = programs.filter_map(|it| Some(format!("{}:", it.parent()?.display())));
        let script = format!("exec 2>&1\nPATH={}$PATH\n{script}", folders.collect::<String>());
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.network.name(place)]).args(shell(&script));
        let output = command.current_dir(self.folder()).stdin(Stdio::null()).output()?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success(), "{script}\n{printed}");
        Ok(printed)
    }

    /// Starts a program of a host.
    pub(crate) fn start(&mut self, role: Role, place: usize) -> Result<()> {
        let files = self.files(place);
        let words = match role {
            Role::Member => from_unit(&files)?,
            Role::Balancer => return self.start_words(role, place, &balancer(&files)?),
            Role::Addresses => addresses(&files)?,
            Role::ApiServer => kubernetes::api_server(self.folder(), place)?,
            Role::Controllers => kubernetes::controllers(self.folder(), place)?,
        };
        // A real host has its certificates in its own file system.
        let own = Some(files.join("pki")).filter(|it| it.exists());
        let own = own.unwrap_or_else(|| self.folder().join("apiserver/pki"));
        let own = own.display();
        let moved = |word: String| {
            word.replace(CERTIFICATES, &format!("{own}/etcd"))
                .replace("/run/apiserver-etcd", &format!("{own}/apiserver-etcd"))
        };
        self.start_words(role, place, &Vec::from_iter(words.into_iter().map(moved)))
    }

    /// Starts BIRD on the clients' host, as the router of these hosts.
    pub(crate) fn start_router(&mut self, places: Range<usize>) -> Result<()> {
        let router = Network::address(CLIENTS);
        let neighbour = |place: usize| {
            format!(
                "protocol bgp {{ local {router} as 64513; neighbor {} as 64512; bfd on; error wait time 1, 1;
                 connect delay time 1; connect retry time 1; ipv4 {{ import all; export none; }}; }}\n",
                Network::address(place)
            )
        };
        let config = format!(
            "router id {router};\nprotocol device {{ }}\nprotocol bfd {{ }}\n\
             protocol kernel {{ merge paths on; ipv4 {{ import none; export all; }}; }}\n{}",
            String::from_iter(places.map(neighbour))
        );
        let file = self.folder().join("router.conf");
        fs::write(&file, config)?;
        let words = shell(&format!("exec bird -f -c {} -s /run/router.ctl", file.display()));
        self.start_words(Role::Addresses, CLIENTS, &words)
    }

    /// The number of hosts to which the router leads an address.
    pub(crate) fn routes(&self, address: Ipv4Addr) -> Result<usize> {
        let mut ip = Command::new("ip");
        ip.args(["-n", &self.network.name(CLIENTS), "route", "show", &address.to_string()]);
        Ok(String::from_utf8(ip.output()?.stdout)?.matches(" via ").count())
    }

    fn start_words(&mut self, role: Role, place: usize, words: &[String]) -> Result<()> {
        self.running.insert((role, place), Process::start(&self.network, place, words)?);
        Ok(())
    }

    /// Kills a program of a host.
    pub(crate) fn kill(&mut self, role: Role, place: usize) -> Result<()> {
        self.running.remove(&(role, place)).context("it does not run").map(drop)
    }

    /// Restarts a member as its service manager does.
    pub(crate) fn restart(&mut self, member: usize) -> Result<()> {
        self.running.remove(&(Role::Member, member)).context("it does not run")?.end()?;
        self.start(Role::Member, member)
    }

    /// Waits until a host says that it is healthy.
    pub(crate) fn until_healthy(&self, place: usize) -> Result<()> {
        wait::until(&format!("host {place} is healthy"), || self.is_healthy(place))
    }

    /// Whether a host says that it is healthy.
    pub(crate) fn is_healthy(&self, place: usize) -> Result<bool> {
        self.answers(place, "/role/voter")
    }

    /// Whether a host answers a health check from itself with 200.
    fn answers(&self, place: usize, path: &str) -> Result<bool> {
        self.passes(place, &format!("http://127.0.0.1:2381{path}"))
    }

    /// Whether a URL responds to this host with success.
    pub(crate) fn passes(&self, place: usize, url: &str) -> Result<bool> {
        let mut curl = Command::new("ip");
        curl.args(["netns", "exec", &self.network.name(place), "curl", "-ksf", "-m1", url]);
        Ok(curl.output()?.status.success())
    }

    /// The leader, or a follower.
    pub(crate) fn member(&self, is_leader: bool) -> Result<usize> {
        wait::some("one member leads", || {
            let leads = (0..MEMBERS).map(|member| self.answers(member, "/role/leader"));
            let leads = leads.collect::<Result<Vec<bool>>>()?;
            let is_one = leads.iter().filter(|leads| **leads).count() == 1;
            Ok(leads.iter().position(|leads| is_one && *leads == is_leader))
        })
    }
}

/// These hosts, as a list in a description.
pub(crate) fn hosts(places: Range<usize>) -> String {
    let host = |at| format!("{{name: h{at}, address: {}}}", Network::address(at));
    format!("[{}]", Vec::from_iter(places.map(host)).join(", "))
}

/// The lines of a description with which BIRD announces addresses to the clients' host.
pub(crate) fn by_bird() -> String {
    let router = Network::address(CLIENTS);
    format!(
        "address-manager: bird\nbgp: {{as-number: 64512, routers: [{{address: {router}, as-number: 64513}}]}}"
    )
}

fn generate(folder: &Path, data: &Path, layout: Layout, settings: &str) -> Result<()> {
    let members = (0..MEMBERS).map(|at| {
        let (address, data_dir) = (Network::address(at), data.join(format!("data{at}")));
        let is_witness = layout == Layout::Witnessed && at == MEMBERS - 1;
        let data_dir = data_dir.display();
        format!("{{name: h{at}, address: {address}, data-dir: {data_dir}, witness: {is_witness}}}")
    });
    let (program, members) = (programs::kvd()?, Vec::from_iter(members).join(", "));
    let description = format!("program: {}\nmembers: [{members}]\n{settings}", program.display());
    let file = folder.join("cluster.yaml");
    fs::write(&file, description)?;
    let topology = if layout == Layout::External { "external" } else { "stacked" };
    let generate = ["generate", "--topology", topology];
    let mut commands = vec![&generate[..]];
    if settings.contains(CERTIFICATES) {
        commands.push(&["tls", "init"]);
    }
    for words in commands {
        let mut kvctl = programs::command(programs::kvctl()?);
        let written = kvctl.args(words).arg("--output").arg(folder).arg(&file).output()?;
        ensure!(written.status.success(), "{}", String::from_utf8_lossy(&written.stderr));
    }
    Ok(())
}

/// Program and arguments from a member's systemd unit.
pub(crate) fn from_unit(files: &Path) -> Result<Vec<String>> {
    command_of(&files.join("kvd.service"))
}

fn command_of(unit: &Path) -> Result<Vec<String>> {
    let unit = fs::read_to_string(unit)?.replace("\\\n", " ");
    let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart="));
    Ok(line.context("ExecStart")?.split_whitespace().map(str::to_owned).collect())
}

/// The balancer whose configuration the host has.
fn balancer(files: &Path) -> Result<Vec<String>> {
    let has = |name: &str| files.join(name).is_file();
    let files = files.display();
    if has("haproxy.cfg") {
        Ok(shell(&format!(
            "ln -s {files}/pki/etcd {CERTIFICATES}\nexec haproxy -db -f {files}/haproxy.cfg"
        )))
    } else if has("nginx.conf") {
        Ok(shell(&format!("exec nginx -e stderr -g 'daemon off;' -c {files}/nginx.conf")))
    } else {
        bail!("no balancer in {files}")
    }
}

/// The program whose configuration the host has.
fn addresses(files: &Path) -> Result<Vec<String>> {
    let own = fs::read_dir(files)?.flatten().map(|file| file.path());
    let unit = own.into_iter().find(|path| path.to_string_lossy().contains("kvd-vip-"));
    match unit {
        Some(unit) => command_of(&unit),
        None if files.join("corosync.conf").is_file() => Ok(shell(&pacemaker(files)?)),
        None if files.join("bird.conf").is_file() => {
            let files = files.display();
            Ok(shell(&format!(
                "sh {files}/announce.sh &\nexec bird -f -c {files}/bird.conf -s /run/bird.ctl"
            )))
        }
        None => keepalived(files),
    }
}

/// Corosync and Pacemaker, as on a host of their own. The first host describes the addresses once all are there.
fn pacemaker(files: &Path) -> Result<String> {
    let name = files.file_name().unwrap_or_default().to_string_lossy();
    let config = fs::read_to_string(files.join("corosync.conf"))?;
    let names = Vec::from_iter(config.lines().filter_map(|it| it.trim().strip_prefix("name: ")));
    let files = files.display();
    let describe = match names.first() {
        Some(first) if *first == name => format!(
            "until crm_mon -1 | grep -q 'Online: .* {} '; do sleep 0.2; done\nsh $FILES/../pacemaker.sh",
            names.join(" ")
        ),
        _ => String::new(),
    };
    Ok(format!(
        "FILES={files}
        hostname {name}
        for folder in /dev/shm /var/lib/pacemaker /var/lib/corosync /var/log; do mount -t tmpfs tmpfs $folder; done
        mkdir -p /run/lock /run/resource-agents /run/agents /var/log/cluster
        for folder in cib pengine cores blackbox; do
            install -d -o hacluster -g haclient /var/lib/pacemaker/$folder
        done
        install -d -o hacluster -g haclient /var/log/pacemaker
        cp -r /usr/lib/ocf/resource.d/. /run/agents
        install -D $FILES/healthy /run/agents/kvd/healthy
        mount --bind /run/agents /usr/lib/ocf/resource.d
        mount --bind $FILES /etc/corosync
        corosync -f &
        until corosync-cmapctl >/dev/null 2>&1; do sleep 0.1; done
        pacemakerd &
        {describe}
        wait"
    ))
}

/// keepalived, after the commands that the files for systemd add to its unit.
fn keepalived(files: &Path) -> Result<Vec<String>> {
    let mut script = format!("mount --bind {} /etc/keepalived\n", files.display());
    let added = files.join("keepalived.service.d/interfaces.conf");
    if added.is_file() {
        let added = fs::read_to_string(added)?;
        let commands = added.lines().filter_map(|line| line.strip_prefix("ExecStartPre="));
        commands.for_each(|command| script.push_str(&format!("{command}\n")));
    }
    Ok(shell(&format!("{script}exec keepalived --dont-fork --log-console")))
}

/// Runs a script with a `/run` of its own, as on a host of its own.
pub(crate) fn shell(script: &str) -> Vec<String> {
    let script = format!("set -e\nPATH=$PATH:/usr/sbin\nmount -t tmpfs tmpfs /run\n{script}");
    ["sh", "-c", &script].map(str::to_owned).to_vec()
}

/// The hosts that hold an address.
pub(crate) fn holders(names: &[String], address: Ipv4Addr) -> Result<Vec<usize>> {
    let mut holders = Vec::new();
    for (at, name) in names.iter().enumerate() {
        let mut ip = Command::new("ip");
        ip.args(["-n", name, "-o", "address", "show", "to", &address.to_string()]);
        let shown = ip.output()?;
        ensure!(shown.status.success(), "{}", String::from_utf8_lossy(&shown.stderr));
        if !shown.stdout.is_empty() {
            holders.push(at);
        }
    }
    Ok(holders)
}
