//! A cluster without clients costs almost nothing, and its peer ports answer other programs as etcd's do.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::metric;
use kvd_tests::http::ask;
use serde_json::{Value, json};

/// Seven of them are sled's, one polls the free space, and one waits for the end of this test.
const THREADS_MAX: usize = 13 + 1;

#[test]
fn an_idle_member_has_few_threads_and_syncs_nothing() -> Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    Caller::new(&cluster.endpoints())?.put("k", "v")?;
    for member in cluster.members() {
        let threads = || {
            Ok::<_, anyhow::Error>(fs::read_dir(format!("/proc/{}/task", member.pid()))?.count())
        };
        wait::until("the readers' threads end", || Ok(threads()? <= THREADS_MAX))?;
    }
    let url = &cluster.endpoints()[0];
    let syncs = || metric(url, "etcd_disk_wal_fsync_duration_seconds_count");
    wait::until("the log rests", || {
        let before = syncs()?;
        wait::let_pass(Duration::from_secs(1));
        Ok(syncs()? == before)
    })
}

#[test]
fn the_peer_port_lists_the_members_and_knows_no_other_path() -> Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let (url, client_url) = (cluster.members()[0].peer_url(), &cluster.endpoints()[0]);
    let header =
        Caller::new(&cluster.endpoints())?.status(client_url)?.header.context("no header")?;
    let listed: Value = serde_json::from_str(&ask(url, "GET", "/members", "")?.body)?;
    let expected = json!([{"id": header.member_id, "peerURLs": [url], "name": "m0", "clientURLs": [client_url]}]);
    ensure!(listed == expected, "{listed}");
    ensure!(ask(url, "GET", "/nothing", "")?.status == 404);
    Ok(())
}
