//! Findings in what the members say about themselves.

use std::collections::{BTreeMap, BTreeSet};

use super::outage::{answering, diagnosis, silent};
use super::{Finding, advice, problem};
use crate::survey::{Row, State, View, name};
use crate::text::{self, size};

/// Average round trip from which users notice the distance in each write.
const ROUND_TRIP_SECONDS_MAX: f64 = 0.050;
/// Part of the quota above which the database counts as nearly full.
const FULL: f64 = 0.8;
/// Log entries that a member may be behind. A busy follower lacks some hundreds.
const BEHIND_MAX: u64 = 10_000;
/// Time that 99 % of the syncs may take on a good disk: etcd's recommendation.
const SYNC_SECONDS_MAX: f64 = 0.010;
/// Time before its end in which a certificate should be replaced.
const CERTIFICATE_SECONDS_MIN: f64 = 14.0 * DAY_SECONDS;
const DAY_SECONDS: f64 = 86_400.0;

/// The remedy for a member's certificate. The names of the files are those of the manual.
pub const ROTATION: &str = "if kvctl made the certificates, run `kvctl tls rotate --output=files cluster.yaml` where it did, and copy the new files to the members; otherwise renew them with their own tool. Members take new files without a restart";

/// All findings, the most urgent first. `refused` has the endpoints at which a certificate is refused, each with its remedy.
#[must_use]
pub fn findings(view: &View, refused: &[(&str, &str)]) -> Vec<Finding> {
    let mut findings = diagnosis(view);
    let unexplained = || view.rows.iter().filter(|row| !super::leadership::explains(view, row));
    findings.extend(unexplained().filter_map(|row| silent(view, row, refused)));
    findings.extend(super::leadership::findings(view));
    findings.extend(super::releases::too_old(view));
    findings.extend(alarms(view));
    findings.extend(expiring_certificates(view));
    findings.extend(peer_ports(view));
    findings.extend(weak_certificates(view));
    // Without a leader, what members say about the rest is out of date.
    if view.leader.is_some() {
        findings.extend(number(view));
        // Beside a refused member, two findings would give a wrong remedy.
        let all_are_accepted = super::releases::refused(view).next().is_none();
        findings.extend(indispensable(view).filter(|_| all_are_accepted));
        findings.extend(shared_hosts(view));
        findings.extend(super::releases::versions(view).filter(|_| all_are_accepted));
        findings.extend(distant(view));
        findings.extend(super::backups::findings(view));
        findings.extend(super::damage::findings(view));
        let answers = unexplained().filter_map(|row| Some((row, row.state.as_ref().ok()?)));
        findings.extend(answers.flat_map(|(row, state)| of_member(view, row, state)));
    }
    // The sort keeps the order of equals.
    findings.sort_by_key(|finding| !finding.is_problem);
    findings
}

/// Members to which the leader's network is slow.
fn distant(view: &View) -> impl Iterator<Item = Finding> {
    let leader = view.rows.iter().filter(|row| Some(row.id) == view.leader);
    let round_trips = leader.flat_map(|row| &row.state).flat_map(|state| &state.round_trips);
    let slow = round_trips.filter(|(_, seconds)| *seconds > ROUND_TRIP_SECONDS_MAX);
    slow.filter_map(|(id, seconds)| {
        let member = name(view.rows.iter().find(|row| format!("{:x}", row.id) == *id)?);
        Some(advice(
            format!("{member} answers the leader after {:.0} ms on average", seconds * 1000.0),
            "check the network between them; each write waits for a quorum, and beyond 600 ms the members need a longer --election-timeout",
        ))
    })
}

/// Kubernetes compacts by itself, and a compaction of its newest history makes all its clients list everything again.
fn less_data(view: &View) -> String {
    let compaction = match view.is_compacted_by_kubernetes {
        true => String::new(),
        false => format!(" and discard all history with `kvctl compaction {}`", view.revision),
    };
    format!("delete keys{compaction}, then run `kvctl defrag --cluster`")
}

fn more_room(view: &View) -> String {
    less_data(view) + "; or start members with a larger --quota-backend-bytes"
}

fn alarms(view: &View) -> impl Iterator<Item = Finding> {
    view.alarms.iter().map(|alarm| {
        let member = view.rows.iter().find(|row| row.id == alarm.member);
        let member = member.map_or_else(|| format!("{:x}", alarm.member), name);
        let remedy = match alarm.name.as_str() {
            "NOSPACE" => &format!("{}; then run `kvctl alarm disarm`", more_room(view)),
            "CORRUPT" => "run `kvctl endpoint hashkv --cluster` to find the members that differ, and see \"Alarm CORRUPT\" in recover.md",
            _ => "run `kvctl alarm list`",
        };
        problem(format!("alarm {} on {member}", text::key(alarm.name.as_bytes())), remedy)
    })
}

/// Members whose client port is encrypted, but whose peer port may admit a client.
fn peer_ports(view: &View) -> impl Iterator<Item = Finding> {
    let checking = |by: &str| {
        let check =
            |row: &&Row| row.state.as_ref().is_ok_and(|it| it.peer_check.as_deref() == Some(by));
        let encrypted = view.rows.iter().filter(|row| row.endpoint.contains("s://"));
        let names: Vec<String> = encrypted.filter(check).map(name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let open = checking("nothing").map(|names| {
        problem(
            format!("the peer port of {names} cannot tell clients from members, so a client that reaches it can read and change all data"),
            "use only https peer URLs, and --peer-trusted-ca-file with a CA that signs no client's certificate; with one CA, add --peer-cert-allowed-cn",
        )
    });
    let shared = checking("address").map(|names| {
        advice(
            format!("the peer port of {names} may share its CA with clients: a client's certificate for a member's host can pass as that member"),
            "name the members with --peer-cert-allowed-cn, or give them a CA of their own; for files of `kvctl tls`, run `kvctl generate` again and restart each member",
        )
    });
    open.into_iter().chain(shared)
}

/// An expired one can be the reason why no member leads, or why one is cut off.
fn expiring_certificates(view: &View) -> impl Iterator<Item = Finding> {
    answering(view).filter_map(|(row, state)| {
        let left = state.certificate_seconds.filter(|left| *left < CERTIFICATE_SECONDS_MIN)?;
        let what = match (name(row), left / DAY_SECONDS) {
            (name, days) if days <= 0.0 => format!("a certificate of {name} has expired"),
            (name, days) => format!("a certificate of {name} expires in {days:.0} days"),
        };
        Some(problem(what, ROTATION))
    })
}

/// Certificates that members accept with a warning. Each is named once, however many members see it.
fn weak_certificates(view: &View) -> impl Iterator<Item = Finding> {
    let states = view.rows.iter().flat_map(|row| &row.state);
    let all: BTreeSet<_> = states.flat_map(|state| &state.weak_certificates).collect();
    all.into_iter().map(|(owner, fault)| {
        let [owner, fault] = [owner, fault].map(|text| text::key(text.as_bytes()));
        advice(
            format!("the certificate of {owner} {fault}"),
            "issue it again; members take new files without a restart, and forget a client's certificate after a day",
        )
    })
}

/// Whether the number of voters suits the failures that it should survive.
fn number(view: &View) -> Option<Finding> {
    let voters: Vec<&Row> = view.rows.iter().filter(|row| !row.is_learner).collect();
    let answering = voters.iter().filter(|row| row.state.is_ok()).count();
    let majority = voters.len() / 2 + 1;
    let join = "run `kvctl member token`, and `kvctl member join` on a new host";
    match voters.len() {
        0 => None,
        1 => {
            Some(advice("one member is the whole cluster: if it stops, all stops".to_owned(), join))
        }
        _ if answering == majority && answering < voters.len() => Some(problem(
            format!(
                "{answering} of {} members answer: one more failure stops all writes",
                voters.len()
            ),
            "repair the others before any maintenance",
        )),
        even if even % 2 == 0 => {
            Some(advice(format!("{even} members survive no more failures than {}", even - 1), join))
        }
        _ => None,
    }
}

/// A voter without which the others could elect no leader, although all of them run.
fn indispensable(view: &View) -> Option<Finding> {
    let voters: Vec<&Row> = view.rows.iter().filter(|row| !row.is_learner).collect();
    let misses = |from: &Row, to: &Row| {
        from.state
            .as_ref()
            .is_ok_and(|it| it.leadership.unreached.contains(&format!("{:x}", to.id)))
    };
    let is_explained = |row: &&Row| row.state.is_err() || super::leadership::explains(view, row);
    if voters.len() < 3 || voters.iter().any(is_explained) {
        return None;
    }
    voters.iter().find_map(|lost| {
        let rest = || voters.iter().copied().filter(|row| row.id != lost.id);
        let followers = |leader| rest().filter(|it| !misses(leader, it) && !misses(it, leader)).count();
        let (from, to) = rest().find_map(|from| Some((from, rest().find(|to| misses(from, to))?)))?;
        rest().all(|leader| 2 * followers(leader) <= voters.len()).then(|| {
            problem(
                format!("the cluster would not survive the loss of {}: {} does not reach {}", name(lost), name(from), name(to)),
                "check the network between these two; if a round trip takes more than 600 ms, raise --election-timeout on all members to twice the round trip",
            )
        })
    })
}

/// Members that one failure takes away together.
fn shared_hosts(view: &View) -> Option<Finding> {
    let mut hosts: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for row in view.rows.iter().filter(|row| !row.is_learner) {
        hosts.entry(&row.host).or_default().push(name(row));
    }
    let majority = view.rows.iter().filter(|row| !row.is_learner).count() / 2 + 1;
    let (host, names) = hosts.into_iter().find(|(_, names)| names.len() >= majority.max(2))?;
    Some(advice(
        format!(
            "{} run on one host, {}: if it fails, all stops",
            names.join(", "),
            text::key(host.as_bytes())
        ),
        "run each member on a host of its own",
    ))
}

/// The findings in a member's own answer.
fn of_member(view: &View, row: &Row, state: &State) -> Vec<Finding> {
    let name = name(row);
    let mut findings: Vec<Finding> = Vec::new();
    for error in &state.errors {
        let error = text::key(error.as_bytes());
        findings.push(problem(format!("{name} reports: {error}"), "read the member's log"));
    }
    if let Some(behind) = state.behind.filter(|behind| *behind > BEHIND_MAX) {
        findings.push(problem(
            format!("{name} is {behind} log entries behind the leader"),
            "run `kvctl endpoint status --cluster --progress`; its disk or network may be too slow",
        ));
    } else if state.part == "learner" {
        findings.push(advice(
            format!("{name} is a learner: it has the data, but no vote"),
            format!("run `kvctl member promote {:x}`", row.id),
        ));
    }
    #[expect(clippy::cast_precision_loss, reason = "only the proportion is of interest")]
    let used = state.quota_bytes.map(|quota| state.db_bytes as f64 / quota);
    if let Some(used) = used.filter(|used| *used > FULL) {
        findings.push(problem(
            format!(
                "the database of {name} fills {:.0} % of its quota: {}",
                used * 100.0,
                size(state.db_bytes)
            ),
            more_room(view),
        ));
    }
    if state.disk_is_nearly_full {
        findings.push(problem(
            format!("the disk of {name} is nearly full"),
            format!("free space on it or enlarge it, because a member without space takes no writes. If kvd's data fills it, {}", less_data(view)),
        ));
    }
    if let Some(seconds) = state.sync_seconds.filter(|seconds| *seconds > SYNC_SECONDS_MAX) {
        findings.push(advice(
            format!(
                "a sync takes up to {:.0} ms on {name}, and each write waits for one",
                seconds * 1000.0
            ),
            "use a disk that nothing else writes to; less than 10 ms is good",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::{Alarm, Leadership, Rates};

    fn state() -> State {
        State {
            part: "follower",
            version: "3.6.0".to_owned(),
            release: None,
            last_entry: None,
            facts: None,
            revision: 1,
            raft_index: 9,
            behind: Some(0),
            rates: Rates::default(),
            db_bytes: 10,
            quota_bytes: Some(100.0),
            watchers: None,
            started: None,
            sync_seconds: Some(0.001),
            certificate_seconds: None,
            weak_certificates: Vec::new(),
            peer_check: None,
            disk_is_nearly_full: false,
            backups: None,
            damage: Default::default(),
            round_trips: Vec::new(),
            leadership: Leadership::default(),
            errors: Vec::new(),
        }
    }

    fn row(id: u64, state: Result<State, String>) -> Row {
        let (name, endpoint) = (format!("m{id}"), format!("http://10.0.0.{id}:2379"));
        Row { id, name, endpoint, host: format!("10.0.0.{id}"), is_learner: false, state }
    }

    fn healthy() -> View {
        let rows = (1..=3).map(|id| row(id, Ok(state()))).collect();
        View { leader: Some(1), rows, ..View::default() }
    }

    /// The findings without their remedies.
    fn found(view: &View) -> Vec<String> {
        findings(view, &[]).into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn a_healthy_cluster_has_no_findings() {
        assert_eq!(found(&healthy()), [""; 0]);
    }

    #[test]
    fn the_last_majority_is_a_problem() {
        let mut view = healthy();
        view.rows[2].state = Err("connection refused".to_owned());
        let expected = [
            "m3 does not answer: connection refused",
            "2 of 3 members answer: one more failure stops all writes",
        ];
        assert_eq!(found(&view), expected);
    }

    #[test]
    fn a_sick_member_and_the_reason_of_a_handover_are_named_once() {
        let mut view = healthy();
        for (row, age) in view.rows.iter_mut().zip(["4000", "12.2", "12.4"]) {
            let metrics = format!(
                "kvd_member_sick{{member=\"3\",cause=\"unreachable\"}} 1\n\
                 kvd_leadership_handover_age_seconds{{member=\"3\",reason=\"disk_full\"}} {age}\n"
            );
            let errors = (row.id == 3).then(|| "no leader".to_owned()).into_iter().collect();
            row.state = Ok(State { leadership: Leadership::parse(&metrics), errors, ..state() });
        }
        let expected = [
            "m3 is sick: other members cannot call it, although its own calls arrive",
            "leadership left m3 12 s ago: its disk is full or nearly full",
        ];
        assert_eq!(found(&view), expected);
    }

    #[test]
    fn followers_that_do_not_reach_each_other_depend_on_their_leader() {
        let metrics =
            "kvd_member_reachable{member=\"1\"} 1\nkvd_member_reachable{member=\"3\"} 0\n";
        let mut view = healthy();
        view.rows[1].state = Ok(State { leadership: Leadership::parse(metrics), ..state() });
        assert_eq!(
            found(&view),
            ["the cluster would not survive the loss of m1: m2 does not reach m3"]
        );
        view.rows.extend([4, 5].map(|id| row(id, Ok(state()))));
        assert_eq!(found(&view), [""; 0]);
    }

    #[test]
    fn advice_comes_last() {
        let mut view = healthy();
        view.rows.truncate(2);
        view.alarms = vec![Alarm { member: 2, name: "NOSPACE".to_owned() }];
        assert_eq!(
            found(&view),
            ["alarm NOSPACE on m2", "2 members survive no more failures than 1"]
        );
        assert!(!findings(&view, &[])[1].is_problem);
    }

    #[test]
    fn members_on_one_host_fail_together() {
        let mut view = healthy();
        view.rows[1].host = "10.0.0.1".to_owned();
        let expected = ["m1, m2 run on one host, 10.0.0.1: if it fails, all stops"];
        assert_eq!(found(&view), expected);
    }

    #[test]
    fn a_peer_port_that_may_admit_clients_is_reported() {
        let mut view = healthy();
        for (row, by) in view.rows.iter_mut().zip(["address", "nothing", "name"]) {
            row.state = Ok(State { peer_check: Some(by.to_owned()), ..state() });
        }
        assert_eq!(found(&view), [""; 0], "clients need no certificate either");
        view.rows.iter_mut().for_each(|row| row.endpoint = row.endpoint.replace("http", "https"));
        let [open, shared] = findings(&view, &[]).try_into().unwrap();
        assert!(open.is_problem && open.what.starts_with("the peer port of m2 cannot"));
        assert!(!shared.is_problem && shared.what.starts_with("the peer port of m1 may"));
    }

    #[test]
    fn only_a_refused_certificate_is_to_be_replaced() {
        let row = row(1, Err("the text may say certificate".to_owned()));
        let remedy = |refused| silent(&healthy(), &row, refused).unwrap().remedy;
        assert!(remedy(&[]).starts_with("it is unreachable"));
        assert!(remedy(&[(&row.endpoint, ROTATION)]).contains("kvctl tls rotate"));
    }

    #[test]
    fn a_lost_quorum_comes_first_and_its_remedies_need_none() {
        let mut view = View { leader: None, ..healthy() };
        view.rows[0].state = Err("tcp connect error: connection refused".to_owned());
        view.rows[1].state = Err("timed out".to_owned());
        let [lost, dead, unreachable, alive] = findings(&view, &[]).try_into().unwrap();
        assert!(lost.what.starts_with("the quorum is lost: 1 of 3"), "{lost:?}");
        assert!(lost.remedy.contains("start m3 once with --force-new-cluster"), "{lost:?}");
        assert!(
            dead.remedy.starts_with("it is dead") && unreachable.remedy.contains("unreachable")
        );
        assert!(![dead, unreachable].iter().any(|it| it.remedy.contains("kvctl member")));
        assert_eq!(alive.what, "m3 is alive, but has no quorum");
    }

    #[test]
    fn expired_certificates_explain_that_no_member_leads() {
        let mut view = View { leader: None, ..healthy() };
        view.rows[0].state = Ok(State { certificate_seconds: Some(-5.0), ..state() });
        let [diagnosis, expired] = findings(&view, &[]).try_into().unwrap();
        assert!(diagnosis.remedy.contains("certificate"), "{diagnosis:?}");
        assert_eq!(expired.what, "a certificate of m1 has expired");
    }

    #[test]
    fn members_that_refuse_a_login_may_be_a_quorum() {
        let mut view = View { leader: None, ..healthy() };
        for row in &mut view.rows[1..] {
            row.state = Err("etcdserver: permission denied".to_owned());
        }
        assert_eq!(crate::doctor::lost_quorum(&view), None);
        let [lone, refusing, _] = findings(&view, &[]).try_into().unwrap();
        assert!(lone.what == "m1 has no leader" && refusing.remedy.contains("--user"));
    }

    #[test]
    fn a_member_that_the_others_reach_is_not_to_be_replaced() {
        let mut view = healthy();
        let leadership = Leadership::parse("kvd_member_reachable{member=\"3\"} 1\n");
        view.rows[0].state = Ok(State { leadership, ..state() });
        view.rows[2].state = Err("connection refused".to_owned());
        assert!(findings(&view, &[])[0].remedy.contains("it runs, because"));
    }

    #[test]
    fn a_release_is_too_old_only_beside_one_that_refuses_it() {
        let beside = |release: &str, oldest_has_metrics: bool| {
            let mut view = healthy();
            view.rows[0].state = Ok(State { release: Some(release.to_owned()), ..state() });
            view.rows[2].state =
                Ok(State { started: oldest_has_metrics.then_some(1.0), ..state() });
            found(&view)
        };
        let refused = "m3 runs a release before 0.3.0, so members of 0.4.0 and later refuse it";
        assert_eq!(beside("0.4.0", true), [refused]);
        assert_eq!(beside("0.3.0", true), ["members run different versions: 3.6.0, kvd 0.3.0"]);
        assert_eq!(beside("0.4.0", false), ["members run different versions: 3.6.0, kvd 0.4.0"]);
    }

    #[test]
    fn kubernetes_keeps_its_history() {
        let alarms = vec![Alarm { member: 2, name: "NOSPACE".to_owned() }];
        let mut view = View { alarms, revision: 27, ..healthy() };
        assert!(findings(&view, &[])[0].remedy.contains("`kvctl compaction 27`"));
        view.is_compacted_by_kubernetes = true;
        assert!(!findings(&view, &[])[0].remedy.contains("compaction"));
    }

    #[test]
    fn a_member_says_what_it_needs() {
        let sick = State {
            db_bytes: 90,
            behind: Some(BEHIND_MAX + 1),
            sync_seconds: Some(0.1),
            certificate_seconds: Some(2.0 * DAY_SECONDS),
            version: "3.5.0".to_owned(),
            disk_is_nearly_full: true,
            round_trips: vec![("2".to_owned(), 0.001), ("3".to_owned(), 0.08)],
            ..state()
        };
        let mut view = healthy();
        view.rows[0].state = Ok(sick);
        let expected = [
            "a certificate of m1 expires in 2 days",
            "m1 is 10001 log entries behind the leader",
            "the database of m1 fills 90 % of its quota: 90 B",
            "the disk of m1 is nearly full",
            "members run different versions: 3.5.0, 3.6.0",
            "m3 answers the leader after 80 ms on average",
            "a sync takes up to 100 ms on m1, and each write waits for one",
        ];
        assert_eq!(found(&view), expected);
    }
}
