//! All checkers behind one interface. Report events as they happen; at the end it says whether the history is correct.

use crate::certificate::{Certificate, Counts};
use crate::end_state::{self, FinalRead};
use crate::event::{Response, WatchId, WatchRequest};
use crate::fencing::{Acquisition, Holders};
use crate::history::{Caller, Member, Nanos, OpId};
use crate::lease::Leases;
use crate::limits::Limits;
use crate::reply::{KeyValue, Outcome};
use crate::request::{Request, Revision};
use crate::search::Windows;
use crate::violation::Violation;
use crate::watch::Watches;

/// Numbers of what was checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Operations that began.
    pub operations: u64,
    /// Operations that were answered.
    pub answered: u64,
    /// Operations that certainly did not happen.
    pub refused: u64,
    /// Operations of unknown outcome, including those that never ended.
    pub unknown: u64,
    /// Operations of unknown outcome that are in the log: they changed something.
    pub unknown_happened: u64,
    /// The newest revision.
    pub revision: Revision,
    /// Watches besides those of witnesses.
    pub watches: u64,
    /// Events they were sent.
    pub watch_events: u64,
    /// Leases whose end deleted keys.
    pub lease_ends: u64,
    /// Leases among them that were not revoked, so their time was over.
    pub lease_expiries: u64,
    /// Locks and elections won.
    pub acquisitions: u64,
    /// Answers about history that is no longer kept.
    pub unjudged: u64,
    /// Windows that were searched with revisions hidden.
    pub windows: u64,
    /// Windows whose search gave up.
    pub windows_given_up: u64,
}

/// Judges a history while it happens.
///
/// Make the calls in the order of time: no call's moment may be before that of the previous call, except for responses
/// of watches. Of events at the same moment, the one reported first happened first. The checker keeps the first
/// violation and ignores everything after it.
#[derive(Debug)]
pub struct Checker {
    certificate: Certificate,
    leases: Leases,
    watches: Watches,
    holders: Holders,
    windows: Windows,
    acquisitions: u64,
    found: Option<Box<Violation>>,
}

impl Checker {
    /// Starts with an empty store at revision 1.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            certificate: Certificate::new(limits.revisions_kept, limits.serializable_monotone),
            leases: Leases::new(limits.lease_late, limits.lease_ttl_least, limits.lease_fresh),
            watches: Watches::new(),
            holders: Holders::new(),
            windows: Windows::new(&limits),
            acquisitions: 0,
            found: None,
        }
    }

    /// Starts with a store that has these keys at this revision, and may be compacted up to it: a cluster that was
    /// restored, or went on with one member. No key may have a lease, and no watch may begin at this revision or before.
    #[must_use]
    pub fn resuming(limits: Limits, revision: Revision, kvs: Vec<KeyValue>) -> Self {
        let mut checker = Self::new(limits);
        checker.certificate.resume(revision, kvs);
        checker
    }

    /// A member stops, and may start again with an older state. Call this before it restarts.
    pub fn restarted(&mut self, member: Member) {
        self.certificate.restarted(member);
    }

    /// A client sends a request. Call this before the request can reach a member.
    pub fn begin(&mut self, at: Nanos, caller: Caller, request: Request) -> OpId {
        let lease_request = is_lease_request(&request).then(|| request.clone());
        match self.certificate.begin(at, caller, request) {
            Ok(op) => {
                if let Some(request) = lease_request {
                    self.leases.begin(at, op, &request);
                }
                op
            }
            Err(violation) => {
                self.note(Err(violation));
                OpId(u64::MAX)
            }
        }
    }

    /// A client learns the outcome of its request, or gives up on it. An operation that never ends counts as unknown.
    pub fn end(&mut self, at: Nanos, op: OpId, outcome: Outcome) {
        if self.found.is_some() {
            return;
        }
        let verdict = self.try_end(at, op, outcome);
        self.note(verdict);
    }

    /// A witness received responses. A witness is the watch of one member for all keys, from revision 1 on. The first
    /// witness that reports a revision defines the log; all others must report the same. If its stream breaks, or ends
    /// because of a compaction, resume from [`Self::witness_next`].
    pub fn witness(&mut self, member: Member, responses: &[Response]) {
        for response in responses {
            if self.found.is_some() {
                return;
            }
            let verdict = self.try_witness(member, response);
            self.note(verdict);
        }
    }

    /// The revision from which a witness's next stream must start.
    #[must_use]
    pub fn witness_next(&self, member: Member) -> Revision {
        self.certificate.witness_next(member)
    }

    /// A client opens a watch. Call this before the request can reach a member.
    pub fn watch(&mut self, at: Nanos, request: WatchRequest) -> WatchId {
        let verdict = self.certificate.tick(at);
        self.note(verdict);
        let newest = self.certificate.state().revision();
        self.watches.open(self.certificate.log(), newest, request)
    }

    /// A watch received a response.
    pub fn watch_response(&mut self, watch: WatchId, response: Response) {
        if self.found.is_some() {
            return;
        }
        let certificate = &self.certificate;
        let (log, newest) = (certificate.log(), certificate.state().revision());
        let compacted = certificate.compaction_asked();
        let verdict = self.watches.response(log, newest, compacted, watch, response);
        self.note(verdict);
    }

    /// A watch is over, for any reason; it receives nothing more, and need not.
    pub fn watch_end(&mut self, at: Nanos, watch: WatchId) {
        let verdict = self.certificate.tick(at).and_then(|()| self.watches.end(watch));
        self.note(verdict);
    }

    /// An open watch that has not received all its events in the log. To require this of all watches, wait until there
    /// is none.
    #[must_use]
    pub fn watch_behind(&self) -> Option<String> {
        self.watches.behind()
    }

    /// A client was told that it holds a lock, or that it leads.
    pub fn acquired(&mut self, at: Nanos, acquisition: Acquisition) {
        self.acquisitions += 1;
        let verdict = self.certificate.tick(at);
        let judged = self.holders.acquired(self.certificate.state(), acquisition);
        let verdict = verdict.and(judged);
        self.note(verdict);
    }

    /// The store's clocks have gained this much on the history's clock, added up over all clocks since the beginning.
    /// Call this before reporting anything that follows from it.
    pub fn clocks_gained(&mut self, at: Nanos, gained: Nanos) {
        self.leases.clocks_gained(at, gained);
    }

    /// During this span a quorum could reach each other, the clients and a witness, and the leader did not change, so
    /// leases must end in time. Report what witnesses received until `to` before this call.
    pub fn healthy(&mut self, from: Nanos, to: Nanos) {
        let verdict = self.leases.healthy(from, to);
        self.note(verdict);
    }

    /// The newest revision that witnesses have reported without a gap.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.certificate.state().revision()
    }

    /// Forgets writes of unknown outcome that ended before this moment and are not in the log, and leases without keys
    /// whose time ended before it. A long history needs this to stay within its memory. If such a write still happens,
    /// it is reported as a phantom.
    pub fn forget_before(&mut self, at: Nanos) {
        self.certificate.give_up_before(at);
        self.leases.forget_before(at);
    }

    /// The first violation, if one was found already.
    #[must_use]
    pub fn violation(&self) -> Option<&Violation> {
        self.found.as_deref()
    }

    /// The history is complete: every operation has ended or never will, witnesses and watches have received everything
    /// up to the newest revision, and every member was read.
    ///
    /// # Errors
    /// The first violation.
    pub fn finish(mut self, at: Nanos, finals: &[FinalRead]) -> Result<Summary, Violation> {
        if self.found.is_none() {
            let verdict = self.certificate.tick(at).and_then(|()| self.try_finish(finals));
            self.note(verdict);
        }
        match self.found {
            Some(violation) => Err(*violation),
            None => Ok(self.summary()),
        }
    }

    fn try_end(&mut self, at: Nanos, op: OpId, outcome: Outcome) -> Result<(), Violation> {
        self.certificate.end(at, op, outcome)?;
        // An operation stays known at least until the next one ends.
        let Some(operation) = self.certificate.operation(op) else { return Ok(()) };
        self.windows.ended(&self.certificate, operation);
        self.leases.end(at, operation)
    }

    fn try_witness(&mut self, member: Member, response: &Response) -> Result<(), Violation> {
        for change in self.certificate.witness(member, response)? {
            self.leases.changed(&change)?;
            let compacted = self.certificate.compaction_asked();
            self.watches.changed(self.certificate.log(), &change, compacted)?;
            self.holders.changed(self.certificate.state(), change.revision)?;
            self.windows.changed(&self.certificate, &change)?;
        }
        Ok(())
    }

    fn try_finish(&mut self, finals: &[FinalRead]) -> Result<(), Violation> {
        self.certificate.finish()?;
        self.watches.finish(self.certificate.state().revision())?;
        self.windows.finish(&self.certificate)?;
        end_state::check(self.certificate.state(), finals)
    }

    fn note(&mut self, verdict: Result<(), Violation>) {
        if let Err(violation) = verdict {
            self.found.get_or_insert_with(|| Box::new(violation));
        }
    }

    fn summary(&self) -> Summary {
        let counts = self.certificate.counts();
        let Counts { operations, answered, refused, unknown_happened, unjudged } = counts;
        Summary {
            operations,
            answered,
            refused,
            unknown: operations - answered - refused,
            unknown_happened,
            revision: self.certificate.state().revision(),
            watches: self.watches.opened(),
            watch_events: self.watches.events(),
            lease_ends: self.leases.ends(),
            lease_expiries: self.leases.expiries(),
            acquisitions: self.acquisitions,
            unjudged: unjudged + self.watches.unjudged() + self.holders.unjudged(),
            windows: self.windows.searched(),
            windows_given_up: self.windows.given_up(),
        }
    }
}

fn is_lease_request(request: &Request) -> bool {
    matches!(
        request,
        Request::LeaseGrant { .. } | Request::LeaseRevoke { .. } | Request::LeaseKeepAlive { .. }
    )
}
