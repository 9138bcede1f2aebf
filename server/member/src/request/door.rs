//! The door, by which every call of a client enters the member, and the check of a user's permissions.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::auth::{Auth, AuthError, Need};
use kvd_core::ids::Index;
use kvd_core::outcome::Rejection;
use kvd_core::view::View;
use kvd_net::Client;
use tokio::time::timeout;

use crate::availability::Availability;
use crate::cluster::Cluster;
use crate::error::{RequestError, Unavailable};
use crate::handles::Handles;
use crate::health::Sickness;
use crate::migration::check_not_moved;
use crate::watch::{WatchMessages, WatchStream, Watches};
use crate::{Caller, User, audit};

/// The requirements of a call for the member that answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    /// A state that may be served. Calls that only ask for the member's health do not need it.
    pub state: bool,
    /// A healthy member, because the call would wait for this member's log or state.
    pub health: bool,
    /// A member with a vote. Learners serve only what needs no leader.
    pub vote: bool,
    /// A leader, because the client prefers to ask another member instead of waiting.
    pub leader: bool,
}

/// Lets calls in, and knows their users.
pub struct Door {
    cluster: Cluster,
    availability: Arc<Availability>,
    watches: Arc<Watches>,
    /// How long a request may take.
    timeout: Duration,
}

impl Door {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            watches: Arc::clone(&handles.watches),
            timeout: handles.config.limits.request_timeout(),
        }
    }

    /// Lets a call in if this member has what the call needs. The caller is anonymous until its service names a user.
    pub async fn enter(
        &self,
        needs: Needs,
        call: &'static str,
        client: Option<Arc<Client>>,
    ) -> Result<Caller, RequestError> {
        if needs.state {
            self.availability.fence().check()?;
        }
        if needs.vote && self.cluster.is_learner() {
            return Err(Unavailable::Learner.into());
        }
        if needs.health {
            self.availability.check_health()?;
            if self.availability.lacks_state(|| self.cluster.leader().is_some()) {
                self.availability.await_first_state().await?;
            }
        }
        if needs.leader && self.cluster.leader().is_none() && !Box::pin(self.finds_leader()).await {
            return Err(Unavailable::NoLeader.into());
        }
        Ok(Caller {
            user: User::Anonymous,
            call,
            client,
            may_be_at_learner: !needs.vote,
            ..Caller::OWN
        })
    }

    /// Whether a leader is elected soon, as is usual after one died. The members notice the death at once, and its
    /// clients reconnect to this member at the same moment.
    async fn finds_leader(&self) -> bool {
        let led = self.cluster.raft.until_lead(|lead| lead.known().is_some());
        timeout(self.cluster.peers.timing().confirmation(), led).await.is_ok()
    }

    /// Refuses a caller without a permission that depends on no key.
    pub fn permit(&self, caller: &Caller, need: Need) -> Result<(), RequestError> {
        permit(&self.cluster.view(), caller, || vec![need])
    }

    /// Users and roles, as this member has applied them.
    pub fn auth(&self) -> Arc<Auth> {
        Arc::clone(self.cluster.view().auth())
    }

    /// The same, once this member has applied the entry at this index, and tokens have a secret.
    pub async fn auth_since(&self, index: Index) -> Result<Arc<Auth>, RequestError> {
        let published = &self.cluster.published;
        let with_secret = async {
            let mut view = published.at_least(index).await;
            while view.auth().lacks_token_key() {
                view = published.at_least(view.at().index.next()).await;
            }
            Arc::clone(view.auth())
        };
        Ok(timeout(self.timeout, with_secret).await.map_err(|_elapsed| Unavailable::Timeout)?)
    }

    /// Opens a stream of watches.
    pub fn watch(&self, caller: &Caller) -> Result<(WatchStream, WatchMessages), RequestError> {
        self.availability.check(caller)?;
        self.availability.check_first_state()?;
        check_not_moved(&self.cluster.view())?;
        Ok(WatchStream::open(&self.watches, caller.clone()))
    }

    /// Returns when this member is sick, and a call has had a moment to finish. The call must end then, or its client
    /// would wait in vain. A write may still be applied.
    pub async fn gives_up(&self) -> Sickness {
        let cause = self.availability.health().sick().await;
        // Boxed, so that the future of each call stays small.
        Box::pin(tokio::time::sleep(self.cluster.peers.timing().brief())).await;
        cause
    }

    /// Returns when another cluster has taken over. Lasting calls must end then.
    pub async fn moved(&self) {
        let mut alarms = self.availability.alarms().subscribe();
        // The sender lives in `self`, so waiting can only end with that alarm.
        let _moved = alarms.wait_for(|()| check_not_moved(&self.cluster.view()).is_err()).await;
    }

    /// Returns when this member has had no leader for as long as etcd's streams wait for one: three election timeouts.
    pub async fn leader_lost(&self) {
        let Cluster { raft, peers, .. } = &self.cluster;
        loop {
            raft.until_lead(|lead| lead.known().is_none()).await;
            let led = raft.until_lead(|lead| lead.known().is_some());
            let limit = 2 * peers.timing().election + peers.timing().handover();
            if peers.presence().timeout(limit, led).await.is_none() {
                return;
            }
        }
    }

    /// Returns when clients should leave a connection that was opened now. Those that know no other member come back,
    /// so a connection lives for an election timeout in any case.
    pub async fn dismisses(&self) {
        tokio::time::sleep(self.availability.health().timing().election).await;
        tokio::select! {
            _ = self.availability.health().sick() => {}
            () = self.availability.fence().raised() => {}
        }
    }
}

/// Refuses a caller without the permissions that a request needs. While authentication is off, they are not even listed.
pub(super) fn permit(
    view: &View,
    caller: &Caller,
    needs: impl FnOnce() -> Vec<Need>,
) -> Result<(), RequestError> {
    let auth = view.auth();
    match caller.user.actor() {
        Some(actor) if auth.enabled => {
            let needs = needs();
            let permitted = caller.user.check_token(auth).and(auth.permits(actor, &needs));
            let refused = |error: &AuthError| audit::refused(caller, &needs, &error.to_string());
            Ok(permitted.inspect_err(refused).map_err(Rejection::from)?)
        }
        _ => Ok(()),
    }
}
