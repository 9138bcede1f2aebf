//! Watchers that are behind, in the order of their turns to read history.
//!
//! Turns are first come, first served, and each turn also serves all other watchers that need the same part of history.
//! A watcher whose stream has no room gets no turn, so history is not read for a client that does not read.

use std::collections::{BTreeSet, HashMap, VecDeque};

use kvd_core::ids::Revision;

use super::hub::WatcherKey;

/// All lagging watchers.
#[derive(Debug, Default)]
pub(crate) struct Lagging {
    /// The next revision that each needs, and whether its stream has room.
    next: HashMap<WatcherKey, (Revision, bool)>,
    /// Watchers whose stream has room, by the next revision that they need.
    ready: BTreeSet<(Revision, WatcherKey)>,
    /// The order of turns. Some entries are outdated: the watcher is gone or its stream has no room.
    turns: VecDeque<WatcherKey>,
}

impl Lagging {
    /// Adds or moves a watcher. Without room it waits for [`Lagging::have_room`].
    pub(crate) fn put(&mut self, key: WatcherKey, next: Revision, has_room: bool) {
        self.remove(key);
        self.next.insert(key, (next, has_room));
        if has_room {
            self.ready.insert((next, key));
            self.turns.push_back(key);
        }
    }

    /// The stream of these watchers has room now.
    pub(crate) fn have_room(&mut self, keys: impl Iterator<Item = WatcherKey>) {
        let stuck = keys.filter_map(|key| match self.next.get(&key) {
            Some((next, false)) => Some((*next, key)),
            _ => None,
        });
        let mut stuck: Vec<_> = stuck.collect();
        stuck.sort_unstable();
        for (next, key) in stuck {
            self.put(key, next, true);
        }
    }

    /// Takes out watchers with room that need no revision before this one.
    pub(crate) fn take_near(&mut self, from: Revision, max: usize) -> Vec<(WatcherKey, Revision)> {
        let near = self.ready.range((from, WatcherKey::FIRST)..).take(max).copied();
        let near: Vec<_> = near.collect();
        for (next, key) in &near {
            self.next.remove(key);
            self.ready.remove(&(*next, *key));
        }
        near.into_iter().map(|(next, key)| (key, next)).collect()
    }

    /// Takes a watcher out.
    pub(crate) fn remove(&mut self, key: WatcherKey) {
        if let Some((next, true)) = self.next.remove(&key) {
            self.ready.remove(&(next, key));
        }
        // Outdated turns are skipped when they come up, but they must not pile up.
        if self.turns.len() > 64 + 2 * self.ready.len() {
            let ready = &self.ready;
            let next = &self.next;
            self.turns.retain(|key| {
                next.get(key).is_some_and(|(revision, _)| ready.contains(&(*revision, *key)))
            });
        }
    }

    /// Takes out the watcher with the next turn, together with the others that need the next `span` revisions from
    /// there; at most `max` watchers.
    pub(crate) fn take_turn(&mut self, span: i64, max: usize) -> Vec<(WatcherKey, Revision)> {
        let (owner, first) = loop {
            let Some(key) = self.turns.pop_front() else { return Vec::new() };
            if let Some((next, true)) = self.next.get(&key) {
                break (key, *next);
            }
        };
        let to = Revision(first.0.saturating_add(span));
        let from = (first, WatcherKey::FIRST);
        let along: Vec<_> =
            self.ready.range(from..(to, WatcherKey::FIRST)).take(max).copied().collect();
        if !along.contains(&(first, owner)) {
            self.turns.push_front(owner);
        }
        for (next, key) in &along {
            self.next.remove(key);
            self.ready.remove(&(*next, *key));
        }
        along.into_iter().map(|(next, key)| (key, next)).collect()
    }

    /// Whether a watcher has something to read and room for it.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The next revision that the slowest watcher needs.
    pub(crate) fn furthest(&self) -> Option<Revision> {
        self.next.values().map(|(next, _)| *next).min()
    }

    /// The number of lagging watchers.
    pub(crate) fn count(&self) -> usize {
        self.next.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> WatcherKey {
        WatcherKey(number)
    }

    #[test]
    fn a_turn_also_serves_watchers_that_need_the_same_history() {
        let mut lagging = Lagging::default();
        lagging.put(key(1), Revision(500), true);
        lagging.put(key(2), Revision(10), true);
        lagging.put(key(3), Revision(510), true);
        lagging.put(key(4), Revision(505), false);
        let turn = lagging.take_turn(100, 8);
        assert_eq!(turn, [(key(1), Revision(500)), (key(3), Revision(510))]);
        // Watcher 1 needs more, and goes to the end of the queue.
        lagging.put(key(1), Revision(600), true);
        assert_eq!(lagging.take_turn(100, 8), [(key(2), Revision(10))]);
        assert_eq!(lagging.take_turn(100, 8), [(key(1), Revision(600))]);
        assert!(lagging.take_turn(100, 8).is_empty() && !lagging.is_waiting());
        lagging.have_room([key(4)].into_iter());
        assert_eq!(lagging.take_turn(100, 8), [(key(4), Revision(505))]);
    }

    #[test]
    fn turns_do_not_pile_up() {
        let mut lagging = Lagging::default();
        for _ in 0..10_000 {
            lagging.put(key(7), Revision(1), true);
        }
        assert!(lagging.turns.len() < 100, "{}", lagging.turns.len());
        assert_eq!(lagging.take_turn(1, 8), [(key(7), Revision(1))]);
        assert!(lagging.take_turn(1, 8).is_empty());
    }
}
