//! The etcd-operator of etcd-io, after `internal/controller` in its source.
//!
//! The operator starts one pod, and adds each further one as a learner. All pods read the same variables, so a pod that
//! restarts gets those of the last one that joined. The operator has no backups, so the tools of the image make them.

use anyhow::{Context as _, Result, ensure};
use kvd_kit::programs;

use super::site::{Site, run, words};
use super::{Installer, exercise};

#[test]
fn the_etcd_operator_runs_kvd() -> Result<()> {
    exercise(&mut Site::new()?, &mut Operator { size: 0 })
}

struct Operator {
    size: usize,
}

impl Operator {
    fn start(&self, site: &mut Site, host: usize) -> Result<()> {
        let (name, data_dir) = (Site::name(host), site.data_dir(host));
        let (client_url, peer_url) = (site.client_url(host), site.peer_url(host));
        let flags = format!(
            "--name={name} --listen-peer-urls={peer_url} --listen-client-urls={client_url} \
             --initial-advertise-peer-urls={peer_url} --advertise-client-urls={client_url}"
        );
        let members = (1..=self.size).map(|at| format!("{}={}", Site::name(at), site.peer_url(at)));
        let cluster = members.collect::<Vec<_>>().join(",");
        let env = [
            ("ETCD_INITIAL_CLUSTER_STATE", if self.size == 1 { "new" } else { "existing" }),
            ("ETCD_INITIAL_CLUSTER", &cluster),
            ("ETCD_DATA_DIR", &data_dir),
        ];
        site.start(host, &flags, &env)
    }
}

/// Waits until a member is healthy for the operator, and returns its revision and whether it is a learner.
fn health(site: &Site, host: usize) -> Result<(u64, bool)> {
    site.ask(host, "get health --consistency=s")?;
    let status = site.ask(host, "endpoint status")?[0]["Status"].take();
    let revision = status["header"]["revision"].as_u64().context("a status has a revision")?;
    Ok((revision, status["isLearner"] == true))
}

impl Installer for Operator {
    fn create(&mut self, site: &mut Site) -> Result<()> {
        self.size = 1;
        self.start(site, 1)?;
        health(site, 1).map(drop)
    }

    fn join(&mut self, site: &mut Site, host: usize) -> Result<()> {
        site.add(host, &Site::name(host), "--learner")?;
        self.size = host;
        self.start(site, host)?;
        site.retry("the learner has nine tenths of the revisions", || {
            let ((own, is_learner), (first, _)) = (health(site, host)?, health(site, 1)?);
            ensure!(is_learner && own * 10 >= first * 9, "{own} of {first}, learner: {is_learner}");
            Ok(())
        })?;
        site.promote(host)
    }

    fn restart(&mut self, site: &mut Site, host: usize) -> Result<()> {
        self.start(site, host)
    }

    fn back_up(&mut self, site: &mut Site, file: &str) -> Result<()> {
        let line = format!("--endpoints={} snapshot save {file}", site.client_url(1));
        run(programs::command(site.bin().join("etcdctl")).args(words(&line))).map(drop)
    }

    fn restore(&mut self, site: &mut Site, file: &str) -> Result<()> {
        site.restore_with(&site.bin().join("etcdutl"), file, &Site::name(1))?;
        self.create(site)
    }
}
