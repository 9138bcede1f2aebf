//! k0s, after `pkg/component/controller/etcd.go` and `pkg/backup/etcd_unix.go` in its source.
//!
//! k0s names the other members only when a controller joins. It restores snapshots with etcd's library. All its members
//! advertise the same client URL, on localhost, and their peer certificates have the CA of the clients.

use std::path::Path;

use anyhow::{Result, ensure};

use super::site::Site;
use super::{Installer, exercise};

/// The address that stands in for the `127.0.0.1` of each host. No member listens there.
const LOCALHOST: usize = 9;

const CIPHER_SUITES: &str =
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";

#[test]
fn k0s_runs_kvd() -> Result<()> {
    let mut site = Site::new()?;
    site.ca("ca")?;
    site.certificate("ca", "apiserver-etcd-client", &[LOCALHOST])?;
    site.certificate("ca", "etcd-server", &[LOCALHOST, 1, 2, 3])?;
    for host in 1..=3 {
        site.certificate("ca", &site.address(host), &[host])?;
    }
    site.openssl("genrsa -traditional -out jwt.key 2048")?;
    site.openssl("rsa -in jwt.key -pubout -out jwt.pub")?;
    site.encrypt("ca", "apiserver-etcd-client");
    exercise(&mut site, &mut K0s)?;

    // Without this file, a controller that still has its token joins again. That must fail and change nothing.
    ensure!(!Path::new(&site.data_dir(2)).join("member/snap/db").exists());
    let again = site.etcdctl(1, &format!("member add cp2 --peer-urls={}", site.peer_url(2)));
    ensure!(again.is_err_and(|error| error.to_string().contains("Peer URLs already exists")));
    site.expect(2, "restored")
}

struct K0s;

fn start(site: &mut Site, host: usize, joining: &str) -> Result<()> {
    let (name, data_dir) = (Site::name(host), site.data_dir(host));
    let (client_url, peer_url) = (site.client_url(host), site.peer_url(host));
    let localhost = site.client_url(LOCALHOST);
    let [ca, server, peer, jwt] =
        ["ca", "etcd-server", &site.address(host), "jwt"].map(|name| site.path(name));
    let flags = format!(
        "--name={name} --data-dir={data_dir} --log-level=info --enable-pprof=false \
         --listen-client-urls={client_url} --advertise-client-urls={localhost} \
         --listen-peer-urls={peer_url} --initial-advertise-peer-urls={peer_url} \
         --tls-min-version=TLS1.2 --cipher-suites={CIPHER_SUITES} \
         --client-cert-auth=true --cert-file={server}.crt --key-file={server}.key --trusted-ca-file={ca}.crt \
         --peer-client-cert-auth=true --peer-cert-file={peer}.crt --peer-key-file={peer}.key \
         --peer-trusted-ca-file={ca}.crt \
         --auth-token=jwt,pub-key={jwt}.pub,priv-key={jwt}.key,sign-method=RS512,ttl=10m {joining}"
    );
    site.start(host, &flags, &[])
}

impl Installer for K0s {
    fn create(&mut self, site: &mut Site) -> Result<()> {
        start(site, 1, "")?;
        site.ask(1, "get health").map(drop)
    }

    fn join(&mut self, site: &mut Site, host: usize) -> Result<()> {
        let cluster = site.add(host, &Site::name(host), "")?;
        start(
            site,
            host,
            &format!("--initial-cluster={cluster} --initial-cluster-state=existing"),
        )?;
        site.ask(host, "get health").map(drop)
    }

    fn restart(&mut self, site: &mut Site, host: usize) -> Result<()> {
        start(site, host, "")
    }

    fn back_up(&mut self, site: &mut Site, file: &str) -> Result<()> {
        site.etcdctl(1, &format!("snapshot save {file}")).map(drop)
    }

    fn restore(&mut self, site: &mut Site, file: &str) -> Result<()> {
        site.restore_as_etcd(file, &Site::name(1))?;
        self.create(site)
    }
}
