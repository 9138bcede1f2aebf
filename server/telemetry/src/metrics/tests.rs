//! The text of `/metrics`.

use super::*;

const PUT: GrpcMethod = GrpcMethod { service: "etcdserverpb.KV", name: "Put", kind: "unary" };

fn metrics() -> Metrics {
    let meters = Meters::default();
    let second = Duration::from_secs(1);
    let metrics = Metrics::new("8e9e05c52164694d", "3.6.14", None, &meters, false, second);
    drop(metrics.method(&PUT));
    metrics
}

/// Dashboards and alerts depend on the exact names and types.
#[test]
fn names_and_types_are_etcds() {
    let metrics = metrics();
    metrics.set_cluster_version(Some("3.6".into()));
    metrics.figures().set_leader_changes(2);
    let members = [("1a".to_owned(), false), ("2b".to_owned(), true)];
    metrics.members().set_state_differs(members.into_iter());
    let follower = Follower {
        member: "2b".to_owned(),
        lag: 7,
        silent_seconds: Some(0.25),
        snapshot_bytes: Some(1024),
    };
    metrics.members().set_followers([follower].into_iter());
    let text = metrics.prometheus_text().unwrap();
    let lines: std::collections::BTreeSet<&str> = text.lines().collect();
    for line in [
        "etcd_server_id{server_id=\"8e9e05c52164694d\"} 1",
        "etcd_server_version{server_version=\"3.6.14\"} 1",
        "etcd_cluster_version{cluster_version=\"3.6\"} 1",
        "# TYPE kvd_state_hash_diverged gauge",
        "kvd_state_hash_diverged{member=\"1a\"} 0",
        "kvd_state_hash_diverged{member=\"2b\"} 1",
        "kvd_member_lag_entries{member=\"2b\"} 7",
        "kvd_member_silent_seconds{member=\"2b\"} 0.25",
        "kvd_member_snapshot_sent_bytes{member=\"2b\"} 1024",
        "# TYPE etcd_server_has_leader gauge",
        "etcd_server_has_leader 0",
        "etcd_server_is_leader 0",
        "etcd_server_is_learner 0",
        "# TYPE etcd_server_leader_changes_seen_total counter",
        "etcd_server_leader_changes_seen_total 2",
        "# TYPE etcd_server_proposals_committed_total gauge",
        "etcd_server_proposals_committed_total 0",
        "etcd_server_proposals_applied_total 0",
        "etcd_server_proposals_pending 0",
        "# TYPE etcd_server_proposals_failed_total counter",
        "etcd_server_proposals_failed_total 0",
        "# TYPE kvd_snapshot_sent_bytes_total counter",
        "kvd_snapshot_sent_bytes_total 0",
        "etcd_server_quota_backend_bytes 0",
        "etcd_mvcc_db_total_size_in_bytes 0",
        "etcd_mvcc_db_total_size_in_use_in_bytes 0",
        "# TYPE etcd_disk_wal_fsync_duration_seconds histogram",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 0",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"} 0",
        "# TYPE process_cpu_seconds_total counter",
        "process_resident_memory_bytes 0",
        "process_open_fds 0",
        "process_max_fds 0",
        "process_start_time_seconds 0.0",
    ] {
        assert!(lines.contains(line), "{line} is missing in:\n{text}");
    }
    assert!(!text.contains("# EOF"));
    assert!(metrics.open_metrics().unwrap().ends_with("# EOF\n"));
}

#[test]
fn only_the_ten_busiest_clients_and_prefixes_have_gauges() {
    use crate::ledger::{Charge, Client, Prefix};
    let metrics = metrics();
    for requests in 1..=100 {
        let name = format!("\"\n{requests}/");
        let (client, prefix) = (Client::new(&name, "", None), Prefix::of(name.as_bytes()));
        let (mut ledger, now_ms) = metrics.accounts().at(Instant::now());
        ledger.charge(
            now_ms,
            &client,
            Some(&prefix),
            &Charge { requests, ..Charge::default() },
            None,
        );
    }
    let text = metrics.busiest_text().unwrap();
    assert_eq!(text.lines().filter(|line| !line.starts_with('#')).count(), 2 * 7 * 10, "{text}");
    let line = r#"kvd_top_client_watches{user="\\\"\\n91/",certificate="",address=""} 0"#;
    assert!(text.contains(line), "{text}");
    assert!(!metrics.prometheus_text().unwrap().contains("kvd_top_"));
}

#[test]
fn calls_are_counted_by_method_and_code() {
    let metrics = metrics();
    let put = metrics.method(&PUT);
    put.started.inc();
    put.received.inc();
    put.handled(14).inc();
    put.handled(99).inc();
    let text = metrics.prometheus_text().unwrap();
    let labels = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
    for line in [
        format!("grpc_server_started_total{{{labels}}} 1"),
        format!("grpc_server_msg_received_total{{{labels}}} 1"),
        format!("grpc_server_msg_sent_total{{{labels}}} 0"),
        format!("grpc_server_handled_total{{grpc_code=\"Unavailable\",{labels}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"Unknown\",{labels}}} 1"),
        format!("grpc_server_handled_total{{grpc_code=\"OK\",{labels}}} 0"),
    ] {
        assert!(text.contains(&line), "{line} is missing in:\n{text}");
    }
}
