//! RKE2, after `pkg/executor/staticpod` in its source, and `pkg/etcd/etcd.go` in that of k3s.
//!
//! The static pod works with kvd's image. But before RKE2 restarts the pod, its own program reads a copy of etcd's file
//! `member/snap/db`. kvd has no such file, so it can only be RKE2's external datastore.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use kvd_tests::http;
use serde_json::{Value, json};

use super::site::Site;
use super::{Installer, exercise};

#[test]
fn the_pod_of_rke2_runs_kvd_but_rke2_finds_no_database_to_read() -> Result<()> {
    let mut site = Site::new()?;
    site.ca("server-ca")?;
    site.ca("peer-ca")?;
    site.certificate("server-ca", "client", &[])?;
    site.certificate("server-ca", "server-client", &[1, 2, 3])?;
    site.certificate("peer-ca", "peer-server-client", &[1, 2, 3])?;
    site.encrypt("server-ca", "client");
    exercise(&mut site, &mut Rke2::default())?;
    ensure!(!Path::new(&site.data_dir(1)).join("member/snap/db").exists());
    Ok(())
}

#[derive(Default)]
struct Rke2 {
    /// Counts the restores, each of which gives the members new names.
    generation: usize,
    /// The settings with which each member began. RKE2 repeats them at every start.
    initial: BTreeMap<usize, Value>,
}

impl Rke2 {
    fn name(&self, host: usize) -> String {
        format!("{}-{}", Site::name(host), self.generation)
    }

    /// Writes the configuration file into the data directory, and starts the pod's command.
    fn start(&self, site: &mut Site, host: usize, is_reset: bool) -> Result<()> {
        let (data_dir, address) = (site.data_dir(host), site.address(host));
        let security = |ca: &str, own: &str| {
            let (ca, own) = (site.path(ca), site.path(own));
            json!({
                "cert-file": format!("{own}.crt"), "key-file": format!("{own}.key"),
                "client-cert-auth": true, "trusted-ca-file": format!("{ca}.crt"),
            })
        };
        let fixed = json!({
            "name": self.name(host), "data-dir": data_dir, "force-new-cluster": is_reset,
            "listen-client-urls": site.client_url(host), "advertise-client-urls": site.client_url(host),
            "listen-peer-urls": site.peer_url(host),
            "listen-metrics-urls": format!("http://{address}:2381"),
            "listen-client-http-urls": format!("https://{address}:2382"),
            "client-transport-security": security("server-ca", "server-client"),
            "peer-transport-security": security("peer-ca", "peer-server-client"),
            "snapshot-count": 10000, "heartbeat-interval": 500, "election-timeout": 5000,
            "logger": "zap", "log-outputs": ["stderr"],
            "socket-options": {"reuse-address": true, "reuse-port": true},
            "experimental-initial-corrupt-check": true,
            "experimental-watch-progress-notify-interval": 5_000_000_000_u64,
        });
        let entries = [&fixed, &self.initial[&host]].into_iter().filter_map(Value::as_object);
        let lines: String = entries.flatten().map(|(key, it)| format!("{key}: {it}\n")).collect();
        fs::write(format!("{data_dir}/name"), self.name(host))?;
        fs::write(format!("{data_dir}/config"), lines)?;
        site.start(host, &format!("--config-file={data_dir}/config"), &[])
    }

    fn found(&mut self, site: &mut Site, is_reset: bool) -> Result<()> {
        let url = site.peer_url(1);
        let initial = json!({
            "initial-cluster": format!("{}={url}", self.name(1)), "initial-cluster-state": "new",
            "initial-advertise-peer-urls": url,
        });
        self.initial.insert(1, initial);
        self.start(site, 1, is_reset)?;
        self.test(site, 1)
    }

    /// RKE2's test of a member, and the pod's probe.
    fn test(&self, site: &Site, host: usize) -> Result<()> {
        site.retry("the member is listed under its name", || {
            let members = site.etcdctl(host, "member list")?;
            let own = format!("{}, {}", self.name(host), site.peer_url(host));
            ensure!(members.contains(&own), "{members}");
            Ok(())
        })?;
        site.ask(host, "alarm list")?;
        site.etcdctl(host, "--command-timeout=60s defrag")?;
        let url = format!("http://{}:2381", site.address(host));
        let probe = http::ask(&url, "GET", "/health?serializable=true", "")?;
        ensure!(probe.status == 200, "{probe:?}");
        Ok(())
    }
}

impl Installer for Rke2 {
    fn create(&mut self, site: &mut Site) -> Result<()> {
        self.found(site, false)
    }

    /// RKE2 gives a joining member no `initial-advertise-peer-urls`.
    fn join(&mut self, site: &mut Site, host: usize) -> Result<()> {
        let cluster = site.add(host, &self.name(host), "--learner")?;
        let initial = json!({"initial-cluster": cluster, "initial-cluster-state": "existing"});
        self.initial.insert(host, initial);
        self.start(site, host, false)?;
        site.promote(host)?;
        self.test(site, host)
    }

    fn restart(&mut self, site: &mut Site, host: usize) -> Result<()> {
        let log = Path::new(&site.data_dir(host)).join("member/wal");
        ensure!(log.is_dir(), "RKE2 would take this member for a new one");
        self.start(site, host, false)
    }

    fn back_up(&mut self, site: &mut Site, file: &str) -> Result<()> {
        site.etcdctl(1, &format!("snapshot save {file}")).map(drop)
    }

    /// `--cluster-reset` restores under the old name, and then forces a new cluster under a new one.
    fn restore(&mut self, site: &mut Site, file: &str) -> Result<()> {
        site.restore_as_etcd(file, &self.name(1))?;
        self.generation += 1;
        self.found(site, true)
    }
}
