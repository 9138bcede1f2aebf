//! Talos, after `internal/app/machined/pkg/system/services/etcd.go` in its source.
//!
//! Talos names the other members only while the data directory is empty. It checks and restores snapshots with etcd's
//! library, so kvd starts on a directory in etcd's format. The lab runs the image as Talos' user.

use std::fs;

use anyhow::Result;
use kvd_kit::programs;

use super::site::{ETCD, Site, run};
use super::{Installer, exercise};

/// Talos sets these in the environment. The last two have older names than in the standard.
const CIPHER_SUITES: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\
    TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,\
    TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";

#[test]
fn talos_runs_kvd() -> Result<()> {
    let mut site = Site::new()?;
    site.ca("ca")?;
    site.certificate("ca", "admin", &[])?;
    for host in 1..=3 {
        site.certificate("ca", &format!("server{host}"), &[host])?;
        site.certificate("ca", &format!("peer{host}"), &[host])?;
    }
    site.encrypt("ca", "admin");
    exercise(&mut site, &mut Talos)
}

struct Talos;

/// Starts the service. `cluster` and `state` count only if the data directory is empty.
fn start(site: &mut Site, host: usize, cluster: &str, state: &str) -> Result<()> {
    let (name, data_dir) = (Site::name(host), site.data_dir(host));
    let (client_url, peer_url) = (site.client_url(host), site.peer_url(host));
    let [ca, server, peer] =
        ["ca", &format!("server{host}"), &format!("peer{host}")].map(|name| site.path(name));
    let mut flags = format!(
        "--name={name} --data-dir={data_dir} --auto-tls=false --peer-auto-tls=false \
         --listen-client-urls={client_url} --advertise-client-urls={client_url} --listen-peer-urls={peer_url} \
         --client-cert-auth=true --cert-file={server}.crt --key-file={server}.key --trusted-ca-file={ca}.crt \
         --peer-client-cert-auth=true --peer-cert-file={peer}.crt --peer-key-file={peer}.key \
         --peer-trusted-ca-file={ca}.crt --experimental-initial-corrupt-check=true \
         --experimental-watch-progress-notify-interval=5s --experimental-compact-hash-check-enabled=true"
    );
    if fs::read_dir(&data_dir)?.next().is_none() {
        flags += &format!(
            " --initial-cluster={cluster} --initial-cluster-state={state} --initial-advertise-peer-urls={peer_url}"
        );
    }
    let env = [("ETCD_CIPHER_SUITES", CIPHER_SUITES), ("ETCD_UNSUPPORTED_ARCH", "arm64")];
    site.start(host, &flags, &env)
}

fn healthy(site: &Site, host: usize) -> Result<()> {
    site.ask(host, "get health").map(drop)
}

impl Installer for Talos {
    fn create(&mut self, site: &mut Site) -> Result<()> {
        let alone = format!("{}={}", Site::name(1), site.peer_url(1));
        start(site, 1, &alone, "new")?;
        healthy(site, 1)
    }

    fn join(&mut self, site: &mut Site, host: usize) -> Result<()> {
        let cluster = site.add(host, &Site::name(host), "--learner")?;
        start(site, host, &cluster, "existing")?;
        site.promote(host)?;
        healthy(site, host)
    }

    fn restart(&mut self, site: &mut Site, host: usize) -> Result<()> {
        start(site, host, "", "")
    }

    fn back_up(&mut self, site: &mut Site, file: &str) -> Result<()> {
        site.etcdctl(1, &format!("snapshot save {file}")).map(drop)
    }

    fn restore(&mut self, site: &mut Site, file: &str) -> Result<()> {
        run(programs::command(ETCD.program("etcdutl")?).args(["snapshot", "status", file]))?;
        site.restore_as_etcd(file, &Site::name(1))?;
        self.create(site)
    }
}
