//! kubespray's roles `etcd` and `recover_control_plane`, with etcd as a service of the host.
//!
//! The unit has `Type=notify` and a file of variables. The roles use the `etcdctl` of the same archive, which is ours.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::thread;

use anyhow::{Result, ensure};
use kvd_kit::programs;
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::refusal::fatal_message;

use super::site::{Site, run, words};
use super::{Installer, exercise};

/// The variables of `/etc/etcd.env` that are the same on all hosts.
const COMMON: &str = "ETCD_METRICS=basic ETCD_ELECTION_TIMEOUT=5000 ETCD_HEARTBEAT_INTERVAL=250 \
    ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd ETCD_PROXY=off ETCD_AUTO_COMPACTION_RETENTION=8 ETCD_SNAPSHOT_COUNT=10000 \
    ETCD_ENABLE_V2=true ETCD_CLIENT_CERT_AUTH=true ETCD_PEER_CLIENT_CERT_AUTH=True \
    ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=True ETCDCTL_ENDPOINTS=https://127.0.0.1:2379";

/// The hosts that save a snapshot at the same time.
const SAVERS: usize = 5;

struct Inventory {
    hosts: usize,
}

/// Runs `etcdctl`, which gets its settings from variables.
fn etcdctl(site: &Site, hosts: usize, line: &str) -> Result<String> {
    let endpoints: Vec<String> = (1..=hosts).map(|host| site.client_url(host)).collect();
    let mut etcdctl = programs::command(site.bin().join("etcdctl"));
    etcdctl.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", endpoints.join(","));
    for (name, file) in [("CERT", "admin.crt"), ("KEY", "admin.key"), ("CACERT", "ca.crt")] {
        etcdctl.env(format!("ETCDCTL_{name}"), site.path(file));
    }
    run(etcdctl.args(words(line)))
}

impl Inventory {
    /// Starts the unit, and returns the socket at which systemd listens.
    fn start(&self, site: &mut Site, host: usize, state: &str) -> Result<UnixDatagram> {
        let socket = site.path(&format!("notify{host}"));
        let _absent_at_first = fs::remove_file(&socket);
        let systemd = UnixDatagram::bind(&socket)?;
        systemd.set_read_timeout(Some(TIMEOUT))?;
        let (client, peer) = (site.client_url(host), site.peer_url(host));
        let all = (1..=self.hosts).map(|host| format!("etcd{host}={}", site.peer_url(host)));
        let mut variables = format!(
            "{COMMON} NOTIFY_SOCKET={socket} ETCD_NAME=etcd{host} ETCD_DATA_DIR={} ETCD_LISTEN_CLIENT_URLS={client} \
             ETCD_ADVERTISE_CLIENT_URLS={client} ETCD_LISTEN_PEER_URLS={peer} \
             ETCD_INITIAL_ADVERTISE_PEER_URLS={peer} ETCD_INITIAL_CLUSTER={} ETCD_INITIAL_CLUSTER_STATE={state}",
            site.data_dir(host),
            all.collect::<Vec<_>>().join(","),
        );
        for (name, file) in
            [("TRUSTED_CA", "ca.crt"), ("CERT", "member.crt"), ("KEY", "member.key")]
        {
            let file = site.path(file);
            variables += &format!(" ETCD_{name}_FILE={file} ETCD_PEER_{name}_FILE={file}");
        }
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        site.start(host, "", &pairs.collect::<Vec<_>>())?;
        Ok(systemd)
    }

    /// Starts the unit, and waits as systemd and then the role do.
    fn bring_up(&self, site: &mut Site, host: usize, state: &str) -> Result<()> {
        let (systemd, mut message) = (self.start(site, host, state)?, [0; 512]);
        while !message.starts_with(b"READY=1") {
            systemd.recv(&mut message)?;
        }
        for check in ["endpoint --cluster status", "endpoint --cluster health"] {
            site.retry(check, || etcdctl(site, self.hosts, check))?;
        }
        Ok(())
    }
}

impl Installer for Inventory {
    fn create(&mut self, site: &mut Site) -> Result<()> {
        site.ca("ca")?;
        site.certificate("ca", "member", &[1, 2, 3])?;
        site.certificate("ca", "admin", &[1, 2, 3])?;
        site.encrypt("ca", "admin");
        self.bring_up(site, 1, "new")
    }

    fn join(&mut self, site: &mut Site, host: usize) -> Result<()> {
        self.hosts = host;
        // The role starts a new host before it adds it, and ignores the failure.
        if host == 3 {
            let _systemd = self.start(site, host, "existing")?;
            site.member(host)?.wait_log(r#""level":"fatal""#)?;
            let reason = site.member(host)?.log().last().and_then(|line| fatal_message(line));
            ensure!(reason.as_ref().is_some_and(|it| it.contains("add it first")), "{reason:?}");
            site.kill(host);
        }
        let add = format!("member add etcd{host} --peer-urls={}", site.peer_url(host));
        site.retry(&add, || match etcdctl(site, host - 1, &add) {
            Err(error) if !error.to_string().contains("Peer URLs already exists") => Err(error),
            _ => Ok(()),
        })?;
        self.bring_up(site, host, "existing")
    }

    fn restart(&mut self, site: &mut Site, host: usize) -> Result<()> {
        self.start(site, host, "existing").map(drop)
    }

    /// All hosts ask the first member at once.
    fn back_up(&mut self, site: &mut Site, file: &str) -> Result<()> {
        let site = &*site;
        let save = |at| {
            let line =
                format!("snapshot save {file}.{at} --dial-timeout=100s --command-timeout=100s");
            etcdctl(site, 1, &line)
        };
        thread::scope(|scope| {
            let savers: Vec<_> = (0..SAVERS).map(|at| scope.spawn(move || save(at))).collect();
            savers.into_iter().try_for_each(|it| it.join().expect("it does not panic").map(drop))
        })?;
        Ok(fs::rename(format!("{file}.{}", SAVERS - 1), file)?)
    }

    /// The variables still say `existing`.
    fn restore(&mut self, site: &mut Site, file: &str) -> Result<()> {
        self.hosts = 1;
        let (data_dir, url) = (site.data_dir(1), site.peer_url(1));
        fs::remove_dir(&data_dir)?;
        let line = format!(
            "snapshot restore {file} --name etcd1 --initial-cluster etcd1={url} --initial-cluster-token k8s_etcd \
             --initial-advertise-peer-urls {url} --data-dir {data_dir}"
        );
        etcdctl(site, 1, &line)?;
        self.bring_up(site, 1, "existing")
    }
}

#[test]
fn the_roles_create_restart_join_back_up_and_restore() -> Result<()> {
    exercise(&mut Site::new()?, &mut Inventory { hosts: 1 })
}
