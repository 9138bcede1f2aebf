//! What is counted, and the one measure by which clients and prefixes are ranked.

/// The cost of a request apart from its bytes and keys. A small put takes as long as so many bytes of a large one.
pub const CALL_COST: u64 = 2 << 10;

/// The cost of each key that a request visits, and of each event.
pub const KEY_COST: u64 = 128;

/// The cost of an open watch for each second: eight idle watches count as one small request a second.
pub const WATCH_COST: u64 = CALL_COST / 8;

/// The load of a request, or of a part of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charge {
    /// Calls, and requests within streams.
    pub requests: u64,
    /// Bytes of requests.
    pub bytes_in: u64,
    /// Bytes of responses.
    pub bytes_out: u64,
    /// Requests that ended with an error.
    pub refusals: u64,
    /// Microseconds of waiting for a turn or for memory.
    pub waiting_us: u64,
    /// Keys that were visited, and events that were sent.
    pub keys: u64,
    /// Puts, deletes and transactions that were applied.
    pub writes: u64,
}

/// A sum of charges. The fields are those of [`Charge`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "Charge describes them")]
pub struct Usage {
    pub requests: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub refusals: u64,
    pub waiting_us: u64,
    pub writes: u64,
    /// The bytes, plus [`CALL_COST`], [`KEY_COST`] and [`WATCH_COST`] for each request, key and open watch.
    pub cost: u64,
}

impl From<&Charge> for Usage {
    fn from(charge: &Charge) -> Self {
        let Charge { requests, bytes_in, bytes_out, refusals, waiting_us, keys, writes } = *charge;
        let cost = (bytes_in.saturating_add(bytes_out))
            .saturating_add(requests.saturating_mul(CALL_COST))
            .saturating_add(keys.saturating_mul(KEY_COST));
        Self { requests, bytes_in, bytes_out, refusals, waiting_us, writes, cost }
    }
}

impl Usage {
    /// The usage of watches that stay open for this time.
    pub(super) fn of_watches(watches: u64, ms: u64) -> Self {
        Self {
            cost: watches.saturating_mul(ms).saturating_mul(WATCH_COST) / 1000,
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.bytes_in = self.bytes_in.saturating_add(other.bytes_in);
        self.bytes_out = self.bytes_out.saturating_add(other.bytes_out);
        self.refusals = self.refusals.saturating_add(other.refusals);
        self.waiting_us = self.waiting_us.saturating_add(other.waiting_us);
        self.writes = self.writes.saturating_add(other.writes);
        self.cost = self.cost.saturating_add(other.cost);
    }

    pub(super) fn times(&self, factor: u64) -> Self {
        let Self { requests, bytes_in, bytes_out, refusals, waiting_us, writes, cost } = *self;
        let [requests, bytes_in, bytes_out, refusals, waiting_us, writes, cost] =
            [requests, bytes_in, bytes_out, refusals, waiting_us, writes, cost]
                .map(|it| it.saturating_mul(factor));
        Self { requests, bytes_in, bytes_out, refusals, waiting_us, writes, cost }
    }
}

/// Finds the candidate with more than half of all weight (Boyer and Moore's majority vote). The votes pass only once, so
/// it can miss a narrow majority.
#[derive(Clone, Debug)]
pub struct Majority<T> {
    leader: Option<T>,
    lead: u64,
    /// The leader's weight since it took the lead. Without a majority, any candidate can end as the leader.
    weight: u64,
}

impl<T> Default for Majority<T> {
    fn default() -> Self {
        Self { leader: None, lead: 0, weight: 0 }
    }
}

impl<T: Clone + PartialEq> Majority<T> {
    /// Counts a vote.
    pub fn vote(&mut self, candidate: &T, weight: u64) {
        self.count(candidate, weight, weight);
    }

    pub(super) fn add(&mut self, other: &Self) {
        if let Some(leader) = &other.leader {
            self.count(leader, other.lead, other.weight);
        }
    }

    fn count(&mut self, candidate: &T, lead: u64, weight: u64) {
        if self.leader.as_ref() == Some(candidate) {
            self.lead = self.lead.saturating_add(lead);
            self.weight = self.weight.saturating_add(weight);
        } else if self.leader.is_none() || lead > self.lead {
            *self = Self { leader: Some(candidate.clone()), lead: lead - self.lead, weight };
        } else {
            self.lead -= lead;
        }
    }

    /// The candidate that is known to have more than half of this total, which includes abstentions.
    pub fn winner(&self, total: u64) -> Option<&T> {
        self.leader.as_ref().filter(|_| self.weight > total / 2)
    }
}
