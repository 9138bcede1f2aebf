//! The state of the cluster as JSON for programs; pure.

use kvd_inspect::survey::{Alarm, EXACT_MAX, Row, View};
use serde_json::{Value, json};

/// Ids are hexadecimal text, as in all of kvctl's own JSON. Unknown values are null.
pub(super) fn state(view: &View) -> Value {
    let id = |id: u64| (id != 0).then(|| format!("{id:x}"));
    let alarm = |alarm: &Alarm| json!({ "member_id": id(alarm.member), "alarm": alarm.name });
    let member = |row: &Row| {
        let state = row.state.as_ref().ok();
        let rates = state.map(|state| state.rates.clone()).unwrap_or_default();
        json!({
            "id": id(row.id),
            "name": row.name,
            "endpoint": row.endpoint,
            "error": row.state.as_ref().err(),
            "part": state.map(|state| state.part),
            "raft_index": state.map(|state| state.raft_index),
            "behind": state.and_then(|state| state.behind),
            "puts_per_second": rates.puts_per_second,
            "reads_per_second": rates.reads_per_second,
            "fsync_p99_seconds": rates.sync_p99_seconds,
            "db_size": state.map(|state| state.db_bytes),
            "db_size_quota": whole(state.and_then(|state| state.quota_bytes)),
            "watchers": whole(state.and_then(|state| state.watchers)),
            "errors": state.map(|state| &state.errors),
        })
    };
    json!({
        "leader": view.leader.and_then(id),
        "raft_term": view.term,
        "revision": view.revision,
        "keys": whole(view.keys),
        "alarms": view.alarms.iter().map(alarm).collect::<Vec<_>>(),
        "members": view.rows.iter().map(member).collect::<Vec<_>>(),
    })
}

/// Metrics write whole numbers as fractions.
#[expect(clippy::cast_possible_truncation, reason = "it is checked")]
fn whole(value: Option<f64>) -> Option<i64> {
    value.filter(|value| value.abs() < EXACT_MAX).map(|value| value as i64)
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use kvd_client::proto::etcdserverpb::{ResponseHeader, StatusResponse};
    use kvd_inspect::survey::{Answer, Figures, Reading, Seen};

    use super::*;

    fn seen(id: u64, name: &str, endpoint: &str, answer: Result<Answer, String>) -> Seen {
        let (name, endpoint) = (name.to_owned(), endpoint.to_owned());
        Seen { id, name, is_learner: false, endpoint, host: String::new(), answer }
    }

    fn status(id: u64, raft_index: u64, errors: &[&str]) -> StatusResponse {
        StatusResponse {
            header: Some(ResponseHeader { member_id: id, revision: 70, ..Default::default() }),
            leader: 0x2a,
            raft_index,
            raft_term: 3,
            db_size: 25_000_000,
            errors: errors.iter().map(|&error| error.to_owned()).collect(),
            ..Default::default()
        }
    }

    /// The leader, a member without metrics, and one that does not answer; its name is not known yet.
    fn reading(at: Duration, metrics: &str) -> Reading {
        let figures = Some(Figures::parse(metrics));
        let leader = Answer { status: status(0x2a, 100, &[]), figures, facts: None, at };
        let alarm = ["memberID:43 alarm:NOSPACE ", "etcdserver: too slow"];
        let follower = Answer { status: status(0x2b, 93, &alarm), figures: None, facts: None, at };
        vec![
            seen(0x2a, "m0", "127.0.0.1:1", Ok(leader)),
            seen(0x2b, "m\x1b1", "127.0.0.1:2", Ok(follower)),
            seen(0x2c, "", "http://c:2379", Err("connection refused".to_owned())),
        ]
    }

    const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_bucket";

    pub(crate) fn before() -> Reading {
        let at = Duration::ZERO;
        let syncs = format!("{SYNCS}{{le=\"0.002\"}} 0\n{SYNCS}{{le=\"+Inf\"}} 0\n");
        reading(at, &format!("etcd_mvcc_put_total 40\netcd_mvcc_range_total 10\n{syncs}"))
    }

    /// Two seconds later.
    pub(crate) fn after() -> Reading {
        let at = Duration::from_secs(2);
        let syncs = format!("{SYNCS}{{le=\"0.002\"}} 100\n{SYNCS}{{le=\"+Inf\"}} 100\n");
        let gauges = "etcd_debugging_mvcc_keys_total 12\netcd_debugging_mvcc_watcher_total 4\n\
                      etcd_server_quota_backend_bytes 2.147483648e+09\n";
        reading(at, &format!("etcd_mvcc_put_total 100\netcd_mvcc_range_total 40\n{gauges}{syncs}"))
    }

    #[test]
    fn programs_get_numbers_and_null() {
        let json = state(&View::new(None, &after()));
        assert_eq!(json["leader"], "2a");
        assert_eq!((&json["keys"], &json["raft_term"]), (&json!(12), &json!(3)));
        assert_eq!(json["alarms"], json!([{ "member_id": "2b", "alarm": "NOSPACE" }]));
        let [leader, follower, silent] = [0, 1, 2].map(|at| &json["members"][at]);
        assert_eq!(leader["puts_per_second"], Value::Null, "there is one reading");
        assert_eq!(leader["db_size_quota"], 2_147_483_648_u64);
        assert_eq!((&follower["behind"], &follower["watchers"]), (&json!(7), &Value::Null));
        assert_eq!(follower["errors"], json!(["etcdserver: too slow"]));
        assert_eq!((&silent["error"], &silent["id"]), (&json!("connection refused"), &json!("2c")));
    }
}
