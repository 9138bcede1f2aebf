//! Presents etcd's requests and replies to the search as a [`Model`].

use crate::history::Nanos;
use crate::reply::Reply;
use crate::request::Request;

use super::model::{Store, without_revisions};
use super::order::{Effect, Found, Interval, Model, find_order};
use super::partition::Part;
use super::{Counterexample, Fate, Step, Verdict};

/// A part, with the expected reply of each step.
struct Requests<'a> {
    part: &'a Part<'a>,
    answers: Vec<Option<Reply>>,
}

impl Model for Requests<'_> {
    type State = Store;

    fn initial(&self) -> Store {
        Store::new(&self.part.initial)
    }

    fn apply(&self, store: &Store, operation: usize) -> Effect<Store> {
        let (reply, effect) = match &self.part.steps[operation].request {
            Request::Range(range) => (store.range(range), Effect::Unchanged),
            request => {
                let mut after = store.clone();
                (after.run(request, &self.part.names), Effect::Changed(after))
            }
        };
        let fits = self.answers[operation].as_ref().is_none_or(|answer| *answer == reply);
        if fits { effect } else { Effect::Refused }
    }

    fn digest(&self, store: &Store) -> [u64; 2] {
        store.digest()
    }
}

/// Searches for an order of one part.
pub(super) fn search(part: &Part<'_>, steps_left: &mut u64) -> Verdict {
    let answers = part.steps.iter().map(|step| answer(step)).collect();
    let intervals: Vec<Interval> = part.steps.iter().map(|step| interval(step)).collect();
    let ids = |places: Vec<usize>| places.into_iter().filter_map(|at| part.steps[at].id).collect();
    match find_order(&Requests { part, answers }, &intervals, steps_left) {
        Found::Order => Verdict::Linearizable,
        Found::GaveUp => Verdict::GaveUp,
        Found::DeadEnd { order, stuck } => {
            Verdict::NotLinearizable(Counterexample { order: ids(order), stuck: ids(stuck) })
        }
    }
}

fn interval(step: &Step) -> Interval {
    let deadline = match &step.fate {
        Fate::Answered { ended, .. } | Fate::HappenedBefore(ended) => *ended,
        Fate::Happened | Fate::Open => Nanos::MAX,
    };
    Interval { begun: step.begun, deadline, is_optional: step.fate == Fate::Open, is_eager: false }
}

fn answer(step: &Step) -> Option<Reply> {
    match &step.fate {
        Fate::Answered { reply, .. } => Some(without_revisions(reply.clone())),
        _ => None,
    }
}
