//! A connection to another member that checks every answer for one refusal: this member was removed from the cluster.
//!
//! A removed member may learn of its removal from any member, on any call, so no caller has to check for it.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use kvd_core::ids::{Index, LogId, MemberId, Term};
use kvd_core::mutants::{Mutant, active};
use kvd_net::shutdown::Shutdown;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::transport::channel::ResponseFuture;
use tonic::transport::{Channel, Error};
use tonic::{Code, Status};
use tower::Service;

/// Metadata that marks a refusal because the caller was removed.
const REMOVED: &str = "kvd-removed";

/// Metadata of that refusal: term, leader and index of the last entry before a forced removal.
const FORCED_AFTER: &str = "kvd-forced-after";

/// etcd's words for the removal of this member. Start scripts look for them in the log, and then delete the data.
pub(crate) const PERMANENTLY_REMOVED: &str =
    "the member has been permanently removed from the cluster";

/// The last words of a member whose data must stay. They must not contain etcd's.
pub(crate) const LATER_ENTRIES: &str = "--force-new-cluster on another member has removed this one, which has later \
    entries: its data directory may be the only copy of acknowledged writes, so keep it. To read them, stop the forced \
    cluster and start this member with --force-new-cluster";

/// Whether this member was told of its removal; clones share it.
#[derive(Clone)]
pub(crate) struct Removal {
    pub(super) signal: Shutdown,
    /// If it was removed by force: the last entry that the forced cluster has of the common log.
    pub(super) forced_after: Arc<OnceLock<LogId>>,
}

impl Removal {
    pub(super) fn new() -> Self {
        Self { signal: Shutdown::new(), forced_after: Arc::default() }
    }

    /// Notes that this member was removed.
    pub(super) fn note(&self, forced_after: Option<LogId>) {
        let _noted_before = forced_after.map(|last| self.forced_after.set(last));
        if !active(Mutant::RemovedGoesOn) {
            self.signal.begin();
        }
    }

    /// Notes it if an answer with these headers says so.
    pub(super) fn hear(&self, headers: &http::HeaderMap) {
        let forced_after = || {
            let mut numbers = headers.get(FORCED_AFTER)?.to_str().ok()?.split(' ');
            let mut next = || numbers.next()?.parse().ok();
            Some(LogId { term: Term(next()?), node: MemberId(next()?), index: Index(next()?) })
        };
        if headers.contains_key(REMOVED) {
            self.note(forced_after());
        }
    }
}

/// The answer to a call from a removed member.
pub(crate) fn removed(member: MemberId, forced_after: Option<LogId>) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(REMOVED, tonic::metadata::MetadataValue::from(member.0));
    if let Some(LogId { term, node, index }) = forced_after {
        let numbers = format!("{} {} {}", term.0, node.0, index.0);
        metadata.insert(FORCED_AFTER, numbers.parse().expect("digits are valid metadata"));
    }
    let reason = format!("member {member} was removed from the cluster");
    Status::with_metadata(Code::FailedPrecondition, reason, metadata)
}

/// See the module.
#[derive(Clone)]
pub(crate) struct Line {
    channel: Channel,
    removed: Removal,
}

impl Line {
    /// Tells `removed` as soon as an answer says that this member was removed.
    pub(super) fn new(channel: Channel, removed: Removal) -> Self {
        Self { channel, removed }
    }
}

impl Service<http::Request<Body>> for Line {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = Answer;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        Answer { response: self.channel.call(request), removed: self.removed.clone() }
    }
}

/// The head of an answer, while it is awaited.
pub(crate) struct Answer {
    response: ResponseFuture,
    removed: Removal,
}

impl Future for Answer {
    type Output = Result<http::Response<Body>, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.response).poll(context));
        if let Ok(response) = &response {
            self.removed.hear(response.headers());
        }
        Poll::Ready(response)
    }
}
