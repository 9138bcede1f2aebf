//! The state of the cluster according to a reading.

use kvd_proto::etcdserverpb::StatusResponse;
use kvd_proto::insight::SurveyReply;
use kvd_proto::members::FactsReply;

use super::figures::{Backups, Damage, Figures, Leadership, Rates};
use super::reading::{Answer, Reading, Seen};
use crate::text;

/// Numbers beyond this one are not exact in JSON. Operators set such a quota for "no limit".
pub const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// The state of the cluster.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The leader, according to the member with the newest term, or else to a quorum.
    pub leader: Option<u64>,
    /// The newest term.
    pub term: u64,
    /// The highest revision of any member.
    pub revision: i64,
    /// The number of live keys; `None` without metrics.
    pub keys: Option<f64>,
    /// Whether an API server of Kubernetes compacts this store. Only kvd says it.
    pub is_compacted_by_kubernetes: bool,
    /// The alarms that any member reports.
    pub alarms: Vec<Alarm>,
    /// The members, in the order of the reading.
    pub rows: Vec<Row>,
}

/// An active alarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// The id of the member that raised it.
    pub member: u64,
    /// Such as `NOSPACE`.
    pub name: String,
}

/// The state of a member.
#[derive(Clone, Debug)]
pub struct Row {
    /// Zero if no member has told yet who belongs to the cluster.
    pub id: u64,
    /// Not escaped, and empty until the member has started; [`name`] is for people.
    pub name: String,
    /// Its first client URL.
    pub endpoint: String,
    /// The host in the member's peer URL. The endpoint may lead to a balancer instead.
    pub host: String,
    /// Whether the list of members says that it has no vote.
    pub is_learner: bool,
    /// The error is the reason why the member does not answer.
    pub state: Result<State, String>,
}

/// The state of a member that answers.
#[derive(Clone, Debug)]
pub struct State {
    /// `leader`, `follower` or `learner`.
    pub part: &'static str,
    /// The version of etcd that it reports.
    pub version: String,
    /// The term and the index of the last entry in its log. Releases before 0.3.0 do not say it.
    pub last_entry: Option<(u64, u64)>,
    /// See [`Answer::facts`].
    pub facts: Option<FactsReply>,
    /// The revision that it has applied.
    pub revision: i64,
    /// The release of kvd. Releases before 0.3.0 do not say it.
    pub release: Option<String>,
    /// The last log entry that it knows as committed.
    pub raft_index: u64,
    /// Log entries that the leader has committed, and this member does not know as committed.
    pub behind: Option<u64>,
    /// Its work since the earlier reading.
    pub rates: Rates,
    /// The size of its database.
    pub db_bytes: i64,
    /// `None` if there is no limit, or if it is unknown.
    pub quota_bytes: Option<f64>,
    /// The number of open watches.
    pub watchers: Option<f64>,
    /// When the member's process started, in seconds since 1970.
    pub started: Option<f64>,
    /// The time within which 99 % of all syncs since the member's start ended.
    pub sync_seconds: Option<f64>,
    /// Time until the first of the member's certificates expires.
    pub certificate_seconds: Option<f64>,
    /// The weak certificates in use, each with its owner and its fault.
    pub weak_certificates: Vec<(String, String)>,
    /// What distinguishes members from clients at the peer port. Only kvd says it.
    pub peer_check: Option<String>,
    /// Whether it says that too little space is left on its disk.
    pub disk_is_nearly_full: bool,
    /// `None` unless the member has --backup-to.
    pub backups: Option<Backups>,
    /// The damage to its stored values.
    pub damage: Damage,
    /// The mean time that heartbeats to other members took, in seconds, by their ids in hexadecimal.
    pub round_trips: Vec<(String, f64)>,
    /// Sick members, and the last handover.
    pub leadership: Leadership,
    /// The problems that the member reports, without alarms.
    pub errors: Vec<String>,
}

impl View {
    /// Rates need an earlier reading.
    #[must_use]
    pub fn new(before: Option<&Reading>, now: &Reading) -> Self {
        let answers = || now.iter().filter_map(|seen| Some((seen, seen.answer.as_ref().ok()?)));
        // After an election, only the members that know the new term know the leader. But a member that is cut off may
        // have the newest term, and says nothing about the quorum.
        let statuses = || answers().map(|(_, answer)| &answer.status);
        let newest = statuses().max_by_key(|it| (it.raft_term, it.leader != 0));
        let voters = now.iter().filter(|seen| !seen.is_learner).count();
        let has_quorum =
            |leader: &u64| 2 * statuses().filter(|it| it.leader == *leader).count() > voters;
        let mut named = statuses().map(|status| status.leader).filter(|leader| *leader != 0);
        let leader = newest.map(|status| status.leader).filter(|leader| *leader != 0);
        let leader = leader.or_else(|| named.find(has_quorum));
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
            is_compacted_by_kubernetes: figures.clone().any(|it| it.is_compacted_by_kubernetes),
            keys: figures.filter_map(|figures| figures.keys).reduce(f64::max),
            alarms,
            rows: now.iter().map(row).collect(),
        }
    }

    /// The state according to one member's survey of all. It has no rates.
    #[must_use]
    pub fn of_survey(reply: &SurveyReply) -> Self {
        Self::new(None, &reply.members.iter().map(Seen::of_survey).collect())
    }

    /// Whether any member answers.
    #[must_use]
    pub fn has_answer(&self) -> bool {
        self.rows.iter().any(|row| row.state.is_ok())
    }
}

impl State {
    /// The release of kvd if the member says it, or else the version of etcd.
    #[must_use]
    pub fn release_or_version(&self) -> String {
        self.release.as_ref().map_or_else(|| self.version.clone(), |it| format!("kvd {it}"))
    }

    fn new(
        seen: &Seen,
        answer: &Answer,
        earlier: Option<&Answer>,
        leader: Option<u64>,
        last: Option<u64>,
    ) -> Self {
        let Answer { status, figures, facts, at } = answer;
        let rates = figures.as_ref().zip(earlier).and_then(|(figures, earlier)| {
            let seconds = at.saturating_sub(earlier.at).as_secs_f64();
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
            last_entry: figures.as_ref().and_then(|it| it.last_entry),
            facts: facts.clone(),
            revision: revision(status),
            release: figures.as_ref().and_then(|it| it.release.clone()),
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
            damage: figures.as_ref().map(|it| it.damage).unwrap_or_default(),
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
#[must_use]
pub fn name(row: &Row) -> String {
    match (row.name.as_str(), row.id) {
        // Without a login, a member that answers has no name, and its id would not tell its host.
        ("", id) if id == 0 || row.state.is_ok() => text::key(row.endpoint.as_bytes()),
        ("", id) => format!("{id:x}"),
        (name, _) => text::key(name.as_bytes()),
    }
}

fn complaints(status: &StatusResponse) -> Vec<String> {
    status.errors.iter().filter(|error| Alarm::parse(error).is_none()).cloned().collect()
}

fn revision(status: &StatusResponse) -> i64 {
    status.header.unwrap_or_default().revision
}

#[cfg(test)]
mod tests {
    use kvd_proto::etcdserverpb::Member;
    use kvd_proto::insight::MemberSurvey;

    use super::*;

    fn survey(id: u64, status: StatusResponse, error: &str) -> MemberSurvey {
        let member = Member {
            id,
            name: format!("m{id}"),
            peer_ur_ls: vec![format!("https://[::{id}]:2380")],
            client_ur_ls: vec![format!("https://balancer/m{id}"), "http://other".to_owned()],
            is_learner: false,
        };
        let metrics = "etcd_debugging_mvcc_keys_total 12\n".to_owned();
        MemberSurvey {
            member: Some(member),
            error: error.to_owned(),
            status: Some(status),
            metrics,
            facts: None,
        }
    }

    #[test]
    fn a_survey_gives_the_state_of_each_member() {
        let status = |raft_index| StatusResponse { leader: 1, raft_index, ..Default::default() };
        let members =
            vec![survey(1, status(9), ""), survey(2, status(7), ""), survey(3, status(0), "gone")];
        let view = View::of_survey(&SurveyReply { members, ..SurveyReply::default() });
        assert_eq!((view.leader, view.keys), (Some(1), Some(12.0)));
        let [_, follower, silent] = view.rows.try_into().unwrap();
        assert_eq!((&*follower.endpoint, &*follower.host), ("https://balancer/m2", "::2"));
        assert_eq!(follower.state.unwrap().behind, Some(2));
        assert_eq!(silent.state.unwrap_err(), "gone");
    }

    #[test]
    fn a_member_that_is_cut_off_hides_no_leader() {
        for term in [2, 9] {
            let status =
                |leader, raft_term| StatusResponse { leader, raft_term, ..Default::default() };
            let members = vec![
                survey(1, status(1, 2), ""),
                survey(2, status(1, 2), ""),
                survey(3, status(0, term), ""),
            ];
            assert_eq!(
                View::of_survey(&SurveyReply { members, ..SurveyReply::default() }).leader,
                Some(1)
            );
        }
    }

    #[test]
    fn a_quota_without_end_is_none() {
        let quota = |db_size_quota| {
            let members =
                vec![survey(1, StatusResponse { db_size_quota, ..Default::default() }, "")];
            let view = View::of_survey(&SurveyReply { members, ..SurveyReply::default() });
            view.rows[0].state.as_ref().unwrap().quota_bytes
        };
        assert_eq!((quota(100), quota(i64::MAX)), (Some(100.0), None));
    }
}
