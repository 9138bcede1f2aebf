//! The answers of the members, before they are compared.

use std::time::Duration;

use kvd_proto::etcdserverpb::{Member, StatusResponse};
use kvd_proto::insight::MemberSurvey;

use super::figures::Figures;
use crate::address;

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
    /// When it arrived, on a steady clock with any origin. Only rates need it.
    pub at: Duration,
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
                at: Duration::ZERO,
            }),
        };
        Self::new(&survey.member.clone().unwrap_or_default(), answer)
    }
}
