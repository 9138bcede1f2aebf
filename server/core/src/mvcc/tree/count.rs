//! Counts the entries that were live at a time.

use std::ops::Bound;
use std::sync::Arc;

use super::{Live, Node, Tree, holder};

/// The result of one step of a count.
#[derive(Debug, Default)]
pub(crate) struct Counted {
    pub(crate) live: u64,
    /// The entries that were visited one by one.
    pub(crate) visited: usize,
    /// If the step has ended early, the key after which the count goes on.
    pub(crate) after: Option<Arc<[u8]>>,
}

/// The terms of one step.
struct Counting<F> {
    /// Entries that are unchanged since this time count as they are now.
    time: u64,
    /// Decides for the others.
    was_live: F,
    visited_max: usize,
}

impl<V: Live, const MAX: usize> Tree<V, MAX> {
    /// Counts the entries between two bounds that were live at a time. `was_live` decides for those that have changed
    /// later. The step ends with the leaf in which it has visited `visited_max` entries.
    pub(crate) fn count(
        &self,
        (start, end): (Bound<&[u8]>, Bound<&[u8]>),
        (time, was_live): (u64, impl Fn(&V) -> bool),
        visited_max: usize,
    ) -> Counted {
        let mut counted = Counted::default();
        self.root.count(start, end, &Counting { time, was_live, visited_max }, &mut counted);
        counted
    }
}

impl<V: Live, const MAX: usize> Node<V, MAX> {
    fn count(
        &self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        counting: &Counting<impl Fn(&V) -> bool>,
        counted: &mut Counted,
    ) {
        match self {
            Self::Leaf(entries) => {
                let first = key(start).map_or(0, |key| entries.before(key, !is_included(start)));
                let behind =
                    key(end).map_or(entries.len(), |key| entries.before(key, is_included(end)));
                let entries = entries.get(first..behind).unwrap_or_default();
                let was_live = |value: &V| match value.since() <= counting.time {
                    true => value.is_live(),
                    false => (counting.was_live)(value),
                };
                counted.live +=
                    entries.iter().map(|(_, value)| u64::from(was_live(value))).sum::<u64>();
                counted.visited += entries.len();
                if counted.visited >= counting.visited_max {
                    counted.after = entries.last().map(|(key, _)| Arc::clone(key));
                }
            }
            Self::Inner(children) => {
                let first = key(start).map_or(0, |key| holder(children, key));
                let last = key(end).map_or(children.len() - 1, |key| holder(children, key));
                for (at, child) in children.iter().enumerate().take(last + 1).skip(first) {
                    let start = if at == first { start } else { Bound::Unbounded };
                    let end = if at == last { end } else { Bound::Unbounded };
                    if key(start).or(key(end)).is_none() && child.since <= counting.time {
                        counted.live += child.live;
                        continue;
                    }
                    child.node.count(start, end, counting, counted);
                    if counted.after.is_some() {
                        return;
                    }
                }
            }
        }
    }
}

fn key(bound: Bound<&[u8]>) -> Option<&[u8]> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key),
        Bound::Unbounded => None,
    }
}

fn is_included(bound: Bound<&[u8]>) -> bool {
    matches!(bound, Bound::Included(_))
}
