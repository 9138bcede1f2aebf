//! The items of one node, in the order of their keys.
//!
//! Each key has its own allocation, so each comparison would be a cache miss. But the keys of a node begin alike, and the
//! four bytes after that beginning, a key's *head*, tell most of them apart. A search compares the heads, which lie side
//! by side, and then reads only the keys with the right head.

use std::ops::{Deref, DerefMut};

/// The capacity grows by this number of items at a time, instead of doubling.
const GROWTH: usize = 8;

/// Distance between the keys that a search compares first, if many have the same head.
const STRIDE: usize = 8;

/// An item with a key.
pub(super) trait Keyed {
    fn key(&self) -> &[u8];
}

/// See the module. With more than `MAX` items it must be split before the next search.
#[derive(Debug)]
pub(super) struct Items<T, const MAX: usize> {
    items: Vec<T>,
    /// Length of the prefix that all keys share.
    shared: usize,
    heads: [u32; MAX],
}

impl<T: Keyed, const MAX: usize> Items<T, MAX> {
    /// Takes items that are in order.
    pub(super) fn new(items: Vec<T>) -> Self {
        let mut new = Self { items, shared: 0, heads: [0; MAX] };
        new.read_keys();
        new
    }

    /// The position of a key, or the one where it would be inserted.
    pub(super) fn position(&self, key: &[u8]) -> Result<usize, usize> {
        let (heads, wanted) = (&self.heads[..self.len()], head(key, self.shared));
        let first = heads.iter().map(|head| u32::from(*head < wanted)).sum::<u32>() as usize;
        let Some(near) = self.get(first).or(self.last()) else { return Err(0) };
        let beginning = &near.key()[..self.shared];
        if !key.starts_with(beginning) {
            return Err(if key < beginning { 0 } else { self.len() });
        }
        let alike = heads[first..].iter().take_while(|head| **head == wanted).count();
        let alike = &self[first..first + alike];
        let at = first_not(alike, |item| item.key() < key);
        match alike.get(at) {
            Some(item) if item.key() == key => Ok(first + at),
            _ => Err(first + at),
        }
    }

    /// The number of items before a key, with or without that of the key itself.
    pub(super) fn before(&self, key: &[u8], included: bool) -> usize {
        self.position(key).map_or_else(|at| at, |at| at + usize::from(included))
    }

    /// Adds an item at its position. There must be fewer than `MAX`.
    pub(super) fn insert(&mut self, at: usize, item: T) {
        let (near, count) = (self.get(at).or(self.last()), self.len());
        let fits = near.is_some_and(|near| item.key().starts_with(&near.key()[..self.shared]));
        self.heads.copy_within(at..count, at + 1);
        self.heads[at] = head(item.key(), self.shared);
        if count == self.items.capacity() {
            self.items.reserve_exact(GROWTH.min(MAX - count));
        }
        self.items.insert(at, item);
        if !fits {
            self.read_keys();
        }
    }

    pub(super) fn remove(&mut self, at: usize) -> T {
        self.heads.copy_within(at + 1..self.items.len(), at);
        self.items.remove(at)
    }

    /// Removes and returns the items from that position on, and frees their capacity.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let right = self.items.split_off(at);
        self.items.shrink_to_fit();
        self.read_keys();
        Self::new(right)
    }

    /// The same for a node that grows at its end: the returned items keep the capacity, and need not grow again.
    pub(super) fn split_off_growing(&mut self, at: usize) -> Self {
        let left = self.items.drain(..at).collect();
        let mut right = std::mem::replace(self, Self::new(left));
        right.read_keys();
        right
    }

    /// Appends all items of the right neighbour.
    pub(super) fn append(&mut self, mut right: Self) {
        self.items.append(&mut right.items);
        self.read_keys();
    }

    /// Computes the heads anew. A caller that changes the key of an item must call this.
    pub(super) fn read_keys(&mut self) {
        let (Some(first), Some(last)) = (self.first(), self.last()) else { return };
        self.shared = first.key().iter().zip(last.key()).take_while(|(a, b)| a == b).count();
        for (place, item) in self.heads.iter_mut().zip(&self.items) {
            *place = head(item.key(), self.shared);
        }
    }

    /// Whether a search finds each item.
    pub(super) fn finds_all(&self) -> bool {
        self.iter().enumerate().all(|(at, item)| self.position(item.key()) == Ok(at))
    }
}

impl<T, const MAX: usize> Deref for Items<T, MAX> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items
    }
}

impl<T, const MAX: usize> DerefMut for Items<T, MAX> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items
    }
}

/// Missing bytes count as zeros, so a greater key never has a smaller head.
fn head(key: &[u8], shared: usize) -> u32 {
    let byte = |at: usize| u32::from(key.get(shared + at).copied().unwrap_or(0));
    byte(0) << 24 | byte(1) << 16 | byte(2) << 8 | byte(3)
}

/// The index of the first item for which `is_before` is false. It takes two linear passes: one over every eighth item,
/// one over the eight items there.
///
/// This compares more keys than a binary search, but the cache misses overlap, because no comparison waits for the one
/// before.
fn first_not<T>(items: &[T], is_before: impl Fn(&T) -> bool) -> usize {
    let mut at = 0;
    while items.get(at + STRIDE - 1).is_some_and(&is_before) {
        at += STRIDE;
    }
    while items.get(at).is_some_and(&is_before) {
        at += 1;
    }
    at
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// With ascending keys, the left part never changes again, so spare room would stay unused for ever.
    #[test]
    fn a_node_that_grows_at_its_end_leaves_no_spare_room_behind() {
        let mut left = Items::<(Arc<[u8]>, ()), 20>::new(Vec::new());
        for at in 0..20 {
            left.insert(usize::from(at), (Arc::from([7, at]), ()));
        }
        let right = left.split_off_growing(15);
        assert_eq!((left.len(), left.items.capacity()), (15, 15));
        assert_eq!((right.len(), right.items.capacity()), (5, 20));
        assert!(left.finds_all() && right.finds_all());
    }
}
