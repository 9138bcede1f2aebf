//! The state of the cluster according to a reading, also as JSON for programs; pure.

use kvd_client::proto::etcdserverpb::StatusResponse;
use serde_json::{Value, json};

use super::figures::{Backups, Figures, Leadership, Rates};
use super::reader::{Answer, Reading, Seen};
use crate::output::terminal;

/// Numbers beyond this one are not exact in JSON. Operators set such a quota for "no limit".
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// The state of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    pub(crate) revision: i64,
    pub(crate) keys: Option<f64>,
    pub(crate) alarms: Vec<Alarm>,
    pub(crate) rows: Vec<Row>,
}

/// An active alarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Alarm {
    pub(crate) member: u64,
    pub(crate) name: String,
}

/// The state of a member.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) endpoint: String,
    /// The host in the member's peer URL. The endpoint may lead to a balancer instead.
    pub(crate) host: String,
    pub(crate) is_learner: bool,
    /// The error is the reason why the member does not answer.
    pub(crate) state: Result<State, String>,
}

/// The state of a member that answers.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) part: &'static str,
    pub(crate) version: String,
    pub(crate) raft_index: u64,
    /// Log entries that the leader has committed, and this member does not know as committed.
    pub(crate) behind: Option<u64>,
    pub(crate) rates: Rates,
    pub(crate) db_bytes: i64,
    /// `None` if there is no limit, or if it is unknown.
    pub(crate) quota_bytes: Option<f64>,
    pub(crate) watchers: Option<f64>,
    /// When the member's process started, in seconds since 1970.
    pub(crate) started: Option<f64>,
    /// The time within which 99 % of all syncs since the member's start ended.
    pub(crate) sync_seconds: Option<f64>,
    /// Time until the first of the member's certificates expires.
    pub(crate) certificate_seconds: Option<f64>,
    /// The weak certificates in use, each with its owner and its fault.
    pub(crate) weak_certificates: Vec<(String, String)>,
    /// What distinguishes members from clients at the peer port. Only kvd says it.
    pub(crate) peer_check: Option<String>,
    pub(crate) disk_is_nearly_full: bool,
    /// `None` unless the member has --backup-to.
    pub(crate) backups: Option<Backups>,
    /// The mean time that heartbeats to other members took, in seconds, by their ids in hexadecimal.
    pub(crate) round_trips: Vec<(String, f64)>,
    pub(crate) leadership: Leadership,
    /// The problems that the member reports, without alarms.
    pub(crate) errors: Vec<String>,
}

impl View {
    /// Rates need an earlier reading.
    pub(crate) fn new(before: Option<&Reading>, now: &Reading) -> Self {
        let answers = || now.iter().filter_map(|seen| Some((seen, seen.answer.as_ref().ok()?)));
        // After an election, only the members that know the new term know the leader.
        let newest = answers().map(|(_, answer)| &answer.status).max_by_key(|it| it.raft_term);
        let leader = newest.map(|status| status.leader).filter(|leader| *leader != 0);
        let leading = answers().find(|(seen, _)| Some(seen.id) == leader);
        let last = leading.map(|(_, answer)| answer.status.raft_index);
        let figures = answers().filter_map(|(_, answer)| answer.figures.as_ref());
        let errors = answers().flat_map(|(_, answer)| &answer.status.errors);
        let mut alarms: Vec<_> = errors.filter_map(|error| Alarm::parse(error)).collect();
        alarms.sort();
        alarms.dedup();
        let row = |seen: &Seen| Row {
            id: seen.id,
            name: seen.name.clone(),
            endpoint: seen.endpoint.clone(),
            host: seen.host.clone(),
            is_learner: seen.is_learner,
            state: seen.answer.as_ref().map_err(Clone::clone).map(|answer| {
                let earlier = before.and_then(|all| all.iter().find(|it| it.id == seen.id));
                let earlier = earlier.and_then(|seen| seen.answer.as_ref().ok());
                State::new(seen, answer, earlier, leader, last)
            }),
        };
        Self {
            leader,
            term: newest.map_or(0, |status| status.raft_term),
            revision: answers().map(|(_, it)| revision(&it.status)).max().unwrap_or(0),
            keys: figures.filter_map(|figures| figures.keys).reduce(f64::max),
            alarms,
            rows: now.iter().map(row).collect(),
        }
    }

    /// Whether any member answers.
    pub(crate) fn has_answer(&self) -> bool {
        self.rows.iter().any(|row| row.state.is_ok())
    }

    /// Ids are hexadecimal text, as in all of kvctl's own JSON. Unknown values are null.
    pub(crate) fn json(&self) -> Value {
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
            "leader": self.leader.and_then(id),
            "raft_term": self.term,
            "revision": self.revision,
            "keys": whole(self.keys),
            "alarms": self.alarms.iter().map(alarm).collect::<Vec<_>>(),
            "members": self.rows.iter().map(member).collect::<Vec<_>>(),
        })
    }
}

impl State {
    fn new(
        seen: &Seen,
        answer: &Answer,
        earlier: Option<&Answer>,
        leader: Option<u64>,
        last: Option<u64>,
    ) -> Self {
        let Answer { status, figures, at } = answer;
        let rates = figures.as_ref().zip(earlier).and_then(|(figures, earlier)| {
            let seconds = (*at - earlier.at).as_secs_f64();
            Some(figures.since(earlier.figures.as_ref()?, seconds))
        });
        // Before 3.6, etcd reports its quota only in the metrics.
        #[expect(clippy::cast_precision_loss, reason = "a quota that is not exact is not used")]
        let quota = Some(status.db_size_quota as f64).filter(|quota| *quota != 0.0);
        let quota = quota.or(figures.as_ref().and_then(|figures| figures.quota_bytes));
        Self {
            part: match Some(seen.id) == leader {
                true => "leader",
                false if seen.is_learner || status.is_learner => "learner",
                false => "follower",
            },
            version: status.version.clone(),
            raft_index: status.raft_index,
            behind: last.map(|last| last.saturating_sub(status.raft_index)),
            rates: rates.unwrap_or_default(),
            db_bytes: status.db_size,
            quota_bytes: quota.filter(|quota| *quota > 0.0 && *quota < EXACT_MAX),
            watchers: figures.as_ref().and_then(|figures| figures.watchers),
            started: figures.as_ref().and_then(|it| it.started),
            sync_seconds: figures.as_ref().and_then(Figures::sync_p99_seconds),
            certificate_seconds: figures.as_ref().and_then(|it| it.certificate_seconds),
            weak_certificates: figures.iter().flat_map(|it| it.weak_certificates.clone()).collect(),
            peer_check: figures.as_ref().and_then(|it| it.peer_check.clone()),
            backups: figures.as_ref().and_then(|it| it.backups.clone()),
            disk_is_nearly_full: figures.as_ref().is_some_and(|it| it.disk_is_nearly_full),
            round_trips: figures.as_ref().map(|it| it.round_trips.clone()).unwrap_or_default(),
            leadership: figures.as_ref().map(|it| it.leadership.clone()).unwrap_or_default(),
            errors: complaints(status),
        }
    }
}

impl Alarm {
    /// Members report an alarm as `memberID:1234 alarm:NOSPACE `.
    fn parse(error: &str) -> Option<Self> {
        let (member, name) = error.strip_prefix("memberID:")?.split_once(" alarm:")?;
        Some(Self { member: member.parse().ok()?, name: name.trim().to_owned() })
    }
}

/// The name of a member, or else its id or its address.
pub(crate) fn name(row: &Row) -> String {
    match (row.name.as_str(), row.id) {
        ("", 0) => terminal::key(row.endpoint.as_bytes()),
        ("", id) => format!("{id:x}"),
        (name, _) => terminal::key(name.as_bytes()),
    }
}

fn complaints(status: &StatusResponse) -> Vec<String> {
    status.errors.iter().filter(|error| Alarm::parse(error).is_none()).cloned().collect()
}

fn revision(status: &StatusResponse) -> i64 {
    status.header.unwrap_or_default().revision
}

/// Metrics write whole numbers as fractions.
#[expect(clippy::cast_possible_truncation, reason = "it is checked")]
fn whole(value: Option<f64>) -> Option<i64> {
    value.filter(|value| value.abs() < EXACT_MAX).map(|value| value as i64)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use kvd_client::proto::etcdserverpb::ResponseHeader;
    use tokio::time::Instant;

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
    fn reading(at: Instant, metrics: &str) -> Reading {
        let figures = Some(Figures::parse(metrics));
        let leader = Answer { status: status(0x2a, 100, &[]), figures, at };
        let alarm = ["memberID:43 alarm:NOSPACE ", "etcdserver: too slow"];
        let follower = Answer { status: status(0x2b, 93, &alarm), figures: None, at };
        vec![
            seen(0x2a, "m0", "127.0.0.1:1", Ok(leader)),
            seen(0x2b, "m\x1b1", "127.0.0.1:2", Ok(follower)),
            seen(0x2c, "", "http://c:2379", Err("connection refused".to_owned())),
        ]
    }

    const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_bucket";

    pub(crate) fn before() -> Reading {
        let at = Instant::now();
        let syncs = format!("{SYNCS}{{le=\"0.002\"}} 0\n{SYNCS}{{le=\"+Inf\"}} 0\n");
        reading(at, &format!("etcd_mvcc_put_total 40\netcd_mvcc_range_total 10\n{syncs}"))
    }

    /// Two seconds later.
    pub(crate) fn after() -> Reading {
        let at = Instant::now() + Duration::from_secs(2);
        let syncs = format!("{SYNCS}{{le=\"0.002\"}} 100\n{SYNCS}{{le=\"+Inf\"}} 100\n");
        let gauges = "etcd_debugging_mvcc_keys_total 12\netcd_debugging_mvcc_watcher_total 4\n\
                      etcd_server_quota_backend_bytes 2.147483648e+09\n";
        reading(at, &format!("etcd_mvcc_put_total 100\netcd_mvcc_range_total 40\n{gauges}{syncs}"))
    }

    #[test]
    fn programs_get_numbers_and_null() {
        let json = View::new(None, &after()).json();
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

    #[test]
    fn a_quota_without_end_is_none() {
        let mut reading = after();
        if let Ok(answer) = &mut reading[0].answer {
            answer.status.db_size_quota = i64::MAX;
        }
        let view = View::new(None, &reading);
        assert_eq!(view.rows[0].state.as_ref().unwrap().quota_bytes, None);
    }
}
