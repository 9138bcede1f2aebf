//! Bitnami's image and chart: `libetcd.sh` and its neighbours, from the images of etcd 3.4 to 3.6.
//!
//! The scripts configure the server by variables, and use the image's `etcdctl` and `etcdutl`, which are ours. Before a
//! member with data starts, they start it on trial, and judge by its log whether they must delete that data.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::{programs, running, wait};

use super::site::{Site, run, words};
use super::{Installer, exercise};

const TOKEN: &str = "etcd-cluster-k8s";

/// The line after which the scripts keep the data.
const STILL_A_MEMBER: &str = "established TCP streaming connection with remote peer";

/// The texts after which all versions that start on trial delete the data.
const REMOVED: &str = "the member has been permanently removed from the cluster";
const OTHER_MEMBER: &str = "ignored streaming request; ID mismatch";
const OTHER_CLUSTER: &str = r#""error":"cluster ID mismatch""#;

/// Only the newest versions know this one.
const FATAL: &str = r#""level":"fatal""#;

/// A release of the chart.
struct Release {
    replicas: usize,
    token: &'static str,
}

/// Runs one of the image's tools.
fn tool(site: &Site, name: &str, line: &str) -> Result<String> {
    run(programs::command(site.bin().join(name)).env("ETCDCTL_API", "3").args(words(line)))
}

/// Runs `etcdctl`. The scripts name endpoints without a scheme, and put all flags last.
fn etcdctl(site: &Site, host: usize, line: &str) -> Result<String> {
    let flags = site.client.join(" ");
    tool(site, "etcdctl", &format!("{line} {flags} --endpoints={}:2379", site.address(host)))
}

/// The id of the member at a host's peer URL, according to host 1.
fn member_id(site: &Site, host: usize) -> Result<Option<String>> {
    let listed = site.retry("the members are listed", || etcdctl(site, 1, "member list"))?;
    let line = listed.lines().find(|line| line.contains(&site.peer_url(host)));
    Ok(line.and_then(|line| line.split(',').next()).map(str::to_owned))
}

fn remove_member(site: &Site, host: usize) -> Result<()> {
    site.retry("the member is removed", || {
        let Some(id) = member_id(site, host)? else { return Ok(()) };
        etcdctl(site, 1, &format!("member remove {id}")).map(drop)
    })
}

/// The chart's readiness probe.
fn wait_ready(site: &Site, host: usize) -> Result<()> {
    site.retry("the pod is ready", || etcdctl(site, host, "endpoint health")).map(drop)
}

impl Release {
    fn initial_cluster(&self, site: &Site) -> String {
        let entry = |host| format!("{}={}", Site::name(host), site.peer_url(host));
        (1..=self.replicas).map(entry).collect::<Vec<_>>().join(",")
    }

    /// Starts the server with the image's variables, some of which are empty or unknown to it. `added` overrides them.
    fn start(&self, site: &mut Site, host: usize, state: &str, added: &str) -> Result<()> {
        let (client, peer) = (site.client_url(host), site.peer_url(host));
        let variables = format!(
            "ETCD_NAME={} ETCD_DATA_DIR={} ETCD_LOG_LEVEL=info ETCD_LISTEN_CLIENT_URLS={client} \
             ETCD_ADVERTISE_CLIENT_URLS={client},http://etcd.default.svc.cluster.local:2379 \
             ETCD_LISTEN_PEER_URLS={peer} ETCD_INITIAL_ADVERTISE_PEER_URLS={peer} ETCD_INITIAL_CLUSTER={} \
             ETCD_INITIAL_CLUSTER_TOKEN={} ETCD_INITIAL_CLUSTER_STATE={state} ETCD_AUTO_TLS=false \
             ETCD_PEER_AUTO_TLS=false ETCD_CLIENT_CERT_AUTH=false ETCD_CERT_FILE= ETCD_KEY_FILE= \
             ETCD_TRUSTED_CA_FILE= ETCD_ON_K8S=yes ETCD_DISASTER_RECOVERY=no ETCD_START_FROM_SNAPSHOT=no \
             ETCD_CONF_FILE=/opt/bitnami/etcd/conf/etcd.yaml ETCD_SNAPSHOTS_DIR=/snapshots {added}",
            Site::name(host),
            site.data_dir(host),
            self.initial_cluster(site),
            self.token,
        );
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        let pairs: Vec<_> = pairs.map(|(name, value)| (name, value.trim_matches('"'))).collect();
        site.start(host, "", &pairs)
    }

    /// Founds the cluster on these hosts, with empty volumes.
    fn install(&self, site: &mut Site, hosts: &[usize]) -> Result<()> {
        for host in hosts {
            site.empty_data_dir(*host)?;
            self.start(site, *host, "new", "")?;
        }
        hosts.iter().try_for_each(|host| wait_ready(site, *host))
    }

    /// Starts a member on trial, and returns the texts that the scripts find in its log.
    fn trial(&self, site: &mut Site, host: usize) -> Result<Vec<&'static str>> {
        self.start(site, host, "new", "")?;
        let member = site.member(host)?;
        let found = || {
            let log = member.log().concat();
            let texts = [STILL_A_MEMBER, REMOVED, OTHER_MEMBER, OTHER_CLUSTER, FATAL].into_iter();
            texts.filter(|text| log.contains(text)).collect::<Vec<_>>()
        };
        let judged = wait::until("the log has a verdict", || Ok(!found().is_empty()));
        judged.with_context(|| member.tail())?;
        let found = found();
        drop(member);
        if found.contains(&FATAL) {
            site.kill(host)
        } else {
            site.stop(host)?
        }
        Ok(found)
    }

    /// Replaces the member of a host by a new one with an empty data directory.
    fn add(&self, site: &mut Site, host: usize) -> Result<()> {
        site.empty_data_dir(host)?;
        let add = format!("member add {} --peer-urls={}", Site::name(host), site.peer_url(host));
        let printed = site.retry(&add, || {
            remove_member(site, host)?;
            etcdctl(site, 1, &add)
        })?;
        let variables = printed.lines().filter(|line| line.starts_with("ETCD_"));
        let variables = variables.collect::<Vec<_>>().join("\n");
        fs::write(Path::new(&site.data_dir(host)).join("new_member_envs"), &variables)?;
        self.start(site, host, "new", &variables)?;
        wait_ready(site, host)
    }
}

/// Older scripts delete a data directory without `member/snap`. A backup that copies the database from there must fail.
fn ensure_has_snap(site: &Site, host: usize) -> Result<()> {
    let snap = Path::new(&site.data_dir(host)).join("member/snap");
    ensure!(snap.is_dir(), "the scripts would delete the data of host {host}");
    let mut copy = programs::command("cp");
    copy.arg("-a").arg(snap.join("db")).arg(site.path("copied"));
    ensure!(!running::output(&mut copy, b"")?.status.success(), "there is a database to copy");
    Ok(())
}

impl Installer for Release {
    /// The first pod runs once to enable authentication. It grants a role that it has not created.
    fn create(&mut self, site: &mut Site) -> Result<()> {
        self.install(site, &[1])?;
        ensure!(etcdctl(site, 1, "auth status")?.contains("Authentication Status: false"));
        let mut add = programs::command(site.bin().join("etcdctl"));
        add.arg(format!("--endpoints={}", site.client_url(1)));
        add.args(words("--command-timeout=100s user add root --interactive=false"));
        let added = running::output(&mut add, b"secret\n")?;
        ensure!(added.status.success(), "{added:?}");
        for line in ["user grant-role root root", "auth enable"] {
            etcdctl(site, 1, &format!("{line} --command-timeout=100s"))?;
        }
        site.client = words("--user root:secret");
        site.stop(1)?;
        self.start(site, 1, "new", "")?;
        wait_ready(site, 1)
    }

    fn join(&mut self, site: &mut Site, host: usize) -> Result<()> {
        self.replicas = host;
        self.add(site, host)
    }

    /// The scripts make no trial while the cluster is down.
    fn restart(&mut self, site: &mut Site, host: usize) -> Result<()> {
        ensure_has_snap(site, host)?;
        run(programs::command("chmod").args(["-R", "700", &site.data_dir(host)]))?;
        let others = (1..=self.replicas).filter(|other| *other != host);
        if others.filter(|other| site.member(*other).is_ok()).count() == 2 {
            wait_ready(site, 1)?;
            let found = self.trial(site, host)?;
            ensure!(found == [STILL_A_MEMBER], "the scripts would delete the data: {found:?}");
        }
        self.start(site, host, "existing", "")
    }

    fn back_up(&mut self, site: &mut Site, file: &str) -> Result<()> {
        wait_ready(site, 1)?;
        site.retry("a snapshot is saved", || etcdctl(site, 1, &format!("snapshot save {file}")))
            .map(drop)
    }

    fn restore(&mut self, site: &mut Site, file: &str) -> Result<()> {
        self.replicas = 1;
        let line = format!(
            "snapshot restore {file} --data-dir {} --name {} --initial-cluster {} --initial-cluster-token {} \
             --initial-advertise-peer-urls {}",
            site.data_dir(1),
            Site::name(1),
            self.initial_cluster(site),
            self.token,
            site.peer_url(1),
        );
        tool(site, "etcdutl", &line)?;
        ensure_has_snap(site, 1)?;
        self.start(site, 1, "new", "")?;
        wait_ready(site, 1)
    }
}

#[test]
fn the_scripts_create_restart_join_back_up_and_restore() -> Result<()> {
    exercise(&mut Site::new()?, &mut Release { replicas: 1, token: TOKEN })
}

/// Without one of their texts, the scripts would wait for ever. With the wrong one, they would keep useless data.
#[test]
fn the_trial_tells_why_a_member_is_none_any_more() -> Result<()> {
    let (site, release) = (&mut Site::new()?, Release { replicas: 3, token: TOKEN });
    release.install(site, &[1, 2, 3])?;
    site.stop(3)?;
    remove_member(site, 3)?;
    // Both others have applied the removal.
    site.expect(2, "")?;
    assert_eq!(release.trial(site, 3)?, [REMOVED, FATAL]);
    release.add(site, 3)?;
    site.member(3)?.wait_ready()?;

    // The others lose their volumes. With the same token, they expect the founder's id at the third host.
    for (token, expected) in [(TOKEN, OTHER_MEMBER), ("another", OTHER_CLUSTER)] {
        site.kill_all();
        Release { replicas: 3, token }.install(site, &[1, 2])?;
        assert_eq!(release.trial(site, 3)?, [expected]);
    }
    Ok(())
}
