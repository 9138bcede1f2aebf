//! kubeadm with kvd's image from the beginning. The real kubeadm writes the certificates and the manifests.
//!
//! The lab starts the same manifest in the image's own root.

use std::fs;

use anyhow::{Context as _, Result};
use kvd_kit::programs;
use kvd_tests::http;
use serde_json::Value;

use super::site::{Site, run};
use super::{Installer, exercise};
use crate::kubeadm::{Node, kvd_image};

#[test]
fn kubeadm_runs_kvd() -> Result<()> {
    let mut site = Site::new()?;
    let nodes = (1..=3).map(|host| Node::new(site.directory(), &site.network, host));
    let mut kubeadm = Kubeadm(nodes.collect::<Result<_>>()?);
    site.encrypt("cp1/etc/pki/etcd/ca", "cp1/etc/pki/etcd/healthcheck-client");
    exercise(&mut site, &mut kubeadm)
}

struct Kubeadm(Vec<Node>);

impl Kubeadm {
    /// Lets kubeadm write the manifest with these further lines in `etcd.local`, and starts its command.
    fn start(&self, site: &mut Site, host: usize, local: &str) -> Result<()> {
        let manifest = self.0[host - 1].write_manifest(&(kvd_image() + local))?;
        let pod: Value = serde_saphyr::from_str(&fs::read_to_string(manifest)?)?;
        let command: Vec<String> =
            serde_json::from_value(pod["spec"]["containers"][0]["command"].clone())?;
        let flags = command.join(" ");
        site.start(host, flags.strip_prefix("etcd ").context("the command is etcd")?, &[])
    }

    /// Waits for the pod's startup probe.
    fn started(&self, site: &Site, host: usize) -> Result<()> {
        let url = self.0[host - 1].here("http://127.0.0.1:2381");
        site.retry("the startup probe succeeds", || {
            let answer = http::ask(&url, "GET", "/readyz", "")?;
            (answer.status == 200).then_some(()).context(answer.body)
        })
    }
}

impl Installer for Kubeadm {
    fn create(&mut self, site: &mut Site) -> Result<()> {
        self.start(site, 1, "")?;
        self.started(site, 1)
    }

    fn join(&mut self, site: &mut Site, host: usize) -> Result<()> {
        let cluster = site.add(host, &Site::name(host), "--learner")?;
        let local = format!(
            "    extraArgs:\n    - {{name: initial-cluster, value: \"{cluster}\"}}\n    \
             - {{name: initial-cluster-state, value: existing}}\n"
        );
        self.start(site, host, &local)?;
        site.promote(host)?;
        self.started(site, host)
    }

    /// As `kubeadm upgrade`, which writes a manifest that lists only this member.
    fn restart(&mut self, site: &mut Site, host: usize) -> Result<()> {
        self.start(site, host, "")
    }

    fn back_up(&mut self, site: &mut Site, file: &str) -> Result<()> {
        let mut etcdctl = programs::command(site.bin().join("etcdctl"));
        etcdctl.args(&site.client).args(["--endpoints", &site.client_url(1)]);
        run(etcdctl.args(["snapshot", "save", file])).map(drop)
    }

    fn restore(&mut self, site: &mut Site, file: &str) -> Result<()> {
        site.restore_with(&site.bin().join("etcdutl"), file, &Site::name(1))?;
        self.create(site)
    }
}
