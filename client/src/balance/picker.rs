//! Chooses the endpoint to use.
//!
//! Each client has its own order of endpoints; the first one is its *home*. A client stays with one endpoint while that
//! serves, so that it keeps one connection and its serializable reads do not go back in time. If the endpoint fails,
//! the client moves to the endpoint that is likely to answer soonest, and returns home when its home has recovered. So
//! the clients of a cluster stay evenly spread, even after a member was down.
//!
//! The expected cost of an endpoint is a time: its remaining pause, the time to detect that it is silent, and its round
//! trip. The picker has no clock and no randomness of its own: both are passed in.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;

use super::Id;

/// Pause after the first failure; etcd's client pauses as long between attempts.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// Pause after many failures in a row, while no other endpoint is better.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time that it takes to detect that an endpoint is still silent.
const SILENCE: Duration = Duration::from_millis(700);
/// Extra cost of a learner, because it serves only some requests.
const LEARNER: Duration = Duration::from_secs(10);
/// Extra cost of each request in flight.
const IN_FLIGHT: Duration = Duration::from_micros(50);
/// After its home has recovered, a client returns at a random time within this limit, so that not all clients return at
/// once.
const HOMECOMING_MAX: Duration = Duration::from_secs(20);
/// Differences between round trips below this are chance.
const JITTER: Duration = Duration::from_micros(500);

/// The endpoints' records, in the client's order. Never empty.
#[derive(Debug)]
pub(crate) struct Picker {
    records: Vec<Record>,
    current: Id,
    /// When the client returns home, if its home stays healthy.
    homecoming: Option<Instant>,
    random: StdRng,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    id: Id,
    failures: u32,
    aside_until: Option<Instant>,
    /// Whether it left a request unanswered and has not answered since.
    silent: bool,
    learner: bool,
    round_trip: Duration,
}

/// The result of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Health {
    /// Whether the endpoint knows a leader.
    pub(crate) has_leader: bool,
    /// Whether the endpoint is a learner, which serves fewer requests.
    pub(crate) is_learner: bool,
    pub(crate) round_trip: Duration,
}

/// How an endpoint failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failing {
    /// It returned an error, or its connection broke.
    Spoke,
    /// It did not answer.
    Silent,
}

impl Picker {
    /// Starts with the first endpoint.
    pub(crate) fn new(order: Vec<Id>, random: StdRng) -> Option<Self> {
        let current = *order.first()?;
        let records = order.into_iter().map(Record::new).collect();
        Some(Self { records, current, homecoming: None, random })
    }

    /// The endpoint to use, and how long to wait before using it: zero unless all endpoints are paused.
    pub(crate) fn pick(&mut self, now: Instant, in_flight: impl Fn(Id) -> u32) -> (Id, Duration) {
        let cost = |record: &Record| {
            let in_flight = IN_FLIGHT.saturating_mul(in_flight(record.id));
            (!record.is_well(), record.cost(now).saturating_add(in_flight))
        };
        let is_well = self.record(self.current).is_some_and(|record| record.is_well());
        if !is_well && let Some(best) = self.records.iter().min_by_key(|record| cost(record)) {
            self.current = best.id;
        }
        (self.current, self.record(self.current).map_or(Duration::ZERO, |record| record.pause(now)))
    }

    /// Records that the endpoint answered a call.
    pub(crate) fn succeeded(&mut self, id: Id) {
        if let Some(record) = self.record_mut(id) {
            (record.failures, record.aside_until, record.silent) = (0, None, false);
        }
    }

    /// Records that the endpoint did not serve a call.
    pub(crate) fn failed(&mut self, id: Id, how: Failing, now: Instant) {
        // Random, so that clients that failed together do not retry together.
        let spread = self.random.random_range(0.9..1.1);
        if id == self.home() {
            self.homecoming = None;
        }
        if let Some(record) = self.record_mut(id) {
            record.silent |= how == Failing::Silent;
            // Calls that fail together count once. Otherwise a busy client would begin with the longest pause.
            if !record.pause(now).is_zero() {
                return;
            }
            let doubled = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(record.failures));
            record.failures = record.failures.saturating_add(1);
            record.aside_until = Some(now + doubled.min(PAUSE_MAX).mul_f64(spread));
        }
    }

    /// Records the result of a health check; `None` if the endpoint did not answer.
    pub(crate) fn examined(&mut self, id: Id, health: Option<Health>, now: Instant) {
        match health {
            Some(health) if health.has_leader => {
                self.succeeded(id);
                if let Some(record) = self.record_mut(id) {
                    (record.learner, record.round_trip) = (health.is_learner, health.round_trip);
                }
            }
            Some(_) => self.failed(id, Failing::Spoke, now),
            None => self.failed(id, Failing::Silent, now),
        }
    }

    /// The endpoints to check: all that failed, and the home of a client that is elsewhere.
    pub(crate) fn to_examine(&self) -> Vec<Id> {
        let away = self.current != self.home();
        let examined = self.records.iter().enumerate();
        examined
            .filter(|(at, record)| !record.is_well() || (away && *at == 0))
            .map(|(_, record)| record.id)
            .collect()
    }

    /// Returns home when it is time.
    pub(crate) fn come_home(&mut self, now: Instant) {
        let home = self.home();
        let is_well = self.record(home).is_some_and(|record| record.is_well());
        if self.current == home || !is_well {
            self.homecoming = None;
            return;
        }
        let wait = HOMECOMING_MAX.mul_f64(self.random.random_range(0.05..1.0));
        if now >= *self.homecoming.get_or_insert(now + wait) {
            (self.homecoming, self.current) = (None, home);
        }
    }

    /// Makes a near endpoint the home, and goes there. Among those that are about as near as the nearest one, the
    /// client's own order decides, so that clients stay spread and do not move back and forth.
    pub(crate) fn move_nearer(&mut self, round_trips: &BTreeMap<Id, Duration>) {
        let Some(nearest) = round_trips.values().min() else { return };
        let limit = nearest.mul_f64(1.5) + JITTER;
        let is_near = |record: &Record| round_trips.get(&record.id).is_some_and(|it| *it <= limit);
        if let Some(at) = self.records.iter().position(is_near) {
            self.records[..=at].rotate_right(1);
            self.current = self.home();
        }
    }

    /// Replaces the endpoints. Records of endpoints that stay are kept; new endpoints are inserted at random positions.
    pub(crate) fn replace(&mut self, ids: &[Id]) {
        self.records.retain(|record| ids.contains(&record.id));
        for id in ids {
            if self.record(*id).is_none() {
                let at = self.random.random_range(0..=self.records.len());
                self.records.insert(at, Record::new(*id));
            }
        }
        if self.record(self.current).is_none() {
            self.current = self.home();
        }
    }

    /// The endpoint in use.
    pub(crate) fn current(&self) -> Id {
        self.current
    }

    fn home(&self) -> Id {
        self.records.first().map_or(self.current, |record| record.id)
    }

    fn record(&self, id: Id) -> Option<&Record> {
        self.records.iter().find(|record| record.id == id)
    }

    fn record_mut(&mut self, id: Id) -> Option<&mut Record> {
        self.records.iter_mut().find(|record| record.id == id)
    }
}

impl Record {
    fn new(id: Id) -> Self {
        Self {
            id,
            failures: 0,
            aside_until: None,
            silent: false,
            learner: false,
            round_trip: Duration::ZERO,
        }
    }

    fn is_well(&self) -> bool {
        self.failures == 0 && !self.learner
    }

    fn pause(&self, now: Instant) -> Duration {
        self.aside_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now))
    }

    fn cost(&self, now: Instant) -> Duration {
        let silence = if self.silent { SILENCE } else { Duration::ZERO };
        let learner = if self.learner { LEARNER } else { Duration::ZERO };
        self.pause(now) + silence + learner + self.round_trip
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::SeedableRng;

    use super::*;

    const WELL: Option<Health> =
        Some(Health { has_leader: true, is_learner: false, round_trip: Duration::from_millis(1) });

    fn picker(endpoints: u64, seed: u64) -> Picker {
        let order = (0..endpoints).map(Id).collect();
        Picker::new(order, StdRng::seed_from_u64(seed)).expect("there are endpoints")
    }

    fn pick(picker: &mut Picker, now: Instant) -> (u64, Duration) {
        let (id, pause) = picker.pick(now, |_| 0);
        (id.0, pause)
    }

    #[test]
    fn stays_until_failure_then_moves_on() {
        let now = Instant::now();
        let mut picker = picker(3, 1);
        assert_eq!(pick(&mut picker, now), (0, Duration::ZERO));
        picker.failed(Id(0), Failing::Spoke, now);
        assert_eq!(pick(&mut picker, now), (1, Duration::ZERO));
        picker.failed(Id(1), Failing::Spoke, now);
        assert_eq!(pick(&mut picker, now), (2, Duration::ZERO));
        assert_eq!(pick(&mut picker, now + 2 * PAUSE_MAX), (2, Duration::ZERO));
    }

    #[test]
    fn waits_for_the_first_to_come_back_when_all_are_aside() {
        let mut now = Instant::now();
        let mut picker = picker(2, 1);
        for _ in 0..4 {
            now += 2 * PAUSE_MAX;
            picker.failed(Id(0), Failing::Spoke, now);
        }
        picker.failed(Id(1), Failing::Spoke, now);
        let (next, wait) = pick(&mut picker, now);
        assert_eq!(next, 1);
        assert!(wait >= PAUSE_MIN.mul_f64(0.9) && wait <= PAUSE_MIN.mul_f64(1.1), "{wait:?}");
    }

    #[test]
    fn calls_that_fail_together_double_the_pause_once() {
        let (mut picker, mut now) = (picker(1, 1), Instant::now());
        for expected in [PAUSE_MIN, 2 * PAUSE_MIN, 4 * PAUSE_MIN] {
            (0..100).for_each(|_| picker.failed(Id(0), Failing::Spoke, now));
            let (_, pause) = pick(&mut picker, now);
            assert!(pause.abs_diff(expected) <= expected / 10, "{pause:?}");
            now += pause;
        }
    }

    #[test]
    fn a_short_pause_is_better_than_a_silent_endpoint() {
        let now = Instant::now();
        let mut picker = picker(2, 1);
        picker.failed(Id(0), Failing::Silent, now);
        picker.failed(Id(1), Failing::Spoke, now + 2 * PAUSE_MIN);
        assert_eq!(pick(&mut picker, now + 2 * PAUSE_MIN).0, 1);
    }

    #[test]
    fn who_is_left_goes_where_little_is_under_way() {
        let now = Instant::now();
        let mut picker = picker(3, 1);
        picker.failed(Id(0), Failing::Spoke, now);
        let (next, _) = picker.pick(now, |id| if id == Id(1) { 2000 } else { 10 });
        assert_eq!(next, Id(2));
    }

    #[test]
    fn comes_home_some_time_after_home_is_well() {
        let now = Instant::now();
        let mut picker = picker(3, 1);
        picker.failed(Id(0), Failing::Silent, now);
        assert_eq!(pick(&mut picker, now).0, 1);
        assert_eq!(picker.to_examine(), [Id(0)]);
        let leaderless = WELL.map(|health| Health { has_leader: false, ..health });
        for health in [None, leaderless] {
            picker.examined(Id(0), health, now);
            picker.come_home(now + HOMECOMING_MAX);
            assert_eq!(picker.current(), Id(1));
        }
        picker.examined(Id(0), WELL, now);
        picker.come_home(now);
        assert_eq!(picker.current(), Id(1), "not at once");
        picker.come_home(now + HOMECOMING_MAX);
        assert_eq!(pick(&mut picker, now), (0, Duration::ZERO));
        assert!(picker.to_examine().is_empty());
    }

    #[test]
    fn a_learner_is_the_last_resort() {
        let now = Instant::now();
        let mut picker = picker(2, 1);
        picker.examined(Id(0), WELL.map(|health| Health { is_learner: true, ..health }), now);
        picker.failed(Id(1), Failing::Silent, now);
        assert_eq!(pick(&mut picker, now).0, 1);
    }

    proptest! {
        #[test]
        fn picks_what_there_is_and_waits_never_long(
            steps in proptest::collection::vec((0_u64..5, 0_u8..5), 0..60),
            seed in any::<u64>(),
        ) {
            let mut now = Instant::now();
            let mut picker = picker(4, seed);
            let mut known: Vec<Id> = (0..4).map(Id).collect();
            for (endpoint, step) in steps {
                let id = Id(endpoint);
                match step {
                    0 => picker.failed(id, Failing::Spoke, now),
                    1 => picker.failed(id, Failing::Silent, now),
                    2 => picker.examined(id, WELL, now),
                    3 => picker.come_home(now),
                    _ => {
                        known = (0..=endpoint).map(|turn| Id(turn * 3 % 7)).collect();
                        picker.replace(&known);
                    }
                }
                now += Duration::from_millis(7);
                let (picked, wait) = picker.pick(now, |_| 0);
                prop_assert!(known.contains(&picked));
                prop_assert!(wait <= PAUSE_MAX.mul_f64(1.1));
                if let Some(well) = picker.records.iter().find(|record| record.is_well()) {
                    let chosen = picker.record(picked).is_some_and(Record::is_well);
                    prop_assert!(chosen, "{well:?} is well, {picked:?} is not");
                }
            }
        }
    }
}
