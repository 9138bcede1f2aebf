//! Commands on keys: puts, deletes and transactions.

use super::State;
use super::commands::{Done, Wanted};
use crate::admission::check_quotas;
use crate::command::{DeleteRange, Put, Txn};
use crate::event::{Changed, Event};
use crate::ids::{QuotaId, Revision};
use crate::meter::{Cost, Meter, unless_stopped};
use crate::mutants::{Mutant, active};
use crate::mvcc::answer::{Answers, Effect, Op};
use crate::mvcc::txn;
use crate::mvcc::write::{Writing, check_put};
use crate::outcome::{Fatal, OpAnswer, ReadError, Rejection, Response};
use crate::quota::{Changes, Tally};

/// An answer that is being built. It is given up at its limit, which changes nothing else.
struct Building {
    meter: Meter,
    answers: Option<Answers>,
}

impl Building {
    /// Nothing is built without a limit.
    fn within(limit: Option<Cost>) -> Self {
        let meter = Meter::new(limit.unwrap_or_default());
        Self { meter, answers: limit.map(|_| Answers::default()) }
    }

    fn before(&mut self, writing: &Writing<'_>, op: Op<'_>) -> Result<(), Fatal> {
        let Some(answers) = &mut self.answers else { return Ok(()) };
        if unless_given_up(answers.select(&writing.reader().metered(&self.meter), op))?.is_none() {
            self.answers = None;
        }
        Ok(())
    }

    fn finish(
        self,
        writing: &Writing<'_>,
        ops: &[Op<'_>],
        effects: &[Effect],
    ) -> Result<Option<Vec<OpAnswer>>, Fatal> {
        let Some(answers) = self.answers else { return Ok(None) };
        let reader = writing.reader().metered(&self.meter);
        unless_given_up(answers.read(&reader, ops, effects.iter().copied()))
    }
}

/// A write does not depend on its answer, so it is applied even if the answer lacks a lost value.
fn unless_given_up<T>(read: Result<T, ReadError>) -> Result<Option<T>, Fatal> {
    if matches!(read, Err(ReadError::Lost(_))) { Ok(None) } else { unless_stopped(read) }
}

impl State {
    pub(super) fn put(&mut self, put: &Put, wanted: Wanted) -> Result<Done, Fatal> {
        if let Err(rejection) = check_put(&self.writing().reader(), put)
            && (wanted.asked.is_some() || !active(Mutant::ChecksSkipped))
        {
            return Ok(rejection.into());
        }
        self.run(&[Op::Put(put)], wanted, Response::of_single)
    }

    pub(super) fn delete(&mut self, delete: &DeleteRange, wanted: Wanted) -> Result<Done, Fatal> {
        self.run(&[Op::DeleteRange(delete)], wanted, Response::of_single)
    }

    pub(super) fn txn(&mut self, txn: &Txn, wanted: Wanted) -> Result<Done, Fatal> {
        let meter = Meter::new(Cost { work: wanted.work_max, ..Cost::ANY });
        let mut reader = self.writing().reader().metered(&meter);
        if active(Mutant::CompareStale) {
            reader.revision = self.view.revision();
        }
        let plan = match txn::plan(&reader, txn) {
            Err(ReadError::Lost(lost)) => return Ok(Rejection::Lost(lost).into()),
            plan => plan,
        };
        match unless_stopped(plan)?.unwrap_or(Err(Rejection::TooMuchWork)) {
            Ok(plan) => {
                let respond = |answers, revision| Response::Txn(plan.answer(answers, revision));
                let mut done = self.run(&plan.ops, wanted, respond)?;
                done.changed.compares = plan.compares;
                Ok(done)
            }
            Err(rejection) => Ok(rejection.into()),
        }
    }

    /// Runs operations that were checked, unless they exceed a quota. `respond` makes one response of their answers and
    /// the final revision.
    fn run(
        &mut self,
        ops: &[Op<'_>],
        wanted: Wanted,
        respond: impl Fn(Vec<OpAnswer>, Revision) -> Response,
    ) -> Result<Done, Fatal> {
        let reader = self.writing().reader();
        let admitted = check_quotas(&reader, &self.tables.quotas, wanted.writer, ops);
        if let Err(rejection) = admitted.map_err(ReadError::into_fatal)?
            && !active(Mutant::QuotaOnlyForeseen)
        {
            return Ok(rejection.into());
        }
        self.write(ops, wanted, respond)
    }

    /// The same, whatever the quotas allow.
    pub(super) fn write(
        &mut self,
        ops: &[Op<'_>],
        wanted: Wanted,
        respond: impl Fn(Vec<OpAnswer>, Revision) -> Response,
    ) -> Result<Done, Fatal> {
        let mut writing = self.writing_as(wanted.writer);
        let (mut asked, mut kept) = (Building::within(wanted.asked), Building::within(wanted.kept));
        let mut effects = Vec::with_capacity(ops.len());
        for &op in ops {
            if active(Mutant::TxnTornApart) {
                writing.begin = writing.revision();
            }
            asked.before(&writing, op)?;
            kept.before(&writing, op)?;
            writing.changed.reads += u64::from(match op {
                Op::Range(_) => false,
                Op::Put(put) => put.prev_kv || put.ignore_value || put.ignore_lease,
                Op::DeleteRange(delete) => delete.prev_kv,
            });
            let deleted = match op {
                Op::Range(_) => 0,
                Op::Put(put) => writing.put(put).map(|()| 0)?,
                Op::DeleteRange(delete) => writing.delete_range(&delete.range),
            };
            effects.push(Effect { revision: writing.revision(), deleted });
        }
        let revision = writing.revision();
        let kept = kept.finish(&writing, ops, &effects)?.map(|all| respond(all, revision));
        let asked = asked.finish(&writing, ops, &effects)?.map(|all| respond(all, revision));
        let outcome = match asked.or_else(|| kept.clone()) {
            Some(response) => Ok(response),
            None if wanted.asked.is_some() => Err(Rejection::AnswerNotKept { revision }),
            None => Ok(Response::None),
        };
        let written = Written::by(writing);
        Ok(Done { outcome, kept, ..self.written(written, Response::None) })
    }

    pub(super) fn writing(&self) -> Writing<'_> {
        self.writing_as(None)
    }

    /// The same for a user with this quota.
    fn writing_as(&self, writer: Option<QuotaId>) -> Writing<'_> {
        Writing {
            shared: &self.shared,
            begin: self.revision,
            compacted: self.compacted,
            history_hash: self.history_hash,
            events: Vec::new(),
            event_bytes: 0,
            changed: Changed::default(),
            tally: Tally::of(&self.tables.quotas, self.revision.next(), writer),
        }
    }

    /// Completes a command that may have written: the revision grew by one if a key changed, otherwise not at all.
    pub(super) fn written(&mut self, written: Written, response: Response) -> Done {
        (self.history_hash, self.revision) = (written.history_hash, written.revision);
        if let Some(changes) = written.quotas {
            self.count_written(changes);
        }
        Done { events: written.events, changed: written.changed, ..Done::nothing(response) }
    }
}

/// The results of writing, without the borrow of the store.
pub(super) struct Written {
    history_hash: u64,
    events: Vec<Event>,
    changed: Changed,
    revision: Revision,
    quotas: Option<Changes>,
}

impl Written {
    pub(super) fn by(writing: Writing<'_>) -> Self {
        let revision = writing.revision();
        Self {
            history_hash: writing.history_hash,
            events: writing.events,
            changed: writing.changed,
            revision,
            quotas: writing.tally.map(|tally| tally.changes),
        }
    }
}
