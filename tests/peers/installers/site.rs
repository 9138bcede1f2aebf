//! The hosts on which an installer works. Each is a directory and a loopback address, and they count from 1.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use kvd_cluster::{Member, Plan};
use kvd_kit::cluster::{loopback_network, memory_folder};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::{running, wait};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tempfile::TempDir;

/// The release whose tools stand in for the Go libraries of installers.
pub(super) const ETCD: Etcd = Etcd::V3_6;

/// The key with which the tests check the data.
const KEY: &str = "step";

/// On a busy machine, a joining member may give up with this message. Every installer then starts it again.
const NO_RESPONSE: &str = "no member named in --initial-cluster answers";

pub(super) struct Site {
    /// Before `directory`, so that the members end before their files are deleted.
    members: BTreeMap<usize, Mutex<Member>>,
    directory: TempDir,
    /// The hosts' addresses without their last number.
    pub(super) network: String,
    /// The scheme of all URLs; `http` until a test calls [`Self::encrypt`].
    scheme: &'static str,
    /// The flags with which `etcdctl` finds its certificates.
    pub(super) client: Vec<String>,
}

impl Site {
    /// Three hosts with empty data directories.
    pub(super) fn new() -> Result<Self> {
        let (members, directory, network) = (BTreeMap::new(), memory_folder()?, loopback_network());
        let site = Self { members, directory, network, scheme: "http", client: Vec::new() };
        fs::create_dir(site.bin())?;
        symlink(programs::kvd()?, site.bin().join("etcd"))?;
        for name in ["etcdctl", "etcdutl"] {
            symlink(programs::kvctl()?, site.bin().join(name))?;
        }
        (1..=3).try_for_each(|host| site.create_data_dir(host))?;
        Ok(site)
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The directory in which kvd and kvctl have etcd's names, as in the image.
    pub(super) fn bin(&self) -> PathBuf {
        self.directory().join("bin")
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.directory().join(name).display().to_string()
    }

    pub(super) fn name(host: usize) -> String {
        format!("cp{host}")
    }

    pub(super) fn data_dir(&self, host: usize) -> String {
        self.path(&format!("{}/data", Self::name(host)))
    }

    pub(super) fn empty_data_dir(&self, host: usize) -> Result<()> {
        fs::remove_dir_all(self.data_dir(host))?;
        self.create_data_dir(host)
    }

    fn create_data_dir(&self, host: usize) -> Result<()> {
        Ok(fs::DirBuilder::new().recursive(true).mode(0o700).create(self.data_dir(host))?)
    }

    pub(super) fn address(&self, host: usize) -> String {
        format!("{}{host}", self.network)
    }

    pub(super) fn client_url(&self, host: usize) -> String {
        format!("{}://{}:2379", self.scheme, self.address(host))
    }

    pub(super) fn peer_url(&self, host: usize) -> String {
        format!("{}://{}:2380", self.scheme, self.address(host))
    }

    /// Makes all URLs `https`. Clients trust `CA.crt`, and show `CLIENT.crt`.
    pub(super) fn encrypt(&mut self, ca: &str, client: &str) {
        self.scheme = "https";
        let (ca, client) = (self.path(ca), self.path(client));
        let flags = format!("--cacert={ca}.crt --cert={client}.crt --key={client}.key");
        self.client = words(&flags);
    }

    /// Runs OpenSSL in the site's directory.
    pub(super) fn openssl(&self, line: &str) -> Result<()> {
        let mut openssl = programs::command(programs::find("openssl")?);
        run(openssl.args(words(line)).current_dir(self.directory())).map(drop)
    }

    /// Writes `NAME.crt` and `NAME.key` of a new CA.
    pub(super) fn ca(&self, name: &str) -> Result<()> {
        self.openssl(&new_certificate(name))
    }

    /// Writes `NAME.crt` and `NAME.key` for a server and client at these hosts. The common name is `name`.
    pub(super) fn certificate(&self, ca: &str, name: &str, hosts: &[usize]) -> Result<()> {
        let names: String = hosts.iter().map(|at| format!(",IP:{}", self.address(*at))).collect();
        self.openssl(&format!(
            "{} -CA {ca}.crt -CAkey {ca}.key -addext basicConstraints=critical,CA:FALSE \
             -addext extendedKeyUsage=serverAuth,clientAuth -addext subjectAltName=DNS:localhost{names}",
            new_certificate(name)
        ))
    }

    /// Starts kvd under the name `etcd`, with these flags and variables.
    pub(super) fn start(&mut self, host: usize, flags: &str, env: &[(&str, &str)]) -> Result<()> {
        let mut program = programs::command(self.bin().join("etcd"));
        program.envs(env.iter().copied());
        let (name, data_dir) = (Self::name(host), self.data_dir(host).into());
        let mut plan =
            Plan::new(program, name, data_dir, self.client_url(host), self.peer_url(host));
        plan.arguments = words(flags);
        self.members.insert(host, Mutex::new(plan.start()?));
        Ok(())
    }

    /// Stops a member with SIGTERM.
    pub(super) fn stop(&mut self, host: usize) -> Result<()> {
        let member = self.members.remove(&host).context("the member runs")?;
        let mut member = member.lock();
        ensure!(member.terminate()?.success(), "{}", member.tail());
        Ok(())
    }

    /// The process that was last started on a host.
    pub(super) fn member(&self, host: usize) -> Result<MutexGuard<'_, Member>> {
        self.members.get(&host).map(Mutex::lock).context("the member was started")
    }

    /// Ends a member with SIGKILL, if it still runs.
    pub(super) fn kill(&mut self, host: usize) {
        self.members.remove(&host);
    }

    pub(super) fn kill_all(&mut self) {
        self.members.clear();
    }

    /// Repeats `attempt` until it succeeds. Fails at once if a member has ended.
    pub(super) fn retry<T>(&self, what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let has_ended = || {
            let mut ended =
                self.members.values().map(Mutex::lock).filter(|member| member.has_ended());
            ended.any(|mut member| !member.tail().contains(NO_RESPONSE) || member.spawn().is_err())
        };
        let result = wait::ok(what, || if has_ended() { Ok(None) } else { attempt().map(Some) })?;
        result.with_context(|| format!("a member ended before {what}"))
    }

    /// Sends one request to a host with etcd's own `etcdctl`, and returns the output.
    pub(super) fn etcdctl(&self, host: usize, line: &str) -> Result<String> {
        let mut etcdctl = programs::command(ETCD.program("etcdctl")?);
        etcdctl.args(&self.client).arg(format!("--endpoints={}", self.client_url(host)));
        run(etcdctl.args(words(line)))
    }

    /// The same for a request that may be repeated until it succeeds.
    pub(super) fn ask(&self, host: usize, line: &str) -> Result<Value> {
        let line = format!("--write-out=json {line}");
        Ok(serde_json::from_str(&self.retry(&line, || self.etcdctl(host, &line))?)?)
    }

    /// The entry of a host in the member list of host 1.
    fn listed(&self, host: usize) -> Result<Value> {
        let has_url = |member: &Value| member["peerURLs"][0] == self.peer_url(host);
        self.listing(1)?.into_iter().find(has_url).context("the member is not listed")
    }

    fn listing(&self, host: usize) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.ask(host, "member list")?["members"].take())?)
    }

    /// Adds a host through host 1 with these flags of `member add`, and returns the value for `--initial-cluster`.
    pub(super) fn add(&self, host: usize, name: &str, flags: &str) -> Result<String> {
        let add = format!("member add {name} --peer-urls={} {flags}", self.peer_url(host));
        // An attempt that timed out may have added the member.
        let attempt = || self.listed(host).map(drop).or_else(|_| self.etcdctl(1, &add).map(drop));
        self.retry(&add, attempt)?;
        let entry = |member: &Value| {
            let url = member["peerURLs"][0].as_str().unwrap_or_default();
            format!("{}={url}", member["name"].as_str().unwrap_or(name))
        };
        Ok(self.listing(1)?.iter().map(entry).collect::<Vec<_>>().join(","))
    }

    /// Promotes a learner as soon as the leader allows it.
    pub(super) fn promote(&self, host: usize) -> Result<()> {
        self.retry("the learner is promoted", || {
            let member = self.listed(host)?;
            if member["isLearner"] == true {
                let id = member["ID"].as_u64().context("a member has an id")?;
                self.etcdctl(1, &format!("member promote {id:x}"))?;
            }
            Ok(())
        })
    }

    /// Restores host 1 as installers do with etcd's library: the result has etcd's format.
    pub(super) fn restore_as_etcd(&self, file: &str, name: &str) -> Result<()> {
        self.restore_with(&ETCD.program("etcdutl")?, file, name)
    }

    /// Restores host 1 as the only member, with this name.
    pub(super) fn restore_with(&self, etcdutl: &Path, file: &str, name: &str) -> Result<()> {
        let (data_dir, url) = (self.data_dir(1), self.peer_url(1));
        let line = format!(
            "snapshot restore {file} --name={name} --data-dir={data_dir} \
             --initial-cluster={name}={url} --initial-advertise-peer-urls={url}"
        );
        run(programs::command(etcdutl).args(words(&line))).map(drop)
    }

    /// Writes the test's key through host 1.
    pub(super) fn put(&self, value: &str) -> Result<()> {
        self.ask(1, &format!("put {KEY} {value}")).map(drop)
    }

    /// Checks that the first `count` hosts are the cluster's voters, and that each reads this value.
    pub(super) fn expect(&self, count: usize, value: &str) -> Result<()> {
        for host in 1..=count {
            let get = format!("get {KEY} --print-value-only");
            let found = self.retry(&get, || self.etcdctl(host, &get))?;
            ensure!(found.trim_end() == value, "host {host} has {found:?} instead of {value:?}");
            self.retry("all members are listed as voters", || {
                let members = self.listing(host)?;
                let are_voters = members.iter().all(|member| member["isLearner"] != true);
                ensure!(members.len() == count && are_voters, "host {host} lists {members:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The end of each member's log.
    pub(super) fn logs(&self) -> String {
        self.members
            .values()
            .map(Mutex::lock)
            .map(|it| format!("--- {}:\n{}\n", it.name(), it.tail()))
            .collect()
    }
}

fn new_certificate(name: &str) -> String {
    format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN={name} \
         -keyout {name}.key -out {name}.crt"
    )
}

/// Splits a command line without quotes.
pub(super) fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// The standard output of a command that must succeed.
pub(super) fn run(command: &mut Command) -> Result<String> {
    let output = running::output(command, b"")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}\n{errors}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}
