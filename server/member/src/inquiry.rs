//! Questions between members about their accounts and their state. They need no leader, and change nothing.
//!
//! The client port has the answers, and registers a [`Respondent`] for them.

use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use kvd_core::ids::MemberId;
use kvd_core::tables::Members;
use kvd_proto::peer::{AccountsReply, AccountsRequest, SeenLeader, SurveyReply, SurveyRequest};
use tonic::Status;

use crate::cluster::Cluster;
use crate::peer::pool::{CallError, within};

/// Answers for this member. Its futures run on the runtime of consensus, so they must do their work elsewhere.
pub trait Respondent: Send + Sync {
    /// The requests that this member has served.
    fn accounts(&self, request: AccountsRequest) -> BoxFuture<'_, Result<AccountsReply, Status>>;

    /// This member's state.
    fn survey(&self) -> BoxFuture<'_, Result<SurveyReply, Status>>;
}

/// Asks other members, and knows this member's respondent.
#[derive(Clone)]
pub struct Inquiries {
    cluster: Cluster,
    /// It holds the node, which holds this.
    respondent: Arc<OnceLock<Weak<dyn Respondent>>>,
}

impl Inquiries {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { cluster, respondent: Arc::default() }
    }

    /// Sets the respondent. Only the first call has an effect.
    pub fn answer_with(&self, respondent: Weak<dyn Respondent>) {
        let _set_twice = self.respondent.set(respondent);
    }

    pub(crate) fn respondent(&self) -> Option<Arc<dyn Respondent>> {
        self.respondent.get()?.upgrade()
    }

    /// The members, as this one has applied them.
    pub fn members(&self) -> Members {
        Members::clone(self.cluster.view().members())
    }

    /// The last leaders that this member has known, the oldest first.
    pub fn leaders(&self) -> Vec<SeenLeader> {
        self.cluster.handovers.leaders()
    }

    /// Another member's accounts, or a phrase that says why they are missing.
    pub async fn accounts(
        &self,
        member: MemberId,
        request: AccountsRequest,
    ) -> Result<AccountsReply, String> {
        let peers = &self.cluster.peers;
        let mut client = peers.client_of(member);
        within(peers.timing().inquiry(), client.accounts(peers.request(member, request)))
            .await
            .map_err(why)
    }

    /// Another member's state, or a phrase that says why it is missing.
    pub async fn survey(&self, member: MemberId) -> Result<SurveyReply, String> {
        let peers = &self.cluster.peers;
        let (mut client, request) =
            (peers.client_of(member), peers.request(member, SurveyRequest {}));
        within(peers.timing().inquiry(), client.survey(request)).await.map_err(why)
    }
}

fn why(error: CallError) -> String {
    use std::error::Error as _;
    match error {
        CallError::NotSent(_) => "no connection to its peer port".to_owned(),
        CallError::Timeout(limit) => format!("no response within {:.0} s", limit.as_secs_f64()),
        // The member's own words; errors of the transport have a source.
        CallError::Failed(status) if status.source().is_none() && !status.message().is_empty() => {
            status.message().to_owned()
        }
        CallError::Failed(_) | CallError::Closed => "the connection broke".to_owned(),
        refused @ CallError::Refused(_) => refused.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_starts_gives_its_own_reason() {
        assert_eq!(
            why(Status::unavailable("the member is starting").into()),
            "the member is starting"
        );
    }
}
