//! A map of limited size that keeps its heaviest entries ("Space-Saving", Metwally et al. 2005, with evictions in bulk).
//!
//! A full table drops its lighter half, and new entries begin with the rank of the heaviest dropped one. So an entry with
//! more than `2 / capacity` of all weight stays, however many others come and go. Its value is never too high; it lacks
//! what was counted before its last eviction.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

/// The bytes of a client or a prefix. All periods in which it occurs can share them.
pub(super) type Name = Arc<[u8]>;

#[derive(Debug)]
pub(super) struct Entry<T> {
    pub(super) hash: u64,
    pub(super) name: Name,
    /// The lowest ranks are evicted.
    pub(super) rank: u64,
    pub(super) value: T,
}

#[derive(Debug)]
pub(super) struct Table<T> {
    capacity: usize,
    entries: Vec<Entry<T>>,
    /// The index in `entries` for each hash.
    places: HashMap<u64, usize, BuildHasherDefault<Hashed>>,
    /// The highest rank that was evicted.
    floor: u64,
}

impl<T: Default> Table<T> {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, entries: Vec::new(), places: HashMap::default(), floor: 0 }
    }

    /// The entry with this hash, which is made if there is none.
    pub(super) fn entry(&mut self, hash: u64, name: impl FnOnce() -> Name) -> &mut Entry<T> {
        let place = match self.places.get(&hash) {
            Some(place) => *place,
            None => self.insert(hash, name()),
        };
        &mut self.entries[place]
    }

    pub(super) fn get_mut(&mut self, hash: u64) -> Option<&mut Entry<T>> {
        self.entries.get_mut(*self.places.get(&hash)?)
    }

    pub(super) fn remove(&mut self, hash: u64) {
        let Some(place) = self.places.remove(&hash) else { return };
        self.entries.swap_remove(place);
        if let Some(moved) = self.entries.get(place) {
            self.places.insert(moved.hash, place);
        }
    }

    pub(super) fn entries(&self) -> &[Entry<T>] {
        &self.entries
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries.iter_mut().map(|entry| &mut entry.value)
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.places.clear();
        self.floor = 0;
    }

    fn insert(&mut self, hash: u64, name: Name) -> usize {
        if self.entries.len() >= self.capacity {
            let kept = self.capacity / 2;
            self.floor =
                self.entries.select_nth_unstable_by_key(kept, |it| Reverse(it.rank)).1.rank;
            self.entries.truncate(kept);
            self.places.clear();
            self.places.extend(self.entries.iter().enumerate().map(|(at, it)| (it.hash, at)));
        }
        self.places.insert(hash, self.entries.len());
        self.entries.push(Entry { hash, name, rank: self.floor, value: T::default() });
        self.entries.len() - 1
    }
}

/// The heaviest items, in no order.
pub(super) fn heaviest<T>(mut items: Vec<T>, count: usize, weight: impl Fn(&T) -> u64) -> Vec<T> {
    if items.len() > count {
        items.select_nth_unstable_by_key(count, |item| Reverse(weight(item)));
        items.truncate(count);
    }
    items
}

/// Passes on a key that is a hash already.
#[derive(Default)]
struct Hashed(u64);

impl Hasher for Hashed {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}
