//! Tells members from clients at the peer port, if one authority may have signed the certificates of both.
//!
//! Members verify each other's certificates against their peer URLs when they connect. So a certificate that is valid
//! for no member's host belongs to no member.
//!
//! Such a certificate is refused for each request, after the handshake, because a removed member learns of its removal
//! only from a response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use kvd_config::{Scheme, Url};
use kvd_core::ids::{ClusterId, MemberId};
use kvd_member::Dialer;
use kvd_member::lifecycle::members_now;
use kvd_member::peer_side::PeerSide;
use kvd_net::listen::{Screen, Services};
use kvd_tls::{Cause, Certificate, Refusal};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Least time between two questions to the other members about a certificate that fits no known member. Meanwhile such
/// certificates are refused at once.
const MEMBERS_QUESTION_INTERVAL: Duration = Duration::from_secs(1);

/// What distinguishes a member from a client at the peer port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerCheck {
    /// The port demands no certificate, or members connect with one that does not name their host.
    Nothing,
    /// The authorities of members sign no certificate that the client ports accept.
    Authority,
    /// The operator has named the allowed owners.
    Name,
    /// The certificate is valid for a member's host; with `for_server`, it is also valid for a server there.
    Address { for_server: bool },
}

impl PeerCheck {
    /// The value of the metric's label.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Authority => "authority",
            Self::Name => "name",
            Self::Address { .. } => "address",
        }
    }
}

/// Decides whether a certificate belongs to a member.
pub(crate) struct Members {
    /// A function, because the files that decide it may change.
    check: Box<dyn Fn() -> PeerCheck + Send + Sync>,
    peer_side: Arc<PeerSide>,
    dialer: Dialer,
    cluster_id: ClusterId,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// Earlier URLs stay, because a member whose URL was updated runs at the old one until its restart.
    urls: BTreeMap<MemberId, BTreeSet<String>>,
    /// When the others were last asked for the members.
    asked: Option<Instant>,
}

impl Members {
    pub(crate) fn new(
        check: impl Fn() -> PeerCheck + Send + Sync + 'static,
        peer_side: Arc<PeerSide>,
        dialer: Dialer,
        cluster_id: ClusterId,
    ) -> Self {
        Self { check: Box::new(check), peer_side, dialer, cluster_id, known: Mutex::default() }
    }

    /// Notes the peer URLs of members.
    pub(crate) fn learn(&self, members: impl IntoIterator<Item = (MemberId, Vec<String>)>) {
        let mut known = self.known.lock();
        for (id, urls) in members {
            known.urls.entry(id).or_default().extend(urls);
        }
        known.urls.retain(|id, _| !self.peer_side.removed(*id));
    }

    /// Notes the members that this one has now, and returns the check in force.
    pub(crate) fn refresh(&self) -> PeerCheck {
        self.learn(self.peer_side.peer_urls());
        (self.check)()
    }

    /// This check, for a port.
    pub(crate) fn screen(self: &Arc<Self>) -> Screen {
        let members = Arc::clone(self);
        Arc::new(move |certificate| {
            let members = Arc::clone(&members);
            Box::pin(async move {
                let refusal = members.check(&certificate).await.err()?;
                Some((refusal.clone(), members.refusing(refusal)))
            })
        })
    }

    /// Refuses a certificate that cannot be a member's.
    async fn check(&self, certificate: &Certificate) -> Result<(), Refusal> {
        let PeerCheck::Address { for_server } = self.refresh() else { return Ok(()) };
        let why = if for_server && !certificate.for_server {
            "its extendedKeyUsage lacks serverAuth"
        } else if self.has_host_of(certificate) || self.others_have_host_of(certificate).await {
            return Ok(());
        } else {
            "it is valid for no host in the members' peer URLs"
        };
        let text = format!(
            "the certificate ({}) is not a member's: {why}; if it belongs to one, run `kvctl member add` or `kvctl \
             member update` first, or name the members with --peer-cert-allowed-cn",
            certificate.owner()
        );
        Err(Refusal::new(Cause::WrongName, text))
    }

    /// Refuses every request. A removed member is told of its removal, because it has no other way to learn of it.
    fn refusing(&self, refusal: Refusal) -> Services {
        let peer_side = Arc::clone(&self.peer_side);
        Services::new(move |request| {
            let metadata = MetadataMap::from_headers(request.into_parts().0.headers);
            let status = peer_side.removal(&metadata);
            let status = status.unwrap_or_else(|| Status::permission_denied(&refusal.text));
            let mut response = status.into_http();
            *response.status_mut() = StatusCode::FORBIDDEN;
            Box::pin(std::future::ready(Ok(response)))
        })
    }

    fn has_host_of(&self, certificate: &Certificate) -> bool {
        self.known.lock().urls.values().flatten().any(|url| is_valid_at(certificate, url))
    }

    /// Asks the other members, because this one may have missed the addition of the member that now leads.
    async fn others_have_host_of(&self, certificate: &Certificate) -> bool {
        let Some(asked) = self.turn_to_ask() else { return false };
        self.learn(members_now(&self.dialer, &asked, self.cluster_id).await.unwrap_or_default());
        self.has_host_of(certificate)
    }

    /// The members to ask; `None` if they were asked a moment ago.
    fn turn_to_ask(&self) -> Option<BTreeMap<String, Vec<String>>> {
        let mut known = self.known.lock();
        if known.asked.is_some_and(|asked| asked.elapsed() < MEMBERS_QUESTION_INTERVAL) {
            return None;
        }
        known.asked = Some(Instant::now());
        Some(known.urls.values().flatten().map(|url| (url.clone(), vec![url.clone()])).collect())
    }
}

/// Whether a member at this peer URL could show the certificate.
pub(crate) fn is_valid_at(certificate: &Certificate, url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| match url.scheme {
        Scheme::Http | Scheme::Https => certificate.is_valid_for(&url.host),
        Scheme::Unix | Scheme::Unixs => certificate.is_valid_for("localhost"),
    })
}
