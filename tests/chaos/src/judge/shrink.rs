//! Reduces an invalid part to the few operations that show the violation.
//!
//! Every edit keeps a valid history valid. So if the result is invalid, the original is invalid for the same reason.
//! In particular, no edit takes away the write that a remaining read may have seen.

use std::collections::{BTreeMap, BTreeSet};

use super::part::{Action, Call, Id, Part, Step};
use super::{STEPS_MAX, Verdict, model};

/// Steps of all searches together. Beyond this limit, the result is correct but may not be minimal.
const BUDGET: u64 = 3 * STEPS_MAX;
/// Steps of one search. Beyond this limit, the edit is not made.
const ATTEMPT_STEPS: u64 = STEPS_MAX / 20;

/// A step, by the `source` of its call and its own.
type Address = (usize, usize);

/// A way to make a part smaller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Edit {
    /// Removes a read, or turns a compare-and-set into a write.
    Forget(Address),
    /// Removes the write of a register, if no remaining read needs it.
    Unwrite(Address),
    /// Removes an element of a set or list from all writes and reads.
    Erase(Id),
}

/// Returns a small invalid part, or `None` if the part is not known to be invalid and no search shows that it is.
pub(super) fn shrink(part: &Part, is_invalid: bool) -> Option<Part> {
    let mut budget = BUDGET;
    let mut small =
        shortest_prefix(part, &mut budget).or_else(|| is_invalid.then(|| part.clone()))?;
    let mut size = edits(&small).len();
    loop {
        size = size.div_ceil(2).max(1);
        let mut has_shrunk = false;
        for chunk in edits(&small).chunks(size) {
            if budget == 0 {
                return Some(small);
            }
            let smaller = edited(&small, &chunk.iter().copied().collect());
            budget = budget.saturating_sub(weight(&small));
            if weight(&smaller) < weight(&small) && fails(&smaller, &mut budget) {
                (small, has_shrunk) = (smaller, true);
            }
        }
        if size == 1 && !has_shrunk {
            return Some(small);
        }
    }
}

fn fails(part: &Part, budget: &mut u64) -> bool {
    let allowed = ATTEMPT_STEPS.min(*budget);
    let mut left = allowed;
    let verdict = model::search(part, &mut left);
    *budget -= allowed - left;
    verdict == Verdict::Invalid
}

/// A measure that every effective edit lowers.
fn weight(part: &Part) -> u64 {
    part.steps().map(|(_, step)| 1 + step.action.seen().len() as u64).sum()
}

/// The history up to the first completion that makes it invalid.
fn shortest_prefix(part: &Part, budget: &mut u64) -> Option<Part> {
    let mut ends: Vec<u64> = part.calls.iter().filter_map(|call| call.ended).collect();
    ends.sort_unstable();
    let (mut low, mut high, mut shortest) = (0, ends.len(), None);
    while low < high {
        let middle = low.midpoint(high);
        let candidate = prefix(part, ends[middle]);
        if fails(&candidate, budget) {
            (high, shortest) = (middle, Some(candidate));
        } else {
            low = middle + 1;
        }
    }
    shortest
}

/// The history as it was known at a position.
fn prefix(part: &Part, position: u64) -> Part {
    let mut prefix = part.clone();
    for call in prefix.calls.iter_mut().filter(|call| call.ended > Some(position)) {
        call.ended = None;
        call.steps.retain(|step| step.action.written().is_some());
    }
    prefix.calls.retain(|call| call.begun < position && !call.steps.is_empty());
    prefix
}

/// All edits, oldest first.
fn edits(part: &Part) -> Vec<Edit> {
    let mut edits = Vec::new();
    let mut elements = BTreeSet::new();
    for (call, step) in part.steps() {
        let address = (call.source, step.source);
        if step.action.observes() {
            edits.push(Edit::Forget(address));
        }
        let ids = match &step.action {
            Action::Read(_) => continue,
            Action::Write(_) | Action::Cas(..) => {
                edits.push(Edit::Unwrite(address));
                continue;
            }
            Action::Add(id) | Action::Append(id) => std::slice::from_ref(id),
            Action::ReadSet(ids) | Action::ReadList(ids) => ids,
        };
        edits.extend(ids.iter().filter(|id| elements.insert(**id)).map(|id| Edit::Erase(*id)));
    }
    edits
}

fn edited(part: &Part, edits: &BTreeSet<Edit>) -> Part {
    let mut part = part.clone();
    for call in &mut part.calls {
        call.steps.retain_mut(|step| weaken(step, (call.source, step.source), edits));
    }
    let unneeded = unneeded_writes(&part, edits);
    for call in &mut part.calls {
        call.steps.retain(|step| !unneeded.contains(&(call.source, step.source)));
    }
    part.calls.retain(|call| !call.steps.is_empty());
    part
}

/// Applies `Forget` and `Erase` to a step, and returns whether the step remains.
fn weaken(step: &mut Step, address: Address, edits: &BTreeSet<Edit>) -> bool {
    let is_forgotten = edits.contains(&Edit::Forget(address));
    match &mut step.action {
        Action::Cas(_, new) if is_forgotten => step.action = Action::Write(*new),
        _ if is_forgotten => return false,
        Action::Add(id) | Action::Append(id) => return !edits.contains(&Edit::Erase(*id)),
        Action::ReadSet(ids) | Action::ReadList(ids) => {
            ids.retain(|id| !edits.contains(&Edit::Erase(*id)));
        }
        Action::Read(_) | Action::Write(_) | Action::Cas(..) => {}
    }
    true
}

/// The writes that the edits name, and that no read needs.
fn unneeded_writes(part: &Part, edits: &BTreeSet<Edit>) -> BTreeSet<Address> {
    let mut readers: BTreeMap<Id, Vec<&Call>> = BTreeMap::new();
    for (call, step) in part.steps() {
        if let Action::Read(id) | Action::Cas(id, _) = step.action {
            readers.entry(id).or_default().push(call);
        }
    }
    let is_unneeded = |(call, step): &(&Call, &Step)| {
        let Action::Write(id) = step.action else { return false };
        edits.contains(&Edit::Unwrite((call.source, step.source)))
            && readers
                .get(&id)
                .into_iter()
                .flatten()
                .all(|reader| is_superseded(part, call, step, reader))
    };
    part.steps().filter(is_unneeded).map(|(call, step)| (call.source, step.source)).collect()
}

/// Whether the reader cannot have seen this write, and a later write of the same value is there to be shown instead.
fn is_superseded(part: &Part, writer: &Call, write: &Step, reader: &Call) -> bool {
    let mut later = part.steps().filter(|(call, _)| writer.precedes(call) && call.precedes(reader));
    later.any(|(_, step)| step.action.written() == write.action.written())
}
