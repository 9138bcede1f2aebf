//! The search itself.
//!
//! A list has the beginnings and ends of operations in the order of time. The search walks it from the front. At a
//! beginning, it tries to take the operation as the next in the order. An end means that its operation should have been
//! taken before, so the search puts back the last one taken and tries the next. It remembers each tried combination as
//! a hash of the operations taken and the state after them.

use std::collections::HashSet;

use crate::history::Nanos;

use super::model::numbers;

/// Operations that a dead end keeps of its order.
const SHOWN_MAX: usize = 10;

/// A sequential specification, together with the operations of one history. Operations are numbered from 0.
pub trait Model {
    /// The object at one point of an order.
    type State;

    /// The state before the first operation.
    fn initial(&self) -> Self::State;

    /// Applies an operation to a state.
    fn apply(&self, state: &Self::State, operation: usize) -> Effect<Self::State>;

    /// A hash of a state. If the same operations lead to different states, the hashes differ, except by accident.
    fn digest(&self, state: &Self::State) -> [u64; 2];
}

/// The result of applying an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<State> {
    /// The operation cannot come next.
    Refused,
    /// It can come next, and the state stays the same.
    Unchanged,
    /// It can come next, and leads to this state.
    Changed(State),
}

/// When an operation may have happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// The earliest moment.
    pub begun: Nanos,
    /// The latest moment.
    pub deadline: Nanos,
    /// Whether an order may leave it out. If so, the deadline must be `Nanos::MAX`.
    pub is_optional: bool,
    /// Whether taking it as early as possible never prevents an order, as with a read. The search then tries no later
    /// position for it.
    pub is_eager: bool,
}

/// The result of [`find_order`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// There is an order.
    Order,
    /// There is none.
    DeadEnd {
        /// The last operations of the longest order.
        order: Vec<usize>,
        /// Operations of which one must come next, though none can.
        stuck: Vec<usize>,
    },
    /// The limit was reached.
    GaveUp,
}

/// The list of beginnings and ends; the last two are its head and its tail.
struct Timeline {
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The operation of each entry, and whether the entry is its end.
    what: Vec<(usize, bool)>,
    begins: Vec<usize>,
    ends: Vec<usize>,
}

impl Timeline {
    fn new(steps: &[Interval]) -> Self {
        let mut moments: Vec<(Nanos, bool, usize)> = Vec::with_capacity(steps.len() * 2);
        for (place, step) in steps.iter().enumerate() {
            moments.push((step.begun, false, place));
            moments.push((step.deadline, true, place));
        }
        // At the same moment, beginnings come before ends, so that both orders of these operations are possible.
        moments.sort_unstable();
        let len = moments.len();
        let (mut begins, mut ends) = (vec![0; steps.len()], vec![0; steps.len()]);
        for (at, (_, is_end, place)) in moments.iter().enumerate() {
            if *is_end { ends[*place] = at } else { begins[*place] = at }
        }
        let mut next: Vec<usize> = (1..=len + 2).collect();
        let mut previous: Vec<usize> = (0..len + 2).map(|at| at.saturating_sub(1)).collect();
        let (head, tail) = (len, len + 1);
        next[head] = if len == 0 { tail } else { 0 };
        previous[0] = head;
        if len > 0 {
            next[len - 1] = tail;
            previous[tail] = len - 1;
        }
        let what = moments.into_iter().map(|(_, is_end, place)| (place, is_end)).collect();
        Self { next, previous, what, begins, ends }
    }

    fn head(&self) -> usize {
        self.what.len()
    }

    fn tail(&self) -> usize {
        self.what.len() + 1
    }

    fn take_out(&mut self, place: usize) {
        for at in [self.begins[place], self.ends[place]] {
            let (before, after) = (self.previous[at], self.next[at]);
            self.next[before] = after;
            self.previous[after] = before;
        }
    }

    fn put_back(&mut self, place: usize) {
        for at in [self.ends[place], self.begins[place]] {
            let (before, after) = (self.previous[at], self.next[at]);
            self.next[before] = at;
            self.previous[after] = at;
        }
    }

    /// Operations that began before the first remaining end.
    fn begun(&self) -> Vec<usize> {
        let mut found = Vec::new();
        let mut at = self.next[self.head()];
        while at != self.tail() {
            let (place, is_end) = self.what[at];
            if is_end {
                break;
            }
            found.push(place);
            at = self.next[at];
        }
        found
    }
}

/// Searches for an order of a model's operations, each within its interval. It subtracts its steps from `steps_left`.
pub fn find_order<M: Model>(model: &M, intervals: &[Interval], steps_left: &mut u64) -> Found {
    let mut timeline = Timeline::new(intervals);
    let mut state = model.initial();
    let numbers: Vec<[u64; 2]> = (0..intervals.len()).map(|place| numbers(&place)).collect();
    // Each with the state before it, if it may have changed the state.
    let mut taken: Vec<(usize, Option<M::State>)> = Vec::new();
    let mut taken_set = [0u64; 2];
    let mut tried: HashSet<[u64; 2]> = HashSet::new();
    let mut left = intervals.iter().filter(|interval| !interval.is_optional).count();
    let mut longest = Found::DeadEnd { order: Vec::new(), stuck: Vec::new() };
    let mut depth_max = 0;
    let mut at = timeline.next[timeline.head()];
    while left > 0 {
        if *steps_left == 0 {
            return Found::GaveUp;
        }
        *steps_left -= 1;
        let begins = (at != timeline.tail()).then(|| timeline.what[at]).filter(|(_, end)| !end);
        if let Some((place, _)) = begins {
            at = timeline.next[at];
            let after = match model.apply(&state, place) {
                Effect::Refused => continue,
                Effect::Unchanged => None,
                Effect::Changed(after) => Some(after),
            };
            let set = toggled(taken_set, numbers[place]);
            if tried.insert(mixed(set, model.digest(after.as_ref().unwrap_or(&state)))) {
                taken.push((place, after.map(|after| std::mem::replace(&mut state, after))));
                taken_set = set;
                timeline.take_out(place);
                left -= usize::from(!intervals[place].is_optional);
                at = timeline.next[timeline.head()];
            } else if intervals[place].is_eager {
                at = timeline.tail();
            }
            continue;
        }
        if taken.len() >= depth_max {
            depth_max = taken.len();
            let last = &taken[taken.len().saturating_sub(SHOWN_MAX)..];
            let order = last.iter().map(|(place, _)| *place).collect();
            longest = Found::DeadEnd { order, stuck: timeline.begun() };
        }
        let Some((place, before)) = taken.pop() else { return longest };
        state = before.unwrap_or(state);
        taken_set = toggled(taken_set, numbers[place]);
        timeline.put_back(place);
        left += usize::from(!intervals[place].is_optional);
        let following = timeline.next[timeline.begins[place]];
        at = if intervals[place].is_eager { timeline.tail() } else { following };
    }
    Found::Order
}

/// The hash of a set after adding or removing one element.
fn toggled(set: [u64; 2], number: [u64; 2]) -> [u64; 2] {
    [set[0] ^ number[0], set[1] ^ number[1]]
}

fn mixed(set: [u64; 2], digest: [u64; 2]) -> [u64; 2] {
    [set[0].wrapping_add(digest[0]), set[1].wrapping_add(digest[1])]
}
