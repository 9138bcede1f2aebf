//! `/health`, `/livez` and `/readyz`, with etcd's status codes and bodies, because probes compare them.

use std::time::Duration;

use axum::extract::{Path, RawQuery, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::StatusCode;
use kvd_core::command::{AlarmKind, RangeQuery};
use kvd_core::query::Keys;
use kvd_core::range::KeyRange;
use kvd_member::Caller;
use kvd_member::error::Unavailable;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use tokio::time::{Instant, sleep};

use super::{Member, PLAIN};
use crate::grpc::limits::HEALTH_READ_DEADLINE;
use crate::grpc::status;
use crate::http::not_found;

/// How often a check that waits for its read looks for a reason to fail at once.
const POLL: Duration = Duration::from_millis(50);

/// How long such a check waits for a leader. An election after a leader's death takes much less.
const LEADER_WAIT: Duration = Duration::from_millis(500);

/// A single check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// A serializable read. Passes without one if a restart would not help.
    Alive,
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// The checks of one route.
struct Group {
    name: &'static str,
    checks: &'static [Check],
}

const LIVEZ: Group = Group { name: "livez", checks: &[Check::Alive] };

const READYZ: Group = Group {
    name: "readyz",
    checks: &[
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
    ],
};

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::Alive | Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    /// Runs the check; `Err` is the reason for a failure.
    async fn run(self, node: &Node) -> Result<(), String> {
        match self {
            Self::DataCorruption => {
                if node.fence().is_raised() {
                    return Err("the state of this member differs from the majority's".to_owned());
                }
                let corrupt = node.alarms().iter().any(|(_, kind)| *kind == AlarmKind::Corrupt);
                if corrupt { Err("alarm activated: CORRUPT".to_owned()) } else { Ok(()) }
            }
            Self::Alive => tokio::select! {
                biased;
                // A restart would help with none of these. `/readyz` reports them.
                () = until(|| (node.fence().is_raised() || node.hindrance().is_some()).then_some(())) => Ok(()),
                read = read_one(node, Consistency::Serializable) => read,
            },
            Self::SerializableRead => probe(node, Consistency::Serializable).await,
            Self::LinearizableRead => probe(node, Consistency::Linearizable).await,
            Self::NonLearner if node.status().is_learner => {
                Err("not supported for learner".to_owned())
            }
            Self::NonLearner => Ok(()),
        }
    }
}

/// The check of `/livez`.
pub(super) async fn is_alive(node: &Node) -> bool {
    Check::Alive.run(node).await.is_ok()
}

/// `/health`: checks alarms, the member, the leader, then a read. Old liveness probes use it with `serializable=true`.
pub(super) async fn health(State(member): State<Member>, RawQuery(query): RawQuery) -> Response {
    let query = Query(query.unwrap_or_default());
    let found = health_reason(&member.node, &query).await;
    member.metrics.calls().health(found.is_ok());
    let reason = match found {
        Ok(()) => return ([PLAIN[0].clone()], r#"{"health":"true","reason":""}"#).into_response(),
        Err(reason) => reason,
    };
    tracing::warn!(reason, "serving /health false");
    let reason = serde_json::Value::from(reason);
    let body = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
    (StatusCode::SERVICE_UNAVAILABLE, PLAIN, body).into_response()
}

async fn health_reason(node: &Node, query: &Query) -> Result<(), String> {
    let excluded: Vec<&str> = query.all("exclude").collect();
    let alarms = node.alarms();
    // A member that knows its state is corrupt reports that like the alarm.
    let fenced = node.fence().is_raised().then_some(AlarmKind::Corrupt);
    let alarms = alarms.iter().map(|(_, kind)| *kind).chain(fenced).map(AlarmKind::name);
    if let Some(alarm) = alarms.into_iter().find(|name| !excluded.contains(name)) {
        return Err(format!("ALARM {alarm}"));
    }
    // The member refuses writes as with the NOSPACE alarm, but no alarm is raised.
    if node.is_disk_nearly_full() && !excluded.contains(&AlarmKind::NoSpace.name()) {
        let cause = node.shortage().map(|cause| format!(": {cause}"));
        return Err(format!("DISK NEARLY FULL{}", cause.unwrap_or_default()));
    }
    let serializable = query.all("serializable").next() == Some("true");
    if !serializable && let Some(Unavailable::Sick(cause)) = node.hindrance() {
        return Err(format!("NOT READY: {cause}"));
    }
    if !serializable && node.leader().is_none() {
        return Err("RAFT NO LEADER".to_owned());
    }
    let consistency =
        if serializable { Consistency::Serializable } else { Consistency::Linearizable };
    match tokio::time::timeout(HEALTH_READ_DEADLINE, probe(node, consistency)).await {
        Ok(read) => read.map_err(|error| format!("RANGE ERROR:{error}")),
        Err(_elapsed) => Err("RANGE ERROR:context deadline exceeded".to_owned()),
    }
}

/// `/livez`: runs all its checks.
pub(super) async fn livez(State(member): State<Member>, RawQuery(query): RawQuery) -> Response {
    group(&member, &LIVEZ, &Query(query.unwrap_or_default())).await
}

/// `/readyz`: runs all its checks.
pub(super) async fn readyz(State(member): State<Member>, RawQuery(query): RawQuery) -> Response {
    group(&member, &READYZ, &Query(query.unwrap_or_default())).await
}

/// `/livez/<check>`.
pub(super) async fn livez_one(
    State(member): State<Member>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    one(&member, &LIVEZ, &name, &Query(query.unwrap_or_default())).await
}

/// `/readyz/<check>`.
pub(super) async fn readyz_one(
    State(member): State<Member>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    one(&member, &READYZ, &name, &Query(query.unwrap_or_default())).await
}

async fn group(member: &Member, group: &Group, query: &Query) -> Response {
    let excluded: Vec<&str> = query.all("exclude").collect();
    let wanted = group.checks.iter().filter(|check| !excluded.contains(&check.name()));
    run(member, group, wanted, query.has("verbose")).await
}

async fn one(member: &Member, group: &Group, name: &str, query: &Query) -> Response {
    match group.checks.iter().find(|check| check.name() == name) {
        Some(check) => run(member, group, std::iter::once(check), query.has("verbose")).await,
        None => not_found().await,
    }
}

/// Runs checks one after the other and reports the results.
async fn run(
    member: &Member,
    group: &Group,
    checks: impl Iterator<Item = &Check>,
    verbose: bool,
) -> Response {
    let mut results = Vec::new();
    for check in checks {
        let result = check.run(&member.node).await;
        member.metrics.calls().check(group.name, check.name(), result.is_ok());
        results.push((check.name(), result));
    }
    let (status, body) = report(&results, verbose);
    (status, PLAIN, body).into_response()
}

fn report(results: &[(&str, Result<(), String>)], verbose: bool) -> (StatusCode, String) {
    let lines: String = results
        .iter()
        .map(|(name, result)| match result {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(error) => format!("[-]{name} failed: {error}\n"),
        })
        .collect();
    let failed = results.iter().any(|(_, result)| result.is_err());
    match (failed, verbose) {
        (true, _) => (StatusCode::SERVICE_UNAVAILABLE, lines),
        (false, true) => (StatusCode::OK, format!("{lines}ok\n")),
        (false, false) => (StatusCode::OK, "ok\n".to_owned()),
    }
}

/// Reads one key, but fails as soon as the member knows that it cannot serve such reads.
async fn probe(node: &Node, consistency: Consistency) -> Result<(), String> {
    let (begun, asks_leader) = (Instant::now(), consistency == Consistency::Linearizable);
    let obstacle = || match node.hindrance() {
        Some(Unavailable::Sick(_)) if !asks_leader => None,
        None if asks_leader && begun.elapsed() >= LEADER_WAIT && node.leader().is_none() => {
            Some(status::unavailable(Unavailable::NoLeader).message().to_owned())
        }
        cause => cause.map(|cause| cause.to_string()),
    };
    tokio::select! {
        biased;
        reason = until(obstacle) => Err(reason),
        read = read_one(node, consistency) => read,
    }
}

async fn until<T>(found: impl Fn() -> Option<T>) -> T {
    loop {
        if let Some(found) = found() {
            return found;
        }
        sleep(POLL).await;
    }
}

/// Reads one key like a client.
async fn read_one(node: &Node, consistency: Consistency) -> Result<(), String> {
    let key = KeyRange::Key(Bytes::from_static(b"health"));
    let query = RangeQuery { limit: Some(1), ..RangeQuery::latest(key) };
    node.reader()
        .read(&Caller::OWN, consistency, Keys(query))
        .await
        .map(|_answer| ())
        .map_err(|error| status::status(error).message().to_owned())
}

/// A query string. The parameters of these routes need no unescaping.
struct Query(String);

impl Query {
    /// All values of a parameter.
    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs().filter(move |(given, _)| *given == name).map(|(_, value)| value)
    }

    /// Whether a parameter is given, with or without a value.
    fn has(&self, name: &str) -> bool {
        self.pairs().any(|(given, _)| given == name)
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_split() {
        let query = Query("exclude=NOSPACE&exclude=CORRUPT&verbose&x=1=2".into());
        assert_eq!(query.all("exclude").collect::<Vec<_>>(), ["NOSPACE", "CORRUPT"]);
        assert!(query.has("verbose") && !query.has("serializable"));
        assert_eq!(query.all("x").next(), Some("1=2"));
        assert!(!Query(String::new()).has("verbose"));
    }

    #[test]
    fn reports_are_etcds() {
        let good = [("a", Ok(())), ("b", Ok(()))];
        assert_eq!(report(&good, false), (StatusCode::OK, "ok\n".into()));
        assert_eq!(report(&good, true), (StatusCode::OK, "[+]a ok\n[+]b ok\nok\n".into()));
        let bad = [("a", Ok(())), ("b", Err("etcdserver: no leader".into()))];
        let text = "[+]a ok\n[-]b failed: etcdserver: no leader\n";
        assert_eq!(report(&bad, false), (StatusCode::SERVICE_UNAVAILABLE, text.into()));
    }
}
