//! A real Prometheus scrapes three members: every metric that etcd's dashboards and alerts use exists and changes, each
//! expression of our dashboard has data, and our alerts fire only if something is wrong.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;
use kvd_kit::wait;
use kvd_tests::http;
use kvd_tests::process::{Process, free_port};
use serde_json::Value;

/// Metrics that etcd's own dashboards and alerts use, each as an expression that exceeds zero once the member has done
/// what it counts.
const MOVED: &[&str] = &[
    "etcd_disk_backend_commit_duration_seconds_count",
    "etcd_disk_wal_fsync_duration_seconds_count",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_count",
    "etcd_network_peer_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_count",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
    // kvd's own metrics, and others of etcd's.
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_keys_total",
    "etcd_server_apply_duration_seconds_count",
    "etcd_server_client_requests_total",
    "etcd_server_health_success",
    "etcd_server_healthchecks_total",
    "etcd_disk_wal_write_bytes_total",
    "kvd_write_stage_seconds_count{stage=\"queue\"}",
    "kvd_write_stage_seconds_count{stage=\"fsync\"}",
    "kvd_write_stage_seconds_count{stage=\"replicate\"}",
    "kvd_write_stage_seconds_count{stage=\"apply\"}",
    "kvd_watch_lag_seconds_count",
    "kvd_hot_prefix_writes_total",
];

/// Metrics that stay at zero until something fails.
const QUIET: &[&str] = &[
    // The first leader may have called a member that had not started yet.
    "changes(etcd_network_peer_sent_failures_total[10s])",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_read_indexes_failed_total",
    "etcd_server_health_failures",
];

struct Prometheus {
    _process: Process,
    url: String,
}

impl Prometheus {
    /// Scrapes these members every second, and evaluates our alerts with seconds in place of minutes.
    fn start(folder: &std::path::Path, members: &Cluster) -> anyhow::Result<Self> {
        let program = programs::find("prometheus")?;
        let alerts = programs::workspace().join("server/docs/monitoring/alerts.yaml");
        let mut alerts = fs::read_to_string(alerts)?;
        for (slow, fast) in [
            ("for: 10m", "for: 2s"),
            ("for: 5m", "for: 2s"),
            ("for: 3m", "for: 2s"),
            ("for: 1m", "for: 1s"),
            ("[15m]", "[20s]"),
            ("[5m]", "[10s]"),
            (":1m]", ":1s]"),
        ] {
            alerts = alerts.replace(slow, fast);
        }
        fs::write(folder.join("alerts.yaml"), alerts)?;
        set_targets(folder, &members.endpoints())?;
        let config = "global: {scrape_interval: 1s, evaluation_interval: 1s}\n\
             rule_files: [alerts.yaml]\n\
             scrape_configs:\n- job_name: kvd\n  file_sd_configs: [{files: [targets.json]}]\n";
        fs::write(folder.join("prometheus.yml"), config)?;
        let free = format!("127.0.0.1:{}", free_port()?);
        let process = Command::new(program)
            .arg(format!("--config.file={}", folder.join("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", folder.join("data").display()))
            .arg(format!("--web.listen-address={free}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self { _process: Process(process), url: format!("http://{free}") })
    }

    /// The current value of an expression, the greatest if there are several; `None` without data.
    fn query(&self, expression: &str) -> anyhow::Result<Option<f64>> {
        let escaped: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let answer = http::ask(&self.url, "GET", &format!("/api/v1/query?query={escaped}"), "")?;
        let answer: Value = serde_json::from_str(&answer.body)?;
        ensure!(answer["status"] == "success", "{expression}: {answer}");
        let series = answer["data"]["result"].as_array().context("a list of series")?;
        let values = series.iter().filter_map(|one| one["value"][1].as_str()?.parse::<f64>().ok());
        Ok(values.reduce(f64::max))
    }

    /// Waits until an expression has an accepted value.
    fn wait(&self, expression: &str, good: impl Fn(Option<f64>) -> bool) -> anyhow::Result<()> {
        wait::ok(&format!("{expression} has the expected value"), || {
            // Prometheus may not listen yet.
            let value = self.query(expression)?;
            ensure!(good(value), "it is {value:?}");
            Ok(())
        })
    }
}

/// Changes the targets while Prometheus runs, as Kubernetes does when pods come and go.
fn set_targets(folder: &std::path::Path, endpoints: &[String]) -> anyhow::Result<()> {
    let targets = Vec::from_iter(endpoints.iter().map(|url| url.trim_start_matches("http://")));
    fs::write(folder.join("next"), serde_json::json!([{ "targets": targets }]).to_string())?;
    Ok(fs::rename(folder.join("next"), folder.join("targets.json"))?)
}

/// Operations of every counted kind, at each member.
fn work(cluster: &Cluster) -> anyhow::Result<()> {
    for (at, member) in cluster.members().iter().enumerate() {
        let url = member.client_url();
        let ask = |path: &str, body: &str| -> anyhow::Result<()> {
            let answer = http::ask(url, "POST", path, body)?;
            ensure!(answer.status == 200, "{path}: {answer:?}");
            Ok(())
        };
        let watch = r#"{"create_request":{"key":"AA==","range_end":"AA=="}}"#;
        let watching = std::thread::spawn({
            let url = url.to_owned();
            move || http::ask_lines(&url, "/v3/watch", watch, 3)
        });
        while !watching.is_finished() {
            ask("/v3/kv/put", r#"{"key":"L2EvYi9j","value":"MQ=="}"#)?;
        }
        watching.join().expect("the watching thread does not panic")?;
        ask("/v3/kv/range", r#"{"key":"L2EvYi9j"}"#)?;
        let put = |key: &str| format!(r#"{{"request_put":{{"key":"{key}"}}}}"#);
        ask("/v3/kv/txn", &format!("{{\"success\":[{},{}]}}", put("YQ=="), put("Yg==")))?;
        ask("/v3/kv/deleterange", r#"{"key":"YQ=="}"#)?;
        ask("/v3/lease/grant", &format!(r#"{{"ID":"{}","TTL":"600"}}"#, at + 1))?;
        ask("/v3/lease/revoke", &format!(r#"{{"ID":"{}"}}"#, at + 1))?;
        ask("/v3/kv/compaction", &format!(r#"{{"revision":"{}"}}"#, at + 3))?;
        for path in ["/health", "/readyz"] {
            ensure!(http::ask(url, "GET", path, "")?.status == 200, "{path} of {url}");
        }
    }
    Ok(())
}

#[test]
fn prometheus_sees_what_happens() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    // Frequent checkpoints, so that the store is synced now and then.
    let flags = ["--metrics=extensive", "--snapshot-count=20"].map(str::to_owned);
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &flags)?;
    let prometheus = Prometheus::start(folder.path(), &cluster)?;
    prometheus.wait("sum(up)", |up| up == Some(3.0))?;
    work(&cluster)?;
    for series in MOVED {
        prometheus.wait(series, |value| value > Some(0.0))?;
    }
    for series in QUIET {
        prometheus.wait(series, |value| value == Some(0.0))?;
    }

    let dashboard = programs::workspace().join("server/docs/monitoring/dashboard.json");
    let dashboard: Value = serde_json::from_str(&fs::read_to_string(dashboard)?)?;
    for panel in dashboard["panels"].as_array().context("a dashboard has panels")? {
        for target in panel["targets"].as_array().context("a panel has targets")? {
            let expression = target["expr"].as_str().context("a target has an expression")?;
            let expression = expression.replace("$job", "kvd").replace("$__rate_interval", "1m");
            prometheus.wait(&expression, |value| value.is_some())?;
        }
    }

    // With these short ranges, one late heartbeat fires an alert for some seconds.
    let none_fires = "absent(ALERTS{alertstate=\"firing\"})";
    prometheus.wait(none_fires, |value| value.is_some()).context("alerts of a healthy cluster")?;
    let fires = |alert: &str| {
        let firing = format!("ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}}");
        prometheus.wait(&firing, |value| value.is_some())
    };
    let endpoints = cluster.endpoints();
    let alarm = r#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":"1"}"#;
    http::ask(&endpoints[0], "POST", "/v3/maintenance/alarm", alarm)?;
    fires("KvdAlarm")?;
    cluster.member(2).kill()?;
    fires("KvdMemberDown")?;
    ensure!(
        prometheus.query("ALERTS{alertname=\"KvdNoQuorum\"}")?.is_none(),
        "two of three suffice"
    );
    set_targets(folder.path(), &endpoints[..2])?;
    fires("KvdMemberAbsent")?;
    cluster.member(1).kill()?;
    fires("KvdNoQuorum")?;
    fires("KvdNoLeader")?;
    set_targets(folder.path(), &[])?;
    fires("KvdClusterAbsent")
}

/// One planted cause for each alert.
#[test]
fn each_alert_fires_for_its_reason() -> anyhow::Result<()> {
    let promtool = programs::find("promtool")?;
    let folder = programs::workspace().join("server/docs/monitoring");
    let cases = fs::read_to_string(folder.join("alerts_test.yaml"))?;
    let rules = fs::read_to_string(folder.join("alerts.yaml"))?;
    let runbooks = fs::read_to_string(folder.join("../runbooks.md"))?;
    for line in rules.lines() {
        if let Some((_, alert)) = line.split_once("- alert: ") {
            ensure!(cases.contains(&format!("alertname=\"{alert}\"")), "{alert} has no case");
            let link = format!("/runbooks.md#{}\n", alert.to_lowercase());
            let has_section = runbooks.contains(&format!("## {alert}\n"));
            ensure!(rules.contains(&link) && has_section, "{alert} has no runbook");
        }
    }
    let tested = Command::new(promtool)
        .args(["test", "rules"])
        .arg(folder.join("alerts_test.yaml"))
        .output()?;
    ensure!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stdout));
    Ok(())
}
