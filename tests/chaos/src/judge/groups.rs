//! Finds the groups of keys that transactions connect, and the last operation of each group.

use std::collections::BTreeMap;

use super::operation::Operation;
use super::value::Value;

/// A union-find structure over all keys.
#[derive(Default)]
pub(super) struct Groups {
    numbers: BTreeMap<Option<Value>, usize>,
    parents: Vec<usize>,
    /// For the root of each group, the operations that were added and not yet taken.
    counts: Vec<u64>,
}

impl Groups {
    /// Counts an operation in the first pass, and joins the groups of its keys.
    pub(super) fn add(&mut self, operation: &Operation) {
        let mut joined = None;
        for access in &operation.accesses {
            let number = *self.numbers.entry(access.key.clone()).or_insert(self.parents.len());
            if number == self.parents.len() {
                self.parents.push(number);
                self.counts.push(0);
            }
            let root = self.root(number);
            let first = *joined.get_or_insert(root);
            if root != first {
                self.parents[root] = first;
                self.counts[first] += self.counts[root];
            }
        }
        if let Some(root) = joined {
            self.counts[root] += 1;
        }
    }

    /// In the second pass, returns the group of an operation and whether the operation is the group's last.
    /// Returns `None` if the first pass did not see the operation.
    pub(super) fn take(&mut self, operation: &Operation) -> Option<(usize, bool)> {
        let number = *self.numbers.get(&operation.accesses.first()?.key)?;
        let root = self.root(number);
        self.counts[root] = self.counts[root].checked_sub(1)?;
        Some((root, self.counts[root] == 0))
    }

    fn root(&mut self, mut at: usize) -> usize {
        while self.parents[at] != at {
            self.parents[at] = self.parents[self.parents[at]];
            at = self.parents[at];
        }
        at
    }
}
