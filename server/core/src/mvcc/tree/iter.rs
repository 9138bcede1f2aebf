//! Iterates over the entries, leaf by leaf, in ascending order.

use std::slice;
use std::sync::Arc;

use super::{Child, Node};

/// Entries in order of their keys.
pub(crate) struct Iter<'a, V, const MAX: usize> {
    /// The remaining children of each node above the leaf.
    pub(super) above: Vec<slice::Iter<'a, Child<V, MAX>>>,
    pub(super) leaf: slice::Iter<'a, (Arc<[u8]>, V)>,
    /// Whether to leave out nodes without a live entry.
    pub(super) skips_dead: bool,
}

impl<V, const MAX: usize> Iter<'_, V, MAX> {
    /// Leaves out whole nodes of dead entries. Dead entries next to live ones are still returned.
    pub(crate) fn skipping_dead_nodes(self, skips_dead: bool) -> Self {
        Self { skips_dead, ..self }
    }
}

impl<'a, V, const MAX: usize> Iterator for Iter<'a, V, MAX> {
    type Item = (&'a Arc<[u8]>, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            let next = self.above.last_mut()?.find(|child| !self.skips_dead || child.live > 0);
            match next.map(|child| &child.node) {
                Some(Node::Leaf(entries)) => self.leaf = entries.iter(),
                Some(Node::Inner(children)) => self.above.push(children.iter()),
                None => {
                    self.above.pop();
                }
            }
        }
    }
}
