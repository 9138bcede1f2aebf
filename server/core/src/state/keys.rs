//! Commands on keys: puts, deletes and transactions.

use super::State;
use super::commands::{Done, Wanted};
use crate::command::{DeleteRange, Put, Txn};
use crate::event::{Changed, Event};
use crate::ids::Revision;
use crate::meter::{Cost, Meter, unless_stopped};
use crate::mutants::{Mutant, active};
use crate::mvcc::answer::{Answers, Effect, Op};
use crate::mvcc::txn;
use crate::mvcc::write::{Writing, check_put};
use crate::outcome::{Fatal, OpAnswer, Rejection, Response};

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
        if unless_stopped(answers.select(&writing.reader().metered(&self.meter), op))?.is_none() {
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
        unless_stopped(answers.read(&reader, ops, effects.iter().copied()))
    }
}

impl State {
    pub(super) fn put(&mut self, put: &Put, wanted: Wanted) -> Result<Done, Fatal> {
        if let Err(rejection) = check_put(&self.writing().reader(), put)
            && (wanted.asked.is_some() || !active(Mutant::ChecksSkipped))
        {
            return Ok(rejection.into());
        }
        self.run(&[Op::Put(put)], wanted, single)
    }

    pub(super) fn delete(&mut self, delete: &DeleteRange, wanted: Wanted) -> Result<Done, Fatal> {
        self.run(&[Op::DeleteRange(delete)], wanted, single)
    }

    pub(super) fn txn(&mut self, txn: &Txn, wanted: Wanted) -> Result<Done, Fatal> {
        let meter = Meter::new(Cost { work: wanted.work_max, ..Cost::ANY });
        let mut reader = self.writing().reader().metered(&meter);
        if active(Mutant::CompareStale) {
            reader.revision = self.view.revision();
        }
        match unless_stopped(txn::plan(&reader, txn))?.unwrap_or(Err(Rejection::TooMuchWork)) {
            Ok(plan) => self.run(&plan.ops, wanted, |answers, revision| {
                Response::Txn(plan.answer(answers, revision))
            }),
            Err(rejection) => Ok(rejection.into()),
        }
    }

    /// Runs operations that were checked. `respond` makes one response of their answers and the final revision.
    fn run(
        &mut self,
        ops: &[Op<'_>],
        wanted: Wanted,
        respond: impl Fn(Vec<OpAnswer>, Revision) -> Response,
    ) -> Result<Done, Fatal> {
        let (mut asked, mut kept) = (Building::within(wanted.asked), Building::within(wanted.kept));
        let mut writing = self.writing();
        let mut effects = Vec::with_capacity(ops.len());
        for &op in ops {
            if active(Mutant::TxnTornApart) {
                writing.begin = writing.revision();
            }
            asked.before(&writing, op)?;
            kept.before(&writing, op)?;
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
        Writing {
            shared: &self.shared,
            begin: self.revision,
            compacted: self.compacted,
            history_hash: self.history_hash,
            events: Vec::new(),
            event_bytes: 0,
            changed: Changed::default(),
        }
    }

    /// Completes a command that may have written: the revision grew by one if a key changed, otherwise not at all.
    pub(super) fn written(&mut self, written: Written, response: Response) -> Done {
        (self.history_hash, self.revision) = (written.history_hash, written.revision);
        Done { events: written.events, changed: written.changed, ..Done::nothing(response) }
    }
}

/// The response to a put or a delete outside a transaction.
fn single(mut answers: Vec<OpAnswer>, _revision: Revision) -> Response {
    match answers.pop() {
        Some(OpAnswer::Put(answer, _)) => Response::Put(answer),
        Some(OpAnswer::DeleteRange(answer, _)) => Response::DeleteRange(answer),
        Some(OpAnswer::Range(..) | OpAnswer::Txn(_)) | None => Response::None,
    }
}

/// The results of writing, without the borrow of the store.
pub(super) struct Written {
    history_hash: u64,
    events: Vec<Event>,
    changed: Changed,
    revision: Revision,
}

impl Written {
    pub(super) fn by(writing: Writing<'_>) -> Self {
        let revision = writing.revision();
        Self {
            history_hash: writing.history_hash,
            events: writing.events,
            changed: writing.changed,
            revision,
        }
    }
}
