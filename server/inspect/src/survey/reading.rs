//! The answers of the members, before they are compared.

use std::time::Duration;

use kvd_proto::etcdserverpb::{Member, ResponseHeader, StatusResponse};
use kvd_proto::insight::MemberSurvey;
use kvd_proto::members::FactsReply;

use super::figures::Figures;
use crate::address;
use crate::metrics::{label, value};

/// The answers of all members.
pub type Reading = Vec<Seen>;

/// A member, and what it answered.
#[derive(Clone, Debug)]
pub struct Seen {
    /// Zero if no member has told yet who belongs to the cluster.
    pub id: u64,
    /// Empty until the member has started.
    pub name: String,
    /// Whether the list of members says that it has no vote.
    pub is_learner: bool,
    /// Its first client URL.
    pub endpoint: String,
    /// The host in the member's peer URL. The endpoint may lead to a balancer instead.
    pub host: String,
    /// The error is the reason why it did not answer.
    pub answer: Result<Answer, String>,
}

/// The answer of a member.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Its response to `Status`.
    pub status: StatusResponse,
    /// `None` if the member does not serve metrics to clients.
    pub figures: Option<Figures>,
    /// Its log and its history. Releases before 0.4.0 have none, and `top` asks only if a member lacks a leader.
    pub facts: Option<FactsReply>,
    /// When it arrived, on a steady clock with any origin. Only rates need it.
    pub at: Duration,
}

impl Answer {
    /// The answer of a member without a leader and without facts, from its metrics. It cannot check a password, so with
    /// users on, it gives no status.
    #[must_use]
    pub fn without_leader(metrics: &str, at: Duration) -> Option<Self> {
        value(metrics, "etcd_server_has_leader").filter(|has_leader| *has_leader == 0.0)?;
        let member_id = u64::from_str_radix(&label(metrics, "etcd_server_id")?, 16).ok()?;
        #[expect(clippy::cast_possible_truncation, reason = "these metrics are whole numbers")]
        let whole = |name| value(metrics, name).unwrap_or(0.0) as i64;
        let revision = whole("etcd_debugging_mvcc_current_revision");
        let status = StatusResponse {
            header: Some(ResponseHeader { member_id, revision, ..ResponseHeader::default() }),
            version: label(metrics, "etcd_server_version")?,
            raft_index: whole("etcd_server_proposals_committed_total").unsigned_abs(),
            db_size: whole("etcd_mvcc_db_total_size_in_bytes"),
            is_learner: whole("etcd_server_is_learner") == 1,
            ..StatusResponse::default()
        };
        Some(Self { status, figures: Some(Figures::parse(metrics)), facts: None, at })
    }
}

impl Seen {
    /// An entry in the list of members, with that member's answer.
    #[must_use]
    pub fn new(member: &Member, answer: Result<Answer, String>) -> Self {
        let own = member.client_ur_ls.first();
        Self {
            id: member.id,
            name: member.name.clone(),
            is_learner: member.is_learner,
            endpoint: own.cloned().unwrap_or_default(),
            host: member.peer_ur_ls.first().or(own).map_or("", |url| address::host(url)).to_owned(),
            answer,
        }
    }

    pub(super) fn of_survey(survey: &MemberSurvey) -> Self {
        let answer = match &survey.status {
            _ if !survey.error.is_empty() => Err(survey.error.clone()),
            None => Err("its status is missing".to_owned()),
            Some(status) => Ok(Answer {
                status: status.clone(),
                figures: (!survey.metrics.is_empty()).then(|| Figures::parse(&survey.metrics)),
                facts: survey.facts.clone(),
                at: Duration::ZERO,
            }),
        };
        Self::new(&survey.member.clone().unwrap_or_default(), answer)
    }
}
