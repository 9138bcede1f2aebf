//! The second opinion: is there an order of the operations that explains their answers, without using revisions?
//!
//! The search follows Wing and Gong, and Lowe: take operations one by one, each no later than its return, as long as
//! the answers fit; if none fits, go back; remember what was tried. It shares only the types of requests and replies
//! with the certificate, so each finds mistakes of the other.
//!
//! Revisions in answers are hidden; a comparison with a revision refers to the write that made it. Operations on
//! unrelated keys are searched separately. A search may take forever, so it has a limit, and covers only windows of a
//! history.
//!
//! [`find_order`] is the same search for any other [`Model`].

mod model;
mod order;
mod partition;
mod requests;
mod windows;

use crate::history::{Nanos, OpId};
use crate::reply::{KeyValue, Reply};
use crate::request::Request;

pub use order::{Effect, Found, Interval, Model, find_order};
pub use windows::Windows;

/// The outcome of an operation, as far as it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It happened before it ended, with this reply. Revisions in the reply are ignored.
    Answered {
        /// The answer.
        reply: Reply,
        /// When it ended.
        ended: Nanos,
    },
    /// It happened, maybe at any later time, and its reply is unknown.
    Happened,
    /// It happened before this moment, and its reply is unknown.
    HappenedBefore(Nanos),
    /// It may have happened or not.
    Open,
}

/// One operation of a window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Its id, for display; `None` if no client requested it.
    pub id: Option<OpId>,
    /// When it was sent.
    pub begun: Nanos,
    /// The request: reads of the newest revision, puts, deletes and transactions of these.
    pub request: Request,
    /// Its outcome.
    pub fate: Fate,
}

/// Part of a history: the keys before it, and its operations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// All keys at its beginning.
    pub initial: Vec<KeyValue>,
    /// Its operations, in any order.
    pub steps: Vec<Step>,
    /// The puts that made revisions, with key, value and `mod_revision`. They identify the write that a comparison with
    /// a revision refers to; their order is not used.
    pub puts: Vec<KeyValue>,
}

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order.
    Linearizable,
    /// There is none.
    NotLinearizable(Counterexample),
    /// The limit was reached.
    GaveUp,
}

/// The longest order that was found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counterexample {
    /// The last operations of the longest order that explains their answers.
    pub order: Vec<OpId>,
    /// Operations of which one must come next, though none can.
    pub stuck: Vec<OpId>,
}

/// Searches for an order, in at most this many steps.
#[must_use]
pub fn search(window: &Window, steps_max: u64) -> Verdict {
    let mut steps = steps_max;
    let mut verdict = Verdict::Linearizable;
    for part in partition::parts(window) {
        match requests::search(&part, &mut steps) {
            Verdict::Linearizable => {}
            Verdict::GaveUp => verdict = Verdict::GaveUp,
            found @ Verdict::NotLinearizable(_) => return found,
        }
    }
    verdict
}
