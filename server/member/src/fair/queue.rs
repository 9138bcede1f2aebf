//! The order of turns: weighted fair queueing, on one level each for users, their connections, and kinds of keys.
//!
//! Each branch of a level has a start, which grows by the cost of all that the branch was served. The waiting branch whose
//! next item would finish first is next, so a cheap request overtakes a thousand expensive ones that came just before it.
//! A branch that had nothing waiting starts at the level's clock, so it cannot save up turns.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kvd_core::mutants::{Mutant, active};

use super::Flow;

/// Items that wait, in a fair order.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    root: Level<T>,
    pushed: u64,
}

/// Names an item of a queue. The tickets of a flow follow each other, in the order of their items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    pub(crate) flow: Flow,
    number: u64,
}

impl Ticket {
    /// All tickets that a flow can have.
    pub(super) fn all_of(flow: Flow) -> RangeInclusive<Self> {
        Self { flow, number: 0 }..=Self { flow, number: u64::MAX }
    }
}

#[derive(Debug)]
struct Level<T> {
    /// Only the last level has items: each with its cost, by the number of its ticket.
    items: BTreeMap<u64, (u64, T)>,
    branches: BTreeMap<u64, Box<Branch<T>>>,
    /// The names of the branches with items, in the order of their turns.
    waiting: BTreeMap<Place, u64>,
    /// The others, until the clock reaches their start. Otherwise a client could shed the cost of a request by waiting for
    /// its answer.
    resting: BTreeMap<Place, u64>,
    /// The start that each waiting branch would have if all were served at the same time.
    clock: u64,
    /// Counts the places that were given out.
    placed: u64,
}

/// A branch's start plus the cost of its next item, and a number that orders equal ones by their age.
type Place = (u64, u64);

#[derive(Debug)]
struct Branch<T> {
    start: u64,
    place: Place,
    level: Level<T>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { root: Level::new(), pushed: 0 }
    }
}

impl<T> Queue<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.root.is_empty()
    }

    /// Adds an item behind the others of its flow. The flow pays the cost when the item is served.
    pub(crate) fn push(&mut self, flow: Flow, cost: u64, item: T) -> Ticket {
        let flow = if active(Mutant::FirstComeFirstServed) { Flow::default() } else { flow };
        self.pushed += 1;
        let number = self.pushed;
        self.root.change(&flow.0, 0, |items| items.insert(number, (cost, item)));
        Ticket { flow, number }
    }

    /// The item that is next.
    pub(crate) fn peek(&self) -> Option<&T> {
        self.next().map(|(_, (_, item))| item)
    }

    /// Serves the item that is next.
    pub(crate) fn pop(&mut self) -> Option<(Ticket, T)> {
        let (ticket, &(cost, _)) = self.next()?;
        Some((ticket, self.take(ticket, cost)?))
    }

    /// Takes an item out at no cost, unless it was served.
    pub(crate) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        // Each read removes its ticket after it was served, and `take` would build the ticket's branches to look for it.
        if self.is_empty() {
            return None;
        }
        self.take(ticket, 0)
    }

    /// Lets a flow pay a cost that was unknown when its item was served.
    pub(crate) fn charge(&mut self, flow: Flow, cost: u64) {
        if !self.is_empty() {
            self.root.change(&flow.0, cost, |_| ());
        }
    }

    fn take(&mut self, ticket: Ticket, cost: u64) -> Option<T> {
        let taken = self.root.change(&ticket.flow.0, cost, |items| items.remove(&ticket.number));
        taken.map(|(_, item)| item)
    }

    fn next(&self) -> Option<(Ticket, &(u64, T))> {
        let (mut level, mut flow) = (&self.root, Flow::default());
        for name in &mut flow.0 {
            *name = *level.waiting.first_key_value()?.1;
            level = &level.branches.get(name)?.level;
        }
        let (&number, item) = level.items.first_key_value()?;
        Some((Ticket { flow, number }, item))
    }
}

impl<T> Level<T> {
    const fn new() -> Self {
        Self {
            items: BTreeMap::new(),
            branches: BTreeMap::new(),
            waiting: BTreeMap::new(),
            resting: BTreeMap::new(),
            clock: 0,
            placed: 0,
        }
    }

    fn is_empty(&self) -> bool {
        self.items.is_empty() && self.waiting.is_empty()
    }

    /// The finish and the branch that is next.
    fn first(&self) -> Option<(u64, &Branch<T>)> {
        let (&(finish, _), name) = self.waiting.first_key_value()?;
        Some((finish, self.branches.get(name)?))
    }

    /// The cost of the item that is next; zero if there is none.
    fn next_cost(&self) -> u64 {
        match self.items.first_key_value() {
            Some((_, (cost, _))) => *cost,
            None => self.first().map_or(0, |(finish, branch)| finish - branch.start),
        }
    }

    /// Changes the items at the end of a path. Each branch on the way pays the cost.
    fn change<R>(
        &mut self,
        path: &[u64],
        cost: u64,
        change: impl FnOnce(&mut BTreeMap<u64, (u64, T)>) -> R,
    ) -> R {
        let Some((&name, rest)) = path.split_first() else { return change(&mut self.items) };
        let branch = self.branches.entry(name).or_insert_with(|| {
            self.placed += 1;
            Box::new(Branch {
                start: self.clock,
                place: (self.clock, self.placed),
                level: Self::new(),
            })
        });
        let before = if branch.level.is_empty() { &mut self.resting } else { &mut self.waiting };
        before.remove(&branch.place);
        let result = branch.level.change(rest, cost, change);
        if cost > 0 {
            self.placed += 1;
            (branch.start, branch.place.1) = (branch.start.saturating_add(cost), self.placed);
            // The clock also runs if only new branches are served, or they would keep an old one waiting for ever.
            self.clock = self.clock.saturating_add(cost.div_ceil(self.waiting.len() as u64 + 1));
        }
        branch.place.0 = branch.start.saturating_add(branch.level.next_cost());
        let after = if branch.level.is_empty() { &mut self.resting } else { &mut self.waiting };
        after.insert(branch.place, name);
        self.forget();
        result
    }

    /// Forgets the branches that owe nothing to a waiting one.
    fn forget(&mut self) {
        if self.waiting.is_empty() {
            return *self = Self::new();
        }
        while let Some(oldest) = self.resting.first_entry().filter(|it| it.key().0 <= self.clock) {
            self.branches.remove(&oldest.remove());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cheap_request_overtakes_expensive_ones_of_many_connections() {
        let mut queue = Queue::default();
        for connection in 0..1000 {
            queue.push(Flow([0, connection, 0]), 1 << 20, false);
        }
        queue.pop();
        queue.push(Flow([0, 1000, 0]), 1 << 10, true);
        assert_eq!(queue.peek(), Some(&true));
    }

    /// Clients that always have requests waiting: a flow, the cost of a request, and how many wait. Returns the percentage
    /// of the cost that each is served.
    fn shares(clients: &[([u64; 3], u64, usize)]) -> Vec<u64> {
        let mut queue = Queue::default();
        for (client, &(flow, cost, count)) in clients.iter().enumerate() {
            for _ in 0..count {
                queue.push(Flow(flow), cost, client);
            }
        }
        let mut served = vec![0; clients.len()];
        for _ in 0..20_000 {
            let (Ticket { flow, .. }, client) = queue.pop().unwrap();
            served[client] += clients[client].1;
            queue.push(flow, clients[client].1, client);
        }
        let all: u64 = served.iter().sum();
        served.iter().map(|one| (one * 100 + all / 2) / all).collect()
    }

    #[test]
    fn clients_share_by_cost_whatever_they_queue() {
        assert_eq!(shares(&[([0, 1, 0], 100, 3000), ([0, 2, 0], 100, 1)]), [50, 50]);
        assert_eq!(shares(&[([0, 1, 0], 5000, 1), ([0, 2, 0], 100, 3000)]), [50, 50]);
    }

    #[test]
    fn users_come_before_connections_and_these_before_kinds() {
        let flows = [[1, 1, 0], [2, 2, 0], [2, 3, 1], [2, 3, 2], [2, 3, 3], [2, 3, 4], [2, 3, 5]];
        assert_eq!(shares(&flows.map(|flow| (flow, 100, 9))), [50, 25, 5, 5, 5, 5, 5]);
    }

    #[test]
    fn a_newcomer_waits_for_one_item_at_most_and_a_flow_keeps_its_order() {
        let mut queue = Queue::default();
        for number in 0..1000 {
            queue.push(Flow([0, 1, 0]), 1000, Some(number));
        }
        let mut served = Vec::new();
        for _ in 0..100 {
            served.extend((0..5).filter_map(|_| queue.pop()?.1));
            queue.push(Flow([0, 2, 0]), 100, None);
            let before: Vec<_> = std::iter::from_fn(|| queue.pop()?.1).collect();
            assert!(before.len() <= 1, "{before:?}");
            served.extend(before);
        }
        assert!(served.iter().copied().eq(0..served.len()));
    }

    #[test]
    fn ever_new_flows_starve_no_other_and_are_forgotten() {
        let (mut queue, mut old) = (Queue::default(), 0);
        queue.push(Flow([0, 0, 0]), 100, true);
        for kind in 1..10_000 {
            queue.push(Flow([0, 0, kind]), 100, false);
            while kind > 9 && queue.pop().unwrap().1 {
                old += 1;
                queue.push(Flow([0, 0, 0]), 100, true);
            }
        }
        assert!(old > 500, "{old}");
        assert!(queue.root.branches[&0].level.branches[&0].level.branches.len() < 50);
    }

    #[test]
    fn a_cost_may_be_paid_afterwards_and_a_removed_item_has_none() {
        let (mut queue, first, second) = (Queue::default(), Flow([1, 0, 0]), Flow([2, 0, 0]));
        let tickets = [(first, 'a'), (first, 'b'), (first, 'c'), (second, 'x'), (second, 'y')]
            .map(|(flow, item)| queue.push(flow, 1, item));
        assert_eq!([queue.remove(tickets[0]), queue.remove(tickets[0])], [Some('a'), None]);
        assert_eq!(queue.pop(), Some((tickets[1], 'b')));
        queue.charge(first, 1000);
        let rest: String = std::iter::from_fn(|| Some(queue.pop()?.1)).collect();
        assert_eq!(rest, "xyc");
        assert!(queue.is_empty() && queue.root.branches.is_empty());
    }
}
