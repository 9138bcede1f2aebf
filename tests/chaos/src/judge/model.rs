//! Registers, sets and lists as a model for the search of `kvd-check`.
//!
//! The model knows all reads in advance. It refuses a write at once if the write would make a remaining read
//! impossible. Otherwise the search would find the mistake much later, after trying all orders of the operations in
//! between. These rules only refuse orders, so they cannot make an invalid history valid.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use kvd_check::search::{Effect, Found, Interval, Model, find_order};

use super::Verdict;
use super::part::{Action, Call, Id, Part, Step};

/// The product of a part's operations and keys. A larger part is undecided, because the search keeps the state of all
/// keys for each operation.
const CELLS_MAX: usize = 30_000_000;

/// Stands for every register value that no operation saw, because the search need not distinguish them.
const UNSEEN: Id = Id::MAX;

/// The state of one key.
#[derive(Clone)]
struct Cell {
    /// A register's value. A list's length: its items are the beginning of the longest read. Unused for a set.
    value: usize,
    /// The reads so far. For a register, only those of its current value.
    reads: usize,
    /// A set's elements, sorted.
    elements: Rc<Vec<Id>>,
}

/// The operations of a part, and what is known of them in advance.
struct Objects<'a> {
    calls: Vec<&'a Call>,
    /// By value: whether an operation that matters saw it.
    is_seen: Vec<bool>,
    /// By value: the completed steps that saw it.
    readers: Vec<usize>,
    /// By value: how often a key can get it. The initial state counts for `nil`.
    sources: Vec<usize>,
    /// By key: the sorted lengths of all reads of a set or list.
    lengths: Vec<Vec<usize>>,
    /// By key: the longest read of a list.
    longest: Vec<&'a [Id]>,
    is_list: Vec<bool>,
}

/// Searches for an order of a part, and subtracts the steps from `steps_left`.
pub(super) fn search(part: &Part, steps_left: &mut u64) -> Verdict {
    if part.calls.len().saturating_mul(part.keys) > CELLS_MAX {
        return Verdict::Undecided;
    }
    let objects = Objects::new(part);
    let interval = |call: &&Call| Interval {
        begun: call.begun,
        deadline: call.ended.unwrap_or(u64::MAX),
        is_optional: call.ended.is_none(),
        is_eager: call.steps.iter().all(|step| step.action.written().is_none()),
    };
    let intervals: Vec<Interval> = objects.calls.iter().map(interval).collect();
    match find_order(&objects, &intervals, steps_left) {
        Found::Order => Verdict::Valid,
        Found::DeadEnd { .. } => Verdict::Invalid,
        Found::GaveUp => Verdict::Undecided,
    }
}

/// The calls that matter, and for each value whether one of them saw it.
///
/// A call with an unknown outcome matters only if a call that matters saw one of its values. Otherwise, any valid order
/// stays valid without it. A compare-and-set with an unknown outcome can pass this on to the write that it expects.
fn relevant(part: &Part) -> (Vec<&Call>, Vec<bool>) {
    let mut is_seen = vec![false; part.values.len()];
    let (mut fresh, mut unknown): (Vec<&Call>, Vec<&Call>) =
        part.calls.iter().partition(|call| call.ended.is_some());
    let mut calls = Vec::new();
    while !fresh.is_empty() {
        for id in fresh.iter().flat_map(|call| &call.steps).flat_map(|step| step.action.seen()) {
            is_seen[*id] = true;
        }
        calls.append(&mut fresh);
        let was_seen = |step: &Step| step.action.written().is_some_and(|id| is_seen[id]);
        (fresh, unknown) = unknown.into_iter().partition(|call| call.steps.iter().any(was_seen));
    }
    (calls, is_seen)
}

impl<'a> Objects<'a> {
    fn new(part: &'a Part) -> Self {
        let (calls, is_seen) = relevant(part);
        let mut objects = Self {
            calls: calls.clone(),
            is_seen,
            readers: vec![0; part.values.len()],
            sources: (0..part.values.len()).map(|id| usize::from(id < part.keys)).collect(),
            lengths: vec![Vec::new(); part.keys],
            longest: vec![&[]; part.keys],
            is_list: vec![false; part.keys],
        };
        for call in calls {
            call.steps.iter().for_each(|step| objects.count(step, call.ended.is_some()));
        }
        objects.lengths.iter_mut().for_each(|lengths| lengths.sort_unstable());
        objects
    }

    fn count(&mut self, step: &'a Step, is_completed: bool) {
        for id in step.action.seen() {
            self.readers[*id] += usize::from(is_completed);
        }
        if let Some(id) = step.action.written() {
            self.sources[id] += 1;
        }
        if let Action::ReadSet(ids) | Action::ReadList(ids) = &step.action {
            self.lengths[step.key].push(ids.len());
            if ids.len() > self.longest[step.key].len() {
                self.longest[step.key] = ids;
            }
        }
        self.is_list[step.key] |= matches!(step.action, Action::Append(_) | Action::ReadList(_));
    }

    /// Applies a step, and returns whether it is possible.
    fn step(&self, cell: &mut Cell, step: &Step, is_completed: bool) -> bool {
        match &step.action {
            Action::Read(id) => self.read(cell, *id, is_completed),
            Action::Write(id) => self.write(cell, *id),
            Action::Cas(old, new) => self.read(cell, *old, is_completed) && self.write(cell, *new),
            Action::Add(id) => self.add(cell, step.key, *id),
            Action::Append(id) => self.append(cell, step.key, *id),
            Action::ReadSet(ids) => {
                cell.reads += 1;
                *cell.elements == *ids
            }
            Action::ReadList(ids) => {
                cell.reads += 1;
                ids.len() == cell.value && self.longest[step.key].starts_with(ids)
            }
        }
    }

    fn read(&self, cell: &mut Cell, id: Id, is_completed: bool) -> bool {
        cell.reads += usize::from(is_completed && self.sources[id] == 1);
        cell.value == id
    }

    /// A value with a single source never returns, so all its reads must come before the next write.
    fn write(&self, cell: &mut Cell, id: Id) -> bool {
        let (old, reads) = (cell.value, cell.reads);
        (cell.value, cell.reads) = (if self.is_seen[id] { id } else { UNSEEN }, 0);
        old == UNSEEN || self.sources[old] > 1 || reads == self.readers[old]
    }

    /// All reads without the element must come before its first addition.
    fn add(&self, cell: &mut Cell, key: usize, id: Id) -> bool {
        let Err(at) = cell.elements.binary_search(&id) else { return true };
        let is_possible = cell.reads == self.lengths[key].len() - self.readers[id];
        if is_possible {
            Rc::make_mut(&mut cell.elements).insert(at, id);
        }
        is_possible
    }

    /// All shorter reads must come first, and the longest read must have the item at this position.
    fn append(&self, cell: &mut Cell, key: usize, id: Id) -> bool {
        let at = cell.value;
        cell.value += 1;
        cell.reads == self.lengths[key].partition_point(|length| *length <= at)
            && self.longest[key].get(at).is_none_or(|expected| *expected == id)
    }
}

impl Model for Objects<'_> {
    type State = Vec<Cell>;

    fn initial(&self) -> Vec<Cell> {
        let cell = |(key, is_list): (usize, &bool)| Cell {
            value: if *is_list { 0 } else { key },
            reads: 0,
            elements: Rc::default(),
        };
        self.is_list.iter().enumerate().map(cell).collect()
    }

    fn apply(&self, state: &Vec<Cell>, operation: usize) -> Effect<Vec<Cell>> {
        let call = self.calls[operation];
        let mut after = state.clone();
        let apply = |step: &Step| self.step(&mut after[step.key], step, call.ended.is_some());
        if call.steps.iter().all(apply) { Effect::Changed(after) } else { Effect::Refused }
    }

    /// The elements of sets are left out, because the operations taken determine them.
    fn digest(&self, state: &Vec<Cell>) -> [u64; 2] {
        let mut hasher = DefaultHasher::new();
        state.iter().for_each(|cell| (cell.value, cell.reads).hash(&mut hasher));
        let first = hasher.finish();
        hasher.write_u8(1);
        [first, hasher.finish()]
    }
}
