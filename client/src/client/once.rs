//! Request ids: mutations that are executed once, however often they are sent.
//!
//! A session consists of a client's id and a counter. The server keeps the responses to the session's newest requests,
//! and sends the kept response when a request is repeated. It drops responses that the client has acknowledged, and
//! refuses older requests. So the client can safely retry a mutation whose outcome is unknown, on any member.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvd_proto::session::OpenRequest;
use kvd_proto::session::sessions_client::SessionsClient;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::Notify;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::Client;
use super::attempts::Call;
use crate::error::Error;

/// The metadata key of the request id.
const REQUEST_ID: &str = "kvd-request-id";
/// The server's text for a session that it does not know, or has forgotten.
const NOT_KNOWN: &str = "kvd: session of the request id is not known";
/// The server's text for a request id that is too old or too new.
const OUTSIDE: &str = "kvd: request id is outside the window of its session";
/// The server's text for a request that was executed before and whose response was dropped; the revision stands between
/// the two parts.
const FORGOTTEN: (&str, &str) =
    ("kvd: request was applied at revision ", ", its answer was not kept");

/// The session of a client. If the server has forgotten the session, another one replaces it.
#[derive(Debug)]
pub(crate) struct Sessions {
    current: Mutex<Arc<Session>>,
}

/// One session.
#[derive(Debug)]
struct Session {
    client: u64,
    /// The value that the server returned when the session was opened.
    opened: u64,
    /// Maximum number of requests in flight.
    window: u64,
    counter: Mutex<Counter>,
    settled: Notify,
}

#[derive(Debug, Default)]
struct Counter {
    last: u64,
    open: BTreeSet<u64>,
}

/// The id of one request, used for all its attempts. Dropping it marks the request as finished.
#[derive(Debug)]
pub(crate) struct Ticket {
    session: Arc<Session>,
    sequence: u64,
}

/// Why a server refused a request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The session is over. This attempt changed nothing; earlier attempts may have.
    Over,
    /// The request was executed, at this revision.
    Done(i64),
}

impl Client {
    /// Returns this client with request ids: the server executes its puts, deletes, transactions, compactions, lease
    /// grants and revokes once, however often they are sent. So the client can retry them where it would otherwise
    /// return [`Error::Unknown`]. Only kvd's servers support request ids; with other servers, this call fails with
    /// [`Refused`](Error::Refused) and the code `Unimplemented`.
    ///
    /// If no member answers before the deadline, the outcome is still unknown.
    pub async fn exactly_once(&self) -> Result<Self, Error> {
        let session = Arc::new(self.open_session().await?);
        Ok(self.with_sessions(Arc::new(Sessions { current: Mutex::new(session) })))
    }

    async fn open_session(&self) -> Result<Session, Error> {
        let send =
            |channel, request| async move { SessionsClient::new(channel).open(request).await };
        let opened = self.call(Call::reads("open_session"), OpenRequest {}, send).await?;
        let mut random: StdRng = rand::make_rng();
        Ok(Session {
            client: random.random(),
            opened: opened.opened,
            window: u64::from(opened.window).max(1),
            counter: Mutex::default(),
            settled: Notify::new(),
        })
    }

    /// Returns an id for a new request. Waits while too many requests are in flight.
    pub(crate) async fn ticket(&self, sessions: &Sessions) -> Ticket {
        let session = Arc::clone(&sessions.current.lock());
        session.ticket().await
    }

    /// Returns an id in another session, for a request whose session was forgotten before the request was executed.
    pub(crate) async fn another_ticket(
        &self,
        sessions: &Sessions,
        old: &Ticket,
    ) -> Result<Ticket, Error> {
        let known = Arc::clone(&sessions.current.lock());
        if !Arc::ptr_eq(&known, &old.session) {
            return Ok(known.ticket().await);
        }
        let opened = Arc::new(self.open_session().await?);
        let current = {
            let mut current = sessions.current.lock();
            if Arc::ptr_eq(&current, &old.session) {
                *current = opened;
            }
            Arc::clone(&current)
        };
        Ok(current.ticket().await)
    }
}

impl Session {
    async fn ticket(self: Arc<Self>) -> Ticket {
        loop {
            let settled = self.settled.notified();
            let sequence = self.counter().next(self.window);
            if let Some(sequence) = sequence {
                return Ticket { session: Arc::clone(&self), sequence };
            }
            settled.await;
        }
    }

    fn counter(&self) -> MutexGuard<'_, Counter> {
        self.counter.lock()
    }
}

impl Counter {
    /// The highest request number up to which all requests are finished.
    fn settled(&self) -> u64 {
        self.open.first().map_or(self.last, |oldest| oldest - 1)
    }

    fn next(&mut self, window: u64) -> Option<u64> {
        if self.last - self.settled() >= window {
            return None;
        }
        self.last += 1;
        self.open.insert(self.last);
        Some(self.last)
    }
}

impl Ticket {
    /// Adds the id to a request.
    pub(crate) fn mark<Q>(&self, request: &mut Request<Q>) {
        let settled = self.session.counter().settled();
        let Session { client, opened, .. } = *self.session;
        let id = format!("{client:016x}.{opened}.{}.{settled}", self.sequence);
        if let Ok(id) = MetadataValue::try_from(id) {
            request.metadata_mut().insert(REQUEST_ID, id);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.session.counter().open.remove(&self.sequence);
        self.session.settled.notify_waiters();
    }
}

/// Why the server refused a request id; `None` if the status is about something else.
pub(crate) fn refused(status: &Status) -> Option<Refused> {
    match status.message() {
        NOT_KNOWN | OUTSIDE => Some(Refused::Over),
        text => {
            let revision = text.strip_prefix(FORGOTTEN.0)?.strip_suffix(FORGOTTEN.1)?;
            revision.parse().ok().map(Refused::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_open_request_holds_the_window() {
        let mut counter = Counter::default();
        assert_eq!([counter.next(2), counter.next(2), counter.next(2)], [Some(1), Some(2), None]);
        counter.open.remove(&2);
        assert_eq!((counter.settled(), counter.next(2)), (0, None));
        counter.open.remove(&1);
        assert_eq!((counter.settled(), counter.next(2), counter.settled()), (2, Some(3), 2));
    }

    #[test]
    fn refusals_are_told_apart() {
        let says = |text: &str| refused(&Status::failed_precondition(text));
        assert_eq!(says(NOT_KNOWN), Some(Refused::Over));
        assert_eq!(says(OUTSIDE), Some(Refused::Over));
        let done = "kvd: request was applied at revision 42, its answer was not kept";
        assert_eq!(says(done), Some(Refused::Done(42)));
        assert_eq!(says("etcdserver: no leader"), None);
    }
}
