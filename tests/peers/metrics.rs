//! The metrics that etcd's dashboard and alerts, kube-prometheus' rules and Zabbix's template read: kvd has each on every
//! member, and counts as etcd does.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::kv_client::KvClient;
use kvd_client::proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::{running, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::http;
use kvd_tests::values::noise;

/// The same requests must change these by the same amounts.
const EQUAL: &[&str] = &[
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_store_expires_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_put_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "grpc_server_started_total",
];

/// These are above zero on every member.
const POSITIVE: &[&str] = &[
    "etcd_disk_backend_commit_duration_seconds_count",
    "etcd_disk_wal_fsync_duration_seconds_count",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_peer_round_trip_time_seconds_count",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "process_cpu_seconds_total",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "process_virtual_memory_bytes",
];

const COMPACTED: &str = "etcd_debugging_mvcc_db_compaction_keys_total";

/// Commands of etcdctl with their input. The transactions are those of Kubernetes, one with several writes, and a read.
const LOAD: &[(&str, &str)] = &[
    ("put a1 v", ""),
    ("put a2 v", ""),
    ("put a3 v", ""),
    ("put a1 w --prev-kv", ""),
    ("get a --prefix", ""),
    ("del a --prefix", ""),
    ("del absent", ""),
    ("txn", "mod(\"b\") = \"0\"\n\nput b 1\n\nget b\n\n"),
    ("txn", "mod(\"b\") = \"0\"\n\nput b 1\n\nget b\n\n"),
    ("txn", "\nput c 1\ndel b\nget c\n\n\n"),
    ("txn", "mod(\"b\") = \"0\"\n\nget b\nget c\n\n\n"),
    ("put d1 v --lease=7", ""),
    ("put d2 v --lease=7", ""),
    ("lease revoke 7", ""),
];

/// The sum of the series with this name whose labels contain a text; an error if there is none.
fn sum(endpoint: &str, name: &str, labels: &str) -> anyhow::Result<f64> {
    sum_in(&http::ask(endpoint, "GET", "/metrics", "")?.body, name, labels)
}

fn sum_in(metrics: &str, name: &str, labels: &str) -> anyhow::Result<f64> {
    let value = |line: &str| {
        let (series, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let is_meant = (series.is_empty() || series.starts_with('{')) && series.contains(labels);
        value.parse::<f64>().ok().filter(|_| is_meant)
    };
    let values = metrics.lines().filter_map(value);
    values.reduce(|sum, value| sum + value).with_context(|| format!("{name} {labels} is missing"))
}

/// A cluster to which the load was sent through a follower.
struct Loaded {
    cluster: Cluster,
    /// The endpoints of the leader, of that follower, and of the other one.
    roles: Vec<String>,
    before: Vec<BTreeMap<&'static str, f64>>,
}

impl Loaded {
    fn new(program: &Program) -> anyhow::Result<Self> {
        let cluster = Cluster::start_in_memory(program, 3, &kvd_tests::fault::steady())?;
        let mut roles = cluster.endpoints();
        let caller = Caller::new(&roles)?;
        let leader = caller.leader()?;
        roles.rotate_left(leader);
        caller.run(async |client| client.lease_grant(600, 7).await)?;
        drop(caller);
        let mut loaded = Self { cluster, roles, before: Vec::new() };
        loaded.before = loaded.values()?;
        LOAD.iter().try_for_each(|(command, input)| loaded.etcdctl(command, input))?;
        Ok(loaded)
    }

    fn etcdctl(&self, command: &str, input: &str) -> anyhow::Result<()> {
        let mut etcdctl = programs::command(Etcd::V3_7.program("etcdctl")?);
        etcdctl.args([
            "--command-timeout=100s",
            "--dial-timeout=100s",
            "--endpoints",
            &self.roles[1],
        ]);
        let output = running::output(etcdctl.args(command.split(' ')), input.as_bytes())?;
        ensure!(output.status.success(), "{command}: {output:?}");
        Ok(())
    }

    fn values(&self) -> anyhow::Result<Vec<BTreeMap<&'static str, f64>>> {
        let of = |endpoint: &String| {
            let metrics = http::ask(endpoint, "GET", "/metrics", "")?.body;
            let value = |name: &&'static str| {
                let labels = if name.starts_with("grpc_") { "etcdserverpb.KV" } else { "" };
                Ok((*name, sum_in(&metrics, name, labels)?))
            };
            EQUAL.iter().map(value).collect::<anyhow::Result<_>>()
        };
        self.roles.iter().map(of).collect()
    }

    fn changes(&self) -> anyhow::Result<Vec<BTreeMap<&'static str, f64>>> {
        let mut values = self.values()?;
        for (now, before) in values.iter_mut().zip(&self.before) {
            now.iter_mut().for_each(|(name, value)| *value -= before[name]);
        }
        Ok(values)
    }
}

#[test]
fn every_member_counts_as_etcd_does() -> anyhow::Result<()> {
    let (kvd, etcd) = std::thread::scope(|scope| {
        let etcd = scope.spawn(|| Loaded::new(&Program::etcd_of(Etcd::V3_7)?));
        let kvd = Program::kvd().and_then(|kvd| Loaded::new(&kvd));
        anyhow::Ok((kvd?, etcd.join().expect("the load does not panic")?))
    })?;
    wait::ok("all members have counted the load alike", || {
        let (ours, theirs) = (kvd.changes()?, etcd.changes()?);
        ensure!(ours == theirs, "kvd: {ours:#?}\netcd: {theirs:#?}");
        Ok(())
    })?;
    kvd.etcdctl("compact --physical 11", "")?;
    etcd.etcdctl("compact --physical 11", "")?;
    for (ours, theirs) in kvd.roles.iter().zip(&etcd.roles) {
        wait::ok("both have compacted as much", || {
            let (ours, theirs) = (sum(ours, COMPACTED, "")?, sum(theirs, COMPACTED, "")?);
            ensure!(ours > 0.0 && ours == theirs, "{ours} instead of {theirs}");
            Ok(())
        })?;
        for name in POSITIVE {
            wait::until(name, || Ok(sum(ours, name, "")? > 0.0))?;
        }
    }
    drop(etcd);
    check_traffic(&kvd.roles)?;
    check_past_events(&kvd.roles[2])?;
    check_pending_events(&kvd.roles[1])?;
    check_without_quorum(kvd)
}

/// Each member has traffic with each other one, and a forwarded write counts at both ends.
fn check_traffic(roles: &[String]) -> anyhow::Result<()> {
    const VALUE_BYTES: u32 = 500_000;
    let caller = Caller::new(&roles[1..2])?;
    caller.put("large", noise(VALUE_BYTES as usize))?;
    let id = |at: usize| {
        let header = caller.status(&roles[at])?.header.context("a response has a header")?;
        anyhow::Ok(format!("\"{:x}\"", header.member_id))
    };
    let large = f64::from(VALUE_BYTES);
    for (from, to, least) in
        [(0, 1, large), (0, 2, large), (1, 0, large), (1, 2, 1.0), (2, 0, 1.0), (2, 1, 1.0)]
    {
        let (sender, receiver) = (id(from)?, id(to)?);
        wait::ok(&format!("the bytes from {from} to {to} are counted"), || {
            let sent = sum(&roles[from], "etcd_network_peer_sent_bytes_total", &receiver)?;
            let received = sum(&roles[to], "etcd_network_peer_received_bytes_total", &sender)?;
            ensure!(sent.min(received) >= least, "{sent} were sent, {received} received");
            Ok(())
        })?;
    }
    Ok(())
}

/// As in etcd, events count too if they come from history.
fn check_past_events(endpoint: &str) -> anyhow::Result<()> {
    let sent = || sum(endpoint, "etcd_debugging_mvcc_events_total", "");
    let caller = Caller::new(&[endpoint.to_owned()])?;
    let (before, start_revision) = (sent()?, caller.put("past", "1")?);
    caller.put("past", "2")?;
    let request = WatchCreateRequest { key: "past".into(), start_revision, ..Default::default() };
    let _watch = caller.run(async |client| client.watch_stream(request).await)?;
    wait::until("both events are counted", || Ok(sent()? == before + 2.0))
}

fn check_pending_events(endpoint: &str) -> anyhow::Result<()> {
    let pending = || sum(endpoint, "etcd_debugging_mvcc_pending_events_total", "");
    let [watcher, writer] = [(); 2].map(|()| Caller::new(&[endpoint.to_owned()]));
    let (watcher, writer) = (watcher?, writer?);
    let request = WatchCreateRequest { key: "large".into(), ..Default::default() };
    let unread = watcher.run(async |client| client.watch_stream(request).await)?;
    wait::until("events wait for a client that does not read", || {
        writer.put("large", vec![0; 500_000])?;
        Ok(pending()? > 0.0)
    })?;
    drop((unread, watcher));
    wait::until("the events have left with their client", || Ok(pending()? == 0.0))
}

/// The alert for members that are down needs failures even without a leader, and the failure rates need every call.
fn check_without_quorum(Loaded { mut cluster, roles, .. }: Loaded) -> anyhow::Result<()> {
    let last = &roles[1];
    let failures = || sum(last, "etcd_network_peer_sent_failures_total", "");
    let puts = |stage| sum(last, &format!("grpc_server_{stage}_total"), "\"Put\"");
    let (failed, started) = (failures()?, puts("started")?);
    for (at, endpoint) in cluster.endpoints().iter().enumerate() {
        if endpoint != last {
            cluster.member(at).kill()?;
        }
    }
    wait::until("failures are counted", || Ok(failures()? > failed))?;
    let caller = Caller::new(std::slice::from_ref(last))?;
    let channel = caller.run(async |client| client.channel());
    let put = PutRequest { key: "k".into(), ..Default::default() };
    let call = async move { KvClient::new(channel).put(put).await };
    let _waiting = caller.run(async |_client| Some(tokio::spawn(call)));
    wait::until("the call has arrived", || Ok(puts("started")? > started))?;
    drop(caller);
    wait::until("the abandoned call has ended", || Ok(puts("handled")? == puts("started")?))
}
