//! Revisions as a certificate: every answer states its place in the order, so the order is verified online instead of
//! searched for.
//!
//! Answers are checked against the log that witnesses report:
//!
//! 1. *Order*: each revision occurs once, and either a client asked for it or a lease ended there. Each acknowledged
//!    write is at its revision and did what it asked for.
//! 2. *Content*: each answer matches the store at its revision.
//! 3. *Time*: no answer is older than what was known before its request, and none contains a write that was only
//!    requested later.
//! 4. *Unknown outcomes*: an operation that is in the log happened, once and after its request; one that is not in the
//!    log did not. Refused operations are not in the log.
//!
//! These hold exactly if the history is strictly serializable with the revisions claimed. The store is not trusted:
//! writes are unique, so a false revision contradicts the content.
//!
//! Memory holds open operations, operations of unknown outcome that are not in the log (yet), live keys, and as many
//! revisions of history as the limits allow.

mod change;
mod judge;
mod operations;
mod time;

use std::collections::BTreeSet;

use crate::event::Response;
use crate::history::{Caller, Member, Nanos, OpId};
use crate::log::{Change, Log, Told, Witnesses};
use crate::reply::{KeyValue, Outcome};
use crate::request::{Request, Revision};
use crate::state::KeyHistory;
use crate::violation::{Kind, Violation};

use operations::{Entry, Operations};
use time::{Compactions, Floors};

/// Checks a history against its own revisions, online.
#[derive(Debug)]
pub struct Certificate {
    state: KeyHistory,
    log: Log,
    witnesses: Witnesses,
    operations: Operations,
    floors: Floors,
    compactions: Compactions,
    /// Answered at a revision that no witness has reported yet.
    waiting: BTreeSet<(Revision, OpId)>,
    revisions_kept: Revision,
    clock: Nanos,
    counts: Counts,
}

/// Numbers of checked operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Operations that began.
    pub operations: u64,
    /// Operations that were answered.
    pub answered: u64,
    /// Operations that certainly did not happen.
    pub refused: u64,
    /// Operations whose outcome no client knows, but which are in the log.
    pub unknown_happened: u64,
    /// Answers about history that is no longer kept.
    pub unjudged: u64,
}

impl Certificate {
    /// Starts with an empty store, and keeps this many revisions of history. With `monotone`, a serializable read must
    /// not be older than what the same member told the same client before.
    #[must_use]
    pub fn new(revisions_kept: usize, monotone: bool) -> Self {
        Self {
            state: KeyHistory::new(),
            log: Log::default(),
            witnesses: Witnesses::after(1),
            operations: Operations::new(revisions_kept),
            floors: Floors::new(monotone),
            compactions: Compactions::default(),
            waiting: BTreeSet::new(),
            revisions_kept: Revision::try_from(revisions_kept).unwrap_or(Revision::MAX),
            clock: 0,
            counts: Counts::default(),
        }
    }

    /// Replaces the empty store of a new certificate; see [`crate::Checker::resuming`].
    pub(crate) fn resume(&mut self, revision: Revision, kvs: Vec<KeyValue>) {
        self.state = KeyHistory::of(revision, kvs);
        self.witnesses = Witnesses::after(revision);
        self.floors.tell(revision, None);
        self.compactions = Compactions::up_to(revision);
    }

    /// The store after the log's newest revision.
    #[must_use]
    pub fn state(&self) -> &KeyHistory {
        &self.state
    }

    /// The log, as far as it is kept.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The numbers so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// An operation, if it is still known.
    #[must_use]
    pub fn operation(&self, op: OpId) -> Option<&crate::Operation> {
        self.operations.get(op).map(|entry| &entry.operation)
    }

    /// The newest revision for which a client requested, or may have requested, a compaction.
    #[must_use]
    pub fn compaction_asked(&self) -> Revision {
        self.compactions.asked()
    }

    /// The revision from which a witness's next stream must start.
    #[must_use]
    pub fn witness_next(&self, member: Member) -> Revision {
        self.witnesses.next(member)
    }

    /// A member stops, and may start again with an older state. What it reported before no longer bounds what it
    /// reports then.
    pub fn restarted(&mut self, member: Member) {
        self.floors.restarted(member);
        self.operations.restarted(member);
    }

    /// A client sends a request.
    ///
    /// # Errors
    /// The history breaks the rules for workloads.
    pub fn begin(
        &mut self,
        at: Nanos,
        caller: Caller,
        request: Request,
    ) -> Result<OpId, Violation> {
        self.tick(at)?;
        self.counts.operations += 1;
        let id = self.operations.next_id();
        self.compactions.begin(id, &request);
        let known = self.floors.begin(caller, self.compactions.acknowledged());
        self.operations.begin(at, caller, request, known)
    }

    /// A client learns the outcome of its request, or gives up on it.
    ///
    /// # Errors
    /// The violation that the outcome shows.
    pub fn end(&mut self, at: Nanos, op: OpId, outcome: Outcome) -> Result<(), Violation> {
        self.tick(at)?;
        self.operations.end(at, op, outcome)?;
        let entry = self.operations.get(op).expect("it just ended");
        self.compactions.end(&entry.operation);
        match &entry.operation.outcome {
            Outcome::Answered { revision, .. } => {
                let revision = *revision;
                self.counts.answered += 1;
                self.answered(op, revision)
            }
            Outcome::Refused(refusal) => {
                let refusal = *refusal;
                self.counts.refused += 1;
                self.refused(op, refusal)
            }
            Outcome::Unknown => {
                if entry.applied.is_some() {
                    self.counts.unknown_happened += 1;
                }
                if entry.applied.is_some() || !entry.operation.request.may_write() {
                    self.operations.resolve(op);
                }
                Ok(())
            }
        }
    }

    /// A witness received a response. Returns the revisions that are new in the log.
    ///
    /// # Errors
    /// The violation that the response shows.
    pub fn witness(
        &mut self,
        member: Member,
        response: &Response,
    ) -> Result<Vec<Change>, Violation> {
        // A response that is reported late must not set the clock back.
        self.clock = self.clock.max(response.at);
        let told = self.witnesses.read(member, response, self.compactions.asked())?;
        let mut new = Vec::with_capacity(told.len());
        for told in told {
            match told.revision.cmp(&(self.state.revision() + 1)) {
                std::cmp::Ordering::Less => self.compare(&told)?,
                std::cmp::Ordering::Equal => new.push(self.append(told)?),
                std::cmp::Ordering::Greater => self.witnesses.park(told),
            }
            while let Some(told) = self.witnesses.unpark(self.state.revision() + 1) {
                new.push(self.append(told)?);
            }
        }
        Ok(new)
    }

    /// The history is complete: witnesses have received everything.
    ///
    /// # Errors
    /// The operation or revision that is missing.
    pub fn finish(&self) -> Result<(), Violation> {
        let Some((revision, _)) = self.waiting.first() else { return Ok(()) };
        let newest = self.state.revision();
        let mut violation = Violation::new(
            Kind::SkippedRevision,
            format!("an answer is of revision {revision}, but the log ends at {newest}"),
        );
        for entry in self.waiting_for(*revision) {
            if entry.wrote() {
                violation.kind = Kind::LostWrite;
            }
            violation = violation.with(&entry.operation);
        }
        Err(violation)
    }

    /// Stops waiting for the writes of unknown outcome that ended before this moment.
    pub(crate) fn give_up_before(&mut self, at: Nanos) {
        self.operations.give_up_before(at);
    }

    /// Advances the clock.
    pub(crate) fn tick(&mut self, at: Nanos) -> Result<(), Violation> {
        if at < self.clock {
            let text = format!("told of {at} ns after {} ns", self.clock);
            return Err(Violation::new(Kind::Misuse, text));
        }
        self.clock = at;
        Ok(())
    }

    /// Compares a revision with what another witness reported of it.
    fn compare(&self, told: &Told<'_>) -> Result<(), Violation> {
        let Some(change) = self.log.get(told.revision) else { return Ok(()) };
        if change::same(&change.events, &told.events) {
            return Ok(());
        }
        let (first, second) = (&change.events, &told.events);
        let text = format!(
            "revision {} is {first:?} as first told, and {second:?} to the witness of member {}",
            told.revision, told.member
        );
        Err(Violation::new(Kind::WitnessesDisagree, text))
    }

    /// Forgets history that no open operation can refer to any more.
    fn forget(&mut self) {
        let asked = self.operations.oldest_floor().unwrap_or(Revision::MAX);
        let kept = self.state.revision().saturating_sub(self.revisions_kept);
        let oldest = asked.min(kept);
        self.state.forget_before(oldest);
        self.log.forget_before(oldest);
    }

    /// Operations that were answered at this revision, before any witness reported it.
    fn waiting_for(&self, revision: Revision) -> impl Iterator<Item = &Entry> {
        let waiting = self.waiting.range((revision, OpId(0))..=(revision, OpId(u64::MAX)));
        waiting.filter_map(|(_, op)| self.operations.get(*op))
    }

    fn entry(&self, op: OpId) -> &Entry {
        self.operations.get(op).expect("an operation is known until it is resolved")
    }
}
