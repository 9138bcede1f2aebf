//! Passes the requests and answers of clients to the checkers as they happen.

use std::sync::Arc;
use std::time::Duration;

use kvd_check::{
    Caller, Checker, FinalRead, Limits, Member, Nanos, OpId, Outcome, Request, Response, Summary,
    Violation, WatchId, WatchRequest,
};
use parking_lot::Mutex;

use crate::machine::Gained;
use crate::report::Coverage;

/// The record of a run; clones share it.
#[derive(Clone)]
pub struct Record {
    inner: Arc<Mutex<RecordedRun>>,
}

struct RecordedRun {
    checker: Checker,
    gained: Gained,
    /// The newest revision in any answer.
    newest: i64,
    /// Events that no checker counts.
    coverage: Coverage,
    /// Calls whose clients are waiting.
    waiting: usize,
    /// Clients with an open watch stream to a member.
    following: usize,
    /// Later events are not judged.
    closed: bool,
}

/// Operation or watch id of everything after the record was closed.
const NOBODY: u64 = u64::MAX;

thread_local! {
    /// The latest time that was requested.
    static LATEST: std::cell::Cell<Nanos> = const { std::cell::Cell::new(0) };
}

/// The current time, the same for all hosts. Within a tick, hosts run one after the other: what a later host does at an
/// earlier moment counts as done when the former host had finished.
#[must_use]
pub fn now() -> Nanos {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    let now = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
    LATEST.with(|latest| {
        latest.set(latest.get().max(now));
        latest.get()
    })
}

impl Record {
    /// An empty record; `gained` has what the members' clocks gain.
    #[must_use]
    pub fn new(limits: Limits, gained: Gained) -> Self {
        let inner = RecordedRun {
            checker: Checker::new(limits),
            gained,
            newest: 1,
            coverage: Coverage::default(),
            waiting: 0,
            following: 0,
            closed: false,
        };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// A client is about to send a request.
    #[must_use]
    pub fn begin(&self, caller: Caller, request: &Request) -> OpId {
        let mut inner = self.inner.lock();
        if inner.closed {
            return OpId(NOBODY);
        }
        inner.waiting += 1;
        inner.note_clocks();
        let op = inner.checker.begin(now(), caller, request.clone());
        tracing::debug!(?op, ?caller, ?request, "asks");
        op
    }

    /// A client learns the outcome.
    pub fn end(&self, op: OpId, outcome: Outcome) {
        let mut inner = self.inner.lock();
        if inner.closed {
            return;
        }
        inner.waiting -= 1;
        inner.note_clocks();
        tracing::debug!(?op, ?outcome, "is told");
        if let Outcome::Answered { revision, reply } = &outcome {
            inner.newest = inner.newest.max(*revision);
            if matches!(reply, kvd_check::Reply::Compact) {
                inner.coverage.count("compactions");
            }
        }
        inner.checker.end(now(), op, outcome);
    }

    /// Counts an event that no checker counts.
    pub fn count(&self, what: &str) {
        self.inner.lock().coverage.count(what);
    }

    /// A member ended; after its restart it may know less.
    pub fn restarted(&self, member: Member) {
        self.inner.lock().checker.restarted(member);
    }

    /// The revision from which a member's witness resumes.
    #[must_use]
    pub fn witness_next(&self, member: Member) -> i64 {
        self.inner.lock().checker.witness_next(member)
    }

    /// A witness received a response.
    pub fn witness(&self, member: Member, response: Response) {
        let mut inner = self.inner.lock();
        if inner.closed {
            return;
        }
        inner.note_clocks();
        if response.compact_revision > 0 {
            inner.coverage.count("witnesses ended by compaction");
        }
        inner.checker.witness(member, &[response]);
    }

    /// A client is about to open a watch.
    #[must_use]
    pub fn watch(&self, request: &WatchRequest) -> WatchId {
        let mut inner = self.inner.lock();
        if inner.closed {
            return WatchId(NOBODY);
        }
        inner.note_clocks();
        if request.resumes.is_some() {
            inner.coverage.count("watches resumed");
        }
        let watch = inner.checker.watch(now(), request.clone());
        tracing::debug!(?watch, ?request, "watch begins");
        watch
    }

    /// A watch received a response.
    pub fn watch_response(&self, watch: WatchId, response: Response) {
        let mut inner = self.inner.lock();
        if inner.closed {
            return;
        }
        inner.note_clocks();
        if response.compact_revision > 0 {
            inner.coverage.count("watches ended by compaction");
        }
        tracing::debug!(?watch, ?response, "watch is told");
        inner.checker.watch_response(watch, response);
    }

    /// A watch is closed.
    pub fn watch_end(&self, watch: WatchId) {
        let mut inner = self.inner.lock();
        if !inner.closed {
            inner.checker.watch_end(now(), watch);
        }
    }

    /// A client has an open watch stream to a member, until the returned value is dropped.
    #[must_use]
    pub fn following(&self) -> Following {
        self.inner.lock().following += 1;
        Following(self.clone())
    }

    /// Why it is too early for the final check: a client waits for an answer, or one of this many clients has no open
    /// watch stream, or has not received everything. `None` if all is quiet.
    #[must_use]
    pub fn is_unquiet(&self, followers: usize) -> Option<String> {
        let inner = self.inner.lock();
        if inner.waiting > 0 {
            return Some(format!("{} calls wait for an answer", inner.waiting));
        }
        if inner.following < followers {
            return Some(format!("{} of {followers} clients follow a member", inner.following));
        }
        inner.checker.watch_behind()
    }

    /// Stops judging: operations that begin during the final reads would have no time to end properly.
    pub fn close(&self) {
        self.inner.lock().closed = true;
    }

    /// There was no fault from this moment until now.
    pub fn healthy_since(&self, from: Duration) {
        let from = u64::try_from(from.as_nanos()).unwrap_or(u64::MAX);
        let mut inner = self.inner.lock();
        let to = LATEST.with(std::cell::Cell::get);
        inner.checker.healthy(from, to);
    }

    /// The newest revision in any answer.
    #[must_use]
    pub fn newest(&self) -> i64 {
        self.inner.lock().newest
    }

    /// The time that no member's clock has exceeded.
    #[must_use]
    pub fn fastest_clock(&self) -> Duration {
        Duration::from_nanos(now() + self.inner.lock().gained.nanos())
    }

    /// The first violation so far.
    #[must_use]
    pub fn violation(&self) -> Option<String> {
        self.inner.lock().checker.violation().map(ToString::to_string)
    }

    /// The counts.
    #[must_use]
    pub fn coverage(&self) -> Coverage {
        self.inner.lock().coverage.clone()
    }

    /// The run is over.
    ///
    /// # Errors
    /// The first violation.
    pub fn finish(&self, finals: &[FinalRead]) -> Result<Summary, Violation> {
        let mut inner = self.inner.lock();
        let checker = std::mem::replace(&mut inner.checker, Checker::new(Limits::usual()));
        checker.finish(LATEST.with(std::cell::Cell::get), finals)
    }
}

/// See [`Record::following`].
pub struct Following(Record);

impl Drop for Following {
    fn drop(&mut self) {
        self.0.inner.lock().following -= 1;
    }
}

impl RecordedRun {
    /// Tells the checker what clocks gained, before an event that may follow from it.
    fn note_clocks(&mut self) {
        self.checker.clocks_gained(now(), self.gained.nanos());
    }
}
