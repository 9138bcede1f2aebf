//! When leases end, by the clock of one member; the caller passes the time in.
//!
//! Every member follows all leases, in the order in which entries are applied, so a new leader needs no preparation.
//! Two guarantees hold whichever member leads or led before. No lease ends before its time to live has passed since the
//! last acknowledged renewal. And it ends at most one election timeout after that, unless this member has started or
//! received a snapshot since: then the lease can end later, by as much as its recorded remaining time was out of date.
//!
//! ```text
//! renewal proposed here    deadline = applied here + TTL
//! proposed by another      deadline = applied here + TTL + election timeout
//! started, snapshot        deadline = now + recorded remaining time + election timeout
//! recorded by another      deadline = at most that, counted from when the record was applied here
//! renewed without the log  a new leader's deadline = at least the time of the last such renewal + TTL
//! no leader for long       every deadline moves by that time, at most to that of a renewal now
//! ```
//!
//! Because the other members add an election timeout, a leader can renew a lease without the log for one election
//! timeout after it *proposed* a renewal that was committed. Every other member applied that renewal after it was
//! proposed, so its deadline is later than any that the leader granted meanwhile.
//!
//! While the disks stall, a leader renews without the log for longer. Its caller tells a quorum the time, and each new
//! leader allows for it. A recorded remaining time would hide such a renewal from a member that restarts, so a lease
//! that has one always needs the log.
//!
//! This module doesn't know which member leads, and proposes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use crate::ids::{Index, LeaseId};
use crate::lease::table::{LeaseChange, LeaseTerms};
use crate::mutants::{Mutant, active};

#[cfg(test)]
mod tests;

/// If a lease still exists this long after an attempt to end it, it is tried again.
const RETRY_MS: u64 = 3_000;

/// See the module. Times are milliseconds since a start that the caller chooses.
#[derive(Debug)]
pub struct Deadlines {
    election_ms: u64,
    leases: BTreeMap<LeaseId, Due>,
    /// Every lease by its deadline; leases that are being ended by the time of the next attempt.
    queue: BTreeSet<(u64, LeaseId)>,
    /// Leases that are being ended, with the time of the next attempt.
    ending: BTreeMap<LeaseId, u64>,
    /// Leases with a renewal in the log that is not yet complete: they must not be ended meanwhile.
    renewing: BTreeSet<LeaseId>,
    /// Leases whose remaining time is being recorded.
    noting: BTreeSet<LeaseId>,
    /// The deadlines allow for all renewals without the log before this time.
    allowed_until: u64,
}

/// One lease. There can be a million in memory, so every field counts.
#[derive(Debug)]
struct Due {
    deadline: u64,
    /// Until this time the lease can be renewed without the log.
    fresh_until: u64,
    granted_at: Index,
    ttl_seconds: i64,
}

/// The state of a lease at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The lease doesn't exist.
    Unknown,
    /// The lease has expired, but is not ended yet. It can't be renewed any more.
    Overdue,
    /// The lease is alive, and a renewal needs no log entry.
    Fresh,
    /// The lease is alive, and a renewal needs a log entry.
    Due,
}

/// An expired lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// The lease.
    pub id: LeaseId,
    /// Index of its grant.
    pub granted_at: Index,
}

/// The remaining time of a lease at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    /// The lease.
    pub id: LeaseId,
    /// Index of its grant.
    pub granted_at: Index,
    /// The granted time to live in seconds.
    pub ttl_seconds: i64,
    /// Milliseconds left, at most the granted time; negative if the lease has expired.
    pub left_ms: i64,
    /// The lease was renewed since this member became the leader, so a client keeps it alive.
    pub kept_alive: bool,
}

impl Left {
    /// Seconds left, rounded towards zero, as clients are told.
    pub fn seconds(&self) -> i64 {
        self.left_ms / 1000
    }

    /// Seconds left, rounded up.
    pub fn seconds_up(&self) -> i64 {
        self.left_ms.max(0).unsigned_abs().div_ceil(1000).cast_signed()
    }
}

/// Leases and deadlines.
impl Deadlines {
    /// Starts without leases.
    pub fn new(election: Duration) -> Self {
        Self {
            election_ms: up(election),
            leases: BTreeMap::new(),
            queue: BTreeSet::new(),
            ending: BTreeMap::new(),
            renewing: BTreeSet::new(),
            noting: BTreeSet::new(),
            allowed_until: 0,
        }
    }

    /// Loads the leases of an opened or received state. This member doesn't know when they were last renewed.
    pub fn load(&mut self, leases: impl IntoIterator<Item = (LeaseId, LeaseTerms)>, now: Duration) {
        let renewing = std::mem::take(&mut self.renewing);
        let (noting, allowed_until) = (std::mem::take(&mut self.noting), up(now));
        *self = Self {
            renewing,
            noting,
            allowed_until,
            ..Self::new(Duration::from_millis(self.election_ms))
        };
        for (id, terms) in leases {
            let deadline = after(now, terms.left_seconds()).saturating_add(self.election_ms);
            self.insert(id, terms, deadline);
        }
    }

    /// Updates the deadlines after an entry was applied; `proposed_here` if this process proposed it.
    pub fn follow(&mut self, change: LeaseChange, now: Duration, proposed_here: bool) {
        let no_slack = proposed_here || active(Mutant::LeaseWithoutSlack);
        let slack = if no_slack { 0 } else { self.election_ms };
        match change {
            LeaseChange::Granted { id, terms } => {
                self.remove(id);
                self.insert(id, terms, after(now, terms.left_seconds()).saturating_add(slack));
            }
            LeaseChange::Renewed { id } => {
                if let Some(due) = self.leases.get_mut(&id) {
                    let deadline = after(now, due.ttl_seconds).saturating_add(slack);
                    if !proposed_here {
                        // Another member proposed it, so that member adds no election timeout, and doesn't know of
                        // renewals that this one grants without the log.
                        due.fresh_until = 0;
                        self.renewing.remove(&id);
                    }
                    self.set_deadline(id, deadline);
                }
            }
            // This member recorded it, and its own deadline is more exact than the record.
            LeaseChange::Noted { .. } if proposed_here => {}
            LeaseChange::Noted { id, seconds } => {
                let noted = after(now, seconds).saturating_add(slack);
                if self.leases.get(&id).is_some_and(|due| noted < due.deadline) {
                    self.set_deadline(id, noted);
                }
            }
            LeaseChange::Ended { id } => self.remove(id),
        }
    }

    /// Extends every lease by the time without a leader, because clients could not renew. A lease that was granted or
    /// renewed meanwhile, as far as this member knows, gets at most the deadline that a renewal now would give.
    pub fn forgive(&mut self, without_leader: Duration, now: Duration) {
        let longer = up(without_leader);
        let election_ms = self.election_ms;
        self.extend(|_, due| {
            let renewed = after(now, due.ttl_seconds).saturating_add(election_ms);
            due.deadline.saturating_add(longer).min(renewed)
        });
    }

    /// Allows for an earlier leader that renewed any lease without the log, so long ago. `noted` gives the recorded
    /// remaining seconds of a lease, which include such a renewal. Returns whether that is news.
    pub fn allow_for_unlogged(
        &mut self,
        age: Duration,
        now: Duration,
        noted: impl Fn(LeaseId) -> Option<i64>,
    ) -> bool {
        let renewed = now.saturating_sub(age);
        if down(renewed) <= self.allowed_until || active(Mutant::UnloggedForgotten) {
            return false;
        }
        self.allowed_until = up(renewed).saturating_add(1);
        self.extend(|id, due| match after(renewed, due.ttl_seconds) {
            later if later <= due.deadline => later,
            later => noted(id).map_or(later, |seconds| later.min(after(now, seconds))),
        });
        true
    }

    /// Moves each deadline to the given one, if that is later.
    fn extend(&mut self, later: impl Fn(LeaseId, &Due) -> u64) {
        for (id, due) in &mut self.leases {
            due.deadline = due.deadline.max(later(*id, due));
        }
        self.ending.clear();
        self.queue = self.leases.iter().map(|(id, due)| (due.deadline, *id)).collect();
    }

    /// Number of leases.
    pub fn count(&self) -> usize {
        self.leases.len()
    }

    /// The remaining time of a lease; `None` if it doesn't exist.
    pub fn left(&self, id: LeaseId, now: Duration) -> Option<Left> {
        self.leases.get(&id).map(|due| due.left(id, now))
    }

    /// The remaining time of up to `max` leases after this one, by id.
    pub fn page(&self, behind: Option<LeaseId>, max: usize, now: Duration) -> Vec<Left> {
        let start = behind.map_or(Bound::Unbounded, Bound::Excluded);
        let leases = self.leases.range((start, Bound::Unbounded));
        leases.take(max).map(|(id, due)| due.left(*id, now)).collect()
    }

    fn insert(&mut self, id: LeaseId, terms: LeaseTerms, deadline: u64) {
        let LeaseTerms { ttl_seconds, granted_at, .. } = terms;
        self.leases.insert(id, Due { deadline, fresh_until: 0, granted_at, ttl_seconds });
        self.queue.insert((deadline, id));
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some(due) = self.leases.remove(&id) {
            let place = self.ending.remove(&id).unwrap_or(due.deadline);
            self.queue.remove(&(place, id));
        }
    }

    /// Also cancels an attempt to end the lease.
    fn set_deadline(&mut self, id: LeaseId, deadline: u64) {
        if let Some(due) = self.leases.get_mut(&id) {
            let place = self.ending.remove(&id).unwrap_or(due.deadline);
            due.deadline = deadline;
            self.queue.remove(&(place, id));
            self.queue.insert((deadline, id));
        }
    }
}

/// Ending leases.
impl Deadlines {
    /// When the next lease must be ended, or tried again.
    pub fn next(&self) -> Option<Duration> {
        // This skips at most as many leases as one entry renews.
        let (place, _) = self.queue.iter().find(|(_, id)| !self.renewing.contains(id))?;
        Some(Duration::from_millis(*place))
    }

    /// Takes up to `max` expired leases, the earliest first. If a lease still exists after three seconds, it is
    /// returned again.
    pub fn take_overdue(&mut self, now: Duration, max: usize) -> Vec<Overdue> {
        let now = down(now);
        let due = self.queue.iter().take_while(|(place, _)| *place <= now);
        let taken: Vec<_> =
            due.filter(|(_, id)| !self.renewing.contains(id)).take(max).copied().collect();
        let retry = now.saturating_add(RETRY_MS);
        let mut overdue = Vec::with_capacity(taken.len());
        for (place, id) in taken {
            self.queue.remove(&(place, id));
            self.queue.insert((retry, id));
            self.ending.insert(id, retry);
            overdue.extend(self.leases.get(&id).map(|due| due.overdue(id)));
        }
        overdue
    }
}

/// Renewals, if this member leads.
impl Deadlines {
    /// The lease's state for a renewal that arrived at `arrived`.
    pub fn standing(&self, id: LeaseId, arrived: Duration, now: Duration) -> Standing {
        match self.leases.get(&id) {
            None => Standing::Unknown,
            Some(due) if due.deadline <= down(now) => Standing::Overdue,
            Some(due) if down(arrived) < due.fresh_until => Standing::Fresh,
            Some(_) => Standing::Due,
        }
    }

    /// Renews a fresh lease without the log and returns its granted seconds. The renewal must have arrived before a
    /// majority confirmed that this member leads.
    pub fn renew_fresh(&mut self, id: LeaseId, arrived: Duration, now: Duration) -> Option<i64> {
        if self.standing(id, arrived, now) != Standing::Fresh {
            return None;
        }
        let due = self.leases.get(&id)?;
        let (ttl_seconds, deadline) = (due.ttl_seconds, due.deadline);
        self.set_deadline(id, deadline.max(after(arrived, ttl_seconds)));
        Some(ttl_seconds)
    }

    /// Renews a living lease without the log, unless its remaining time is being recorded, and returns its granted
    /// seconds. The renewal counts only if no such time is recorded, and once a quorum knows when it was.
    pub fn renew_unlogged(&mut self, id: LeaseId, now: Duration) -> Option<i64> {
        let due = self.leases.get_mut(&id).filter(|due| due.deadline > down(now))?;
        if self.noting.contains(&id) {
            return None;
        }
        due.fresh_until = due.fresh_until.max(1);
        let (ttl_seconds, deadline) = (due.ttl_seconds, due.deadline);
        self.set_deadline(id, deadline.max(after(now, ttl_seconds)));
        Some(ttl_seconds)
    }

    /// Names the leases whose remaining time is read next, until the entry that records it is complete.
    pub fn set_noting(&mut self, ids: &[LeaseId]) {
        self.noting = ids.iter().copied().collect();
    }

    /// Call it before a renewal is proposed. Returns false if the lease has expired, and then it must not be proposed.
    /// Until [`Deadlines::end_renewal`] the lease is not ended.
    pub fn begin_renewal(&mut self, id: LeaseId, now: Duration) -> bool {
        let lives = self.leases.get(&id).is_none_or(|due| due.deadline > down(now));
        if lives {
            self.renewing.insert(id);
        }
        lives
    }

    /// Call it when that renewal is complete. `committed` is the time when it was proposed, if it was certainly
    /// committed.
    pub fn end_renewal(&mut self, id: LeaseId, committed: Option<Duration>) {
        // If not, another leader's renewal was applied after this one, and that leader wouldn't know of renewals
        // without the log.
        let is_newest = self.renewing.remove(&id);
        if let (true, Some(proposed), Some(due)) = (is_newest, committed, self.leases.get_mut(&id))
        {
            due.fresh_until = down(proposed).saturating_add(self.election_ms);
        }
    }
}

impl Due {
    fn overdue(&self, id: LeaseId) -> Overdue {
        Overdue { id, granted_at: self.granted_at }
    }

    fn left(&self, id: LeaseId, now: Duration) -> Left {
        let (deadline, now) = (self.deadline.cast_signed(), down(now).cast_signed());
        // The election timeout that other members add is not part of the lease's time.
        let left_ms = deadline.saturating_sub(now).min(self.ttl_seconds.saturating_mul(1000));
        Left {
            id,
            granted_at: self.granted_at,
            ttl_seconds: self.ttl_seconds,
            left_ms,
            kept_alive: self.fresh_until != 0,
        }
    }
}

/// The time `seconds` later, rounded up so that no lease ends early.
fn after(now: Duration, seconds: i64) -> u64 {
    let seconds = u64::try_from(seconds).unwrap_or(0);
    up(now).saturating_add(seconds.saturating_mul(1000))
}

fn up(time: Duration) -> u64 {
    let whole = down(time);
    whole.saturating_add(u64::from(Duration::from_millis(whole) < time))
}

fn down(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
