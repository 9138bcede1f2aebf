//! An ordered map that counts the live entries between two keys in O(log n), so a range read in pages need not be
//! counted again for each page.
//!
//! ```text
//!            low  live            child i holds the keys from its low up to the next child's;
//!   inner  [ a 41 | k 17 | t 60 ]   live is the number of live entries below it
//!              |      |      |
//!   leaf    a b c   k m p  t x z    entries in order
//! ```
//!
//! Each child also knows a time since which none of its entries has become live or ceased to be. So a count at an earlier
//! time visits only the leaves in which that has happened.
//!
//! A B+tree without parent links: a change goes down from the root, and returns the difference in live entries on the
//! way up. Its invariants, which [`Tree::check`] verifies: all leaves have the same depth; every node except the root
//! has a quarter of `MAX` to `MAX` items; a child's `low` is above all keys of the children before it, and not above
//! any of its own; `live` is the number of live entries. The value's type decides whether an entry is live.

mod check;
mod count;
mod items;
mod iter;

use std::ops::Bound;
use std::sync::Arc;

pub(crate) use self::count::Counted;
use self::items::{Items, Keyed};
pub(crate) use self::iter::Iter;

/// Maximum number of items in a node. Leaves take most of the memory, and the allocator has few block sizes: a leaf
/// with 56 keys fills 4 KiB.
const NODE_MAX: usize = 56;

/// A value that can be live or not.
pub(crate) trait Live {
    /// Whether the tree counts the entry.
    fn is_live(&self) -> bool;

    /// The time since which that has not changed.
    fn since(&self) -> u64;
}

/// See the module. Tests use smaller nodes to get deeper trees.
#[derive(Debug)]
pub(crate) struct Tree<V, const MAX: usize = NODE_MAX> {
    root: Node<V, MAX>,
}

#[derive(Debug)]
enum Node<V, const MAX: usize> {
    Leaf(Entries<V, MAX>),
    Inner(Children<V, MAX>),
}

#[derive(Debug)]
struct Child<V, const MAX: usize> {
    low: Arc<[u8]>,
    live: u64,
    /// No entry below has a later [`Live::since`].
    since: u64,
    node: Node<V, MAX>,
}

type Entries<V, const MAX: usize> = Items<(Arc<[u8]>, V), MAX>;
type Children<V, const MAX: usize> = Items<Child<V, MAX>, MAX>;

impl<V> Keyed for (Arc<[u8]>, V) {
    fn key(&self) -> &[u8] {
        &self.0
    }
}

impl<V, const MAX: usize> Keyed for Child<V, MAX> {
    fn key(&self) -> &[u8] {
        &self.low
    }
}

/// The result of adding an entry to a node.
struct Inserted<V, R, const MAX: usize> {
    /// Difference in live entries.
    live: i64,
    /// The entry's [`Live::since`].
    since: u64,
    /// The new right neighbour, if the node was split.
    split: Option<Box<Child<V, MAX>>>,
    /// The result of `merge`, if the key already had an entry.
    merged: Option<R>,
}

impl<V, const MAX: usize> Default for Tree<V, MAX> {
    fn default() -> Self {
        Self { root: Node::Leaf(Items::new(Vec::new())) }
    }
}

impl<V: Live, const MAX: usize> Tree<V, MAX> {
    /// The entry of that key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<(&Arc<[u8]>, &V)> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Inner(children) => node = &children[holder(children, key)].node,
                Node::Leaf(entries) => {
                    let (key, value) = &entries[entries.position(key).ok()?];
                    return Some((key, value));
                }
            }
        }
    }

    /// Adds an entry. If the key already has one, `merge` combines both, and its result is returned.
    pub(crate) fn insert<R>(
        &mut self,
        key: &[u8],
        value: V,
        merge: impl FnOnce(&mut V, V) -> R,
    ) -> Option<R> {
        let Inserted { split, merged, .. } = self.root.insert(key, value, merge);
        if let Some(right) = split {
            let left = std::mem::take(self).root.into_child();
            self.root = Node::Inner(Items::new(vec![left, *right]));
        }
        merged
    }

    /// Changes the entry of that key, if there is one.
    pub(crate) fn update<R>(&mut self, key: &[u8], change: impl FnOnce(&mut V) -> R) -> Option<R> {
        self.root.update(key, change).map(|(result, ..)| result)
    }

    /// Removes the entry of that key.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        let value = self.root.remove(key)?;
        if let Node::Inner(children) = &mut self.root
            && children.len() == 1
        {
            self.root = children.remove(0).node;
        }
        Some(value)
    }

    /// All entries.
    pub(crate) fn iter(&self) -> Iter<'_, V, MAX> {
        self.iter_from(Bound::Unbounded)
    }

    /// Entries from a bound to the end.
    pub(crate) fn iter_from(&self, start: Bound<&[u8]>) -> Iter<'_, V, MAX> {
        let (key, included) = match start {
            Bound::Included(key) => (key, false),
            Bound::Excluded(key) => (key, true),
            Bound::Unbounded => (&[][..], false),
        };
        let mut above = Vec::new();
        let mut node = &self.root;
        loop {
            match node {
                Node::Inner(children) => {
                    let at = holder(children, key);
                    above.push(children[at + 1..].iter());
                    node = &children[at].node;
                }
                Node::Leaf(entries) => {
                    let first = entries.before(key, included);
                    return Iter { above, leaf: entries[first..].iter(), skips_dead: false };
                }
            }
        }
    }
}

impl<V: Live, const MAX: usize> Node<V, MAX> {
    /// Minimum number of items, except in the root. Splits leave more in both halves.
    const MIN: usize = {
        assert!(MAX >= 8, "half a node is more than a child needs");
        MAX / 4
    };

    /// See [`Tree::insert`].
    fn insert<R>(
        &mut self,
        key: &[u8],
        value: V,
        merge: impl FnOnce(&mut V, V) -> R,
    ) -> Inserted<V, R, MAX> {
        match self {
            Self::Leaf(entries) => match entries.position(key) {
                Ok(at) => {
                    let entry = &mut entries[at].1;
                    let was_live = entry.is_live();
                    let merged = Some(merge(entry, value));
                    let live = live_difference(was_live, entry.is_live());
                    Inserted { live, since: entry.since(), split: None, merged }
                }
                Err(at) => {
                    let (live, since) = (i64::from(value.is_live()), value.since());
                    let split = Self::place(entries, at, (Arc::from(key), value), Self::Leaf);
                    Inserted { live, since, split, merged: None }
                }
            },
            Self::Inner(children) => {
                let at = holder(children, key);
                let child = &mut children[at];
                let mut inserted = child.node.insert(key, value, merge);
                child.live = child.live.wrapping_add_signed(inserted.live);
                child.since = child.since.max(inserted.since);
                if at == 0 && key < child.low.as_ref() {
                    child.low = Arc::clone(child.node.low());
                    children.read_keys();
                }
                if let Some(right) = inserted.split.take() {
                    children[at].live -= right.live;
                    inserted.split = Self::place(children, at + 1, *right, Self::Inner);
                }
                inserted
            }
        }
    }

    /// Inserts an item at its position, and splits the node first if it is full.
    fn place<T: Keyed>(
        items: &mut Items<T, MAX>,
        at: usize,
        item: T,
        node: fn(Items<T, MAX>) -> Self,
    ) -> Option<Box<Child<V, MAX>>> {
        if items.len() < MAX {
            items.insert(at, item);
            return None;
        }
        // If a key is appended, more will probably follow: keep most items in the left node, or ascending keys would
        // leave it half empty.
        let mut right = if at == MAX {
            items.split_off_growing(MAX - Self::MIN)
        } else {
            items.split_off(MAX / 2)
        };
        if at <= items.len() {
            items.insert(at, item);
        } else {
            right.insert(at - items.len(), item);
        }
        Some(Box::new(node(right).into_child()))
    }

    /// Changes an entry; returns the result of `change`, the difference in live entries, and the entry's time.
    fn update<R>(&mut self, key: &[u8], change: impl FnOnce(&mut V) -> R) -> Option<(R, i64, u64)> {
        match self {
            Self::Leaf(entries) => {
                let at = entries.position(key).ok()?;
                let value = &mut entries[at].1;
                let was_live = value.is_live();
                let result = change(value);
                Some((result, live_difference(was_live, value.is_live()), value.since()))
            }
            Self::Inner(children) => {
                let at = holder(children, key);
                let child = &mut children[at];
                let (result, difference, since) = child.node.update(key, change)?;
                child.live = child.live.wrapping_add_signed(difference);
                child.since = child.since.max(since);
                Some((result, difference, since))
            }
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<V> {
        match self {
            Self::Leaf(entries) => {
                let at = entries.position(key).ok()?;
                Some(entries.remove(at).1)
            }
            Self::Inner(children) => {
                let at = holder(children, key);
                let child = &mut children[at];
                let value = child.node.remove(key)?;
                child.live -= u64::from(value.is_live());
                if child.node.len() < Self::MIN {
                    mend(children, at);
                }
                Some(value)
            }
        }
    }

    /// Removes and returns the items from that position on, and frees their capacity.
    fn split_off(&mut self, at: usize) -> Self {
        match self {
            Self::Leaf(entries) => Self::Leaf(entries.split_off(at)),
            Self::Inner(children) => Self::Inner(children.split_off(at)),
        }
    }

    /// Appends all items of the right neighbour.
    fn append(&mut self, right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => left.append(right),
            (Self::Inner(left), Self::Inner(right)) => left.append(right),
            _ => unreachable!("neighbours are equally high, as only the root grows"),
        }
    }

    fn into_child(self) -> Child<V, MAX> {
        Child { low: Arc::clone(self.low()), live: self.live(), since: self.since(), node: self }
    }

    /// The lowest key; the node must not be empty.
    fn low(&self) -> &Arc<[u8]> {
        match self {
            Self::Leaf(entries) => &entries[0].0,
            Self::Inner(children) => &children[0].low,
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(children) => children.len(),
        }
    }

    fn since(&self) -> u64 {
        let since = match self {
            Self::Leaf(entries) => entries.iter().map(|(_, value)| value.since()).max(),
            Self::Inner(children) => children.iter().map(|child| child.since).max(),
        };
        since.unwrap_or(0)
    }

    fn live(&self) -> u64 {
        match self {
            Self::Leaf(entries) => live_entries(entries),
            Self::Inner(children) => children.iter().map(|child| child.live).sum(),
        }
    }
}

fn live_entries<V: Live>(entries: &[(Arc<[u8]>, V)]) -> u64 {
    entries.iter().map(|(_, value)| u64::from(value.is_live())).sum()
}

fn live_difference(was: bool, is: bool) -> i64 {
    i64::from(is) - i64::from(was)
}

/// The index of the child that contains the key, if the tree has it.
fn holder<V, const MAX: usize>(children: &Children<V, MAX>, key: &[u8]) -> usize {
    children.before(key, true).saturating_sub(1)
}

/// Repairs a child that has too few items: joins it with a neighbour, or divides the items between both if they don't
/// fit into one.
fn mend<V: Live, const MAX: usize>(children: &mut Children<V, MAX>, at: usize) {
    let left = at.saturating_sub(1);
    let right = children.remove(left + 1);
    let child = &mut children[left];
    child.live += right.live;
    child.since = child.since.max(right.since);
    child.node.append(right.node);
    if child.node.len() > MAX {
        let right = child.node.split_off(child.node.len() / 2).into_child();
        child.live -= right.live;
        children.insert(left + 1, right);
    }
}

#[cfg(test)]
mod tests;
