//! The caller of a request: its user, and what every request carries regardless of its kind.

use std::sync::Arc;

use kvd_core::auth::{Auth, AuthError};
use kvd_core::command::{Actor, Trace};
use kvd_core::ids::RequestId;
use kvd_net::Client;
use tokio::time::Instant;

use crate::fair::{Flow, Kind};

/// A client that did not say who it is.
static NOBODY: Actor = Actor { user: String::new(), auth_revision: Actor::PRESENT };

/// The user that makes a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum User {
    /// The process itself: its upkeep, and health probes.
    Own,
    /// A client that did not authenticate.
    #[default]
    Anonymous,
    /// A user of the cluster, named by a certificate.
    Named(Arc<Actor>),
    /// A user of the cluster with a token. The token belongs to the password that the user had at a revision of users
    /// and roles: not to a later password, nor to a later user of the same name.
    LoggedIn {
        /// The user.
        actor: Arc<Actor>,
        /// That revision.
        password_at: u64,
    },
}

impl User {
    /// The user's name; empty if there is none.
    #[must_use]
    pub fn name(&self) -> &str {
        self.actor().map_or("", |actor| &actor.user)
    }

    /// The user as the log knows it; `None` for the process itself, which needs no rights.
    pub(crate) fn actor(&self) -> Option<&Actor> {
        match self {
            Self::Own => None,
            Self::Anonymous => Some(&NOBODY),
            Self::Named(actor) | Self::LoggedIn { actor, .. } => Some(actor),
        }
    }

    /// Refuses a token of an earlier password. Call it with the same users and roles by which the request's rights are
    /// judged, because a request may be served long after its token was checked.
    pub(crate) fn check_token(&self, auth: &Auth) -> Result<(), AuthError> {
        let token = self.actor().zip(self.password_at());
        token.map_or(Ok(()), |(actor, password_at)| auth.check_token(actor, password_at))
    }

    /// The revision that the user's token belongs to, if there is a token.
    pub(crate) fn password_at(&self) -> Option<u64> {
        match self {
            Self::LoggedIn { password_at, .. } => Some(*password_at),
            Self::Own | Self::Anonymous | Self::Named(_) => None,
        }
    }
}

/// Comes with every request into the member. Only [`crate::request::Door::enter`] makes one for a client, so it proves
/// that the call has passed the door.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The user that makes the request.
    pub user: User,
    /// The name of the method that the client has called.
    pub call: &'static str,
    /// Where the request comes from; `None` for the process itself.
    pub client: Option<Arc<Client>>,
    /// The kind of the request's first key.
    pub kind: Kind,
    /// The request's id, if the client may send the request again.
    pub request_id: Option<RequestId>,
    /// The trace that records the request.
    pub trace: Option<Trace>,
    /// When the client stops waiting.
    pub deadline: Option<Instant>,
    /// The one deadline of a write: the request timeout from the door, without the time that the client took to send.
    /// `None` for a call that may last, in which each write has its own.
    pub due: Option<Instant>,
    /// Whether the door would have let the call into a learner.
    pub(crate) may_be_at_learner: bool,
}

impl Caller {
    /// The process itself.
    pub const OWN: Self = Self {
        user: User::Own,
        call: "",
        client: None,
        kind: Kind::NONE,
        request_id: None,
        trace: None,
        deadline: None,
        due: None,
        may_be_at_learner: false,
    };

    /// The flow in which the request takes its turns.
    #[must_use]
    pub fn flow(&self) -> Flow {
        let Some(actor) = self.user.actor() else { return Flow::OWN };
        let user = Some(actor.user.as_str()).filter(|name| !name.is_empty());
        Flow::of(user, self.client.as_deref()).of_kind(self.kind)
    }

    /// Whether the client has stopped waiting.
    pub(crate) fn has_gone(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }
}
