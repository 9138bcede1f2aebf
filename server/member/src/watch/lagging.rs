//! Watchers that are behind, in the order of their turns to read history.
//!
//! Clients take turns, however many watchers each has. Each turn also serves all other watchers that need the same part of
//! history. A watcher whose stream has no room gets no turn, so history is not read for a client that does not read.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use kvd_core::ids::Revision;

use super::hub::WatcherKey;
use crate::fair::{Flow, Queue, Ticket};

/// The cost of a turn. Every scan has the same limits on bytes and keys.
const TURN_COST: u64 = 1 << 20;

/// All lagging watchers.
#[derive(Debug, Default)]
pub(crate) struct Lagging {
    all: HashMap<WatcherKey, Behind>,
    /// Watchers whose stream has room, by the next revision that they need.
    ready: BTreeSet<(Revision, WatcherKey)>,
    /// The same watchers in the order of their turns.
    turns: Queue<(Revision, WatcherKey)>,
}

#[derive(Debug)]
struct Behind {
    flow: Flow,
    next: Revision,
    /// `None` while its stream has no room.
    ticket: Option<Ticket>,
}

impl Lagging {
    /// Adds or moves a watcher. Without room it waits for [`Lagging::have_room`].
    pub(crate) fn put(&mut self, key: WatcherKey, flow: Flow, next: Revision, has_room: bool) {
        self.remove(key);
        let ticket = has_room.then(|| {
            self.ready.insert((next, key));
            self.turns.push(flow, TURN_COST, (next, key))
        });
        self.all.insert(key, Behind { flow, next, ticket });
    }

    /// The stream of these watchers has room now.
    pub(crate) fn have_room(&mut self, keys: impl Iterator<Item = WatcherKey>) {
        let stuck = keys.filter_map(|key| match self.all.get(&key)? {
            Behind { flow, next, ticket: None } => Some((*next, key, *flow)),
            _ => None,
        });
        let mut stuck: Vec<_> = stuck.collect();
        stuck.sort_unstable_by_key(|(next, key, _)| (*next, *key));
        for (next, key, flow) in stuck {
            self.put(key, flow, next, true);
        }
    }

    /// Takes out watchers with room that need no revision before this one.
    pub(crate) fn take_near(&mut self, from: Revision, max: usize) -> Vec<(WatcherKey, Revision)> {
        self.take(from..Revision(i64::MAX), max)
    }

    /// Takes a watcher out.
    pub(crate) fn remove(&mut self, key: WatcherKey) {
        if let Some(Behind { next, ticket: Some(ticket), .. }) = self.all.remove(&key) {
            self.ready.remove(&(next, key));
            self.turns.remove(ticket);
        }
    }

    /// Takes out the watcher with the next turn, together with the others that need the next `span` revisions from
    /// there; at most `max` watchers.
    pub(crate) fn take_turn(&mut self, span: i64, max: usize) -> Vec<(WatcherKey, Revision)> {
        let Some((_, (first, owner))) = self.turns.pop() else { return Vec::new() };
        self.remove(owner);
        let mut turn = vec![(owner, first)];
        turn.extend(self.take(first..Revision(first.0.saturating_add(span)), max - 1));
        turn
    }

    fn take(&mut self, needs: Range<Revision>, max: usize) -> Vec<(WatcherKey, Revision)> {
        let ready =
            self.ready.range((needs.start, WatcherKey::FIRST)..(needs.end, WatcherKey::FIRST));
        let taken: Vec<_> = ready.take(max).map(|(next, key)| (*key, *next)).collect();
        for (key, _) in &taken {
            self.remove(*key);
        }
        taken
    }

    /// Whether a watcher has something to read and room for it.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The next revision that the slowest watcher needs.
    pub(crate) fn furthest(&self) -> Option<Revision> {
        self.all.values().map(|behind| behind.next).min()
    }

    /// The number of lagging watchers.
    pub(crate) fn count(&self) -> usize {
        self.all.len()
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
        lagging.put(key(1), Flow::OWN, Revision(500), true);
        lagging.put(key(2), Flow::OWN, Revision(10), true);
        lagging.put(key(3), Flow::OWN, Revision(510), true);
        lagging.put(key(4), Flow::OWN, Revision(505), false);
        let turn = lagging.take_turn(100, 8);
        assert_eq!(turn, [(key(1), Revision(500)), (key(3), Revision(510))]);
        // Watcher 1 needs more, and goes to the end of the queue.
        lagging.put(key(1), Flow::OWN, Revision(600), true);
        assert_eq!(lagging.take_turn(100, 8), [(key(2), Revision(10))]);
        assert_eq!(lagging.take_turn(100, 8), [(key(1), Revision(600))]);
        assert!(lagging.take_turn(100, 8).is_empty() && !lagging.is_waiting());
        lagging.have_room([key(4)].into_iter());
        assert_eq!(lagging.take_turn(100, 8), [(key(4), Revision(505))]);
    }

    #[test]
    fn a_client_with_many_watchers_gets_no_more_turns_than_another() {
        let (mut lagging, other) = (Lagging::default(), Flow::of(Some("other"), None));
        for number in 1..1000 {
            lagging.put(key(number), Flow::OWN, Revision(1000 * number.cast_signed()), true);
        }
        let mut turns = 0;
        lagging.put(key(0), other, Revision(1), true);
        for _ in 0..100 {
            if lagging.take_turn(100, 8) == [(key(0), Revision(1))] {
                turns += 1;
                lagging.put(key(0), other, Revision(1), true);
            }
        }
        assert!((40..=50).contains(&turns), "{turns}");
    }
}
