//! How far the members of a run are from each other.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use turmoil::Sim;

use crate::net::NAMES;

/// The longest round trip at which a cluster with the default timeouts must work, in milliseconds.
const ROUND_TRIP_MAX_MS: u64 = 600;

/// The latencies of links without a fault.
#[derive(Clone, Debug)]
pub struct Geography {
    /// The most by which a message is later than the earliest one.
    jitter: Duration,
    /// Milliseconds of a round trip between two members, without the jitter.
    round_trips_ms: [[u64; NAMES.len()]; NAMES.len()],
}

impl Geography {
    /// All hosts are near each other.
    #[must_use]
    pub fn near(jitter: Duration) -> Self {
        Self { jitter, round_trips_ms: Default::default() }
    }

    /// All members are equally far apart, or one is far from the others, or each pair has its own distance.
    pub fn draw(rng: &mut StdRng) -> Self {
        let mut geography = Self::near(Duration::from_millis(4));
        let farthest = ROUND_TRIP_MAX_MS.min(rng.random_range(50..800));
        let (shape, far) = (rng.random_range(0..3), rng.random_range(0..3));
        for (one, other) in pairs(NAMES.len()) {
            let round_trip = match shape {
                0 => farthest,
                1 => farthest * u64::from(one == far || other == far),
                _ => rng.random_range(0..=farthest),
            };
            geography.round_trips_ms[one][other] = round_trip;
            geography.round_trips_ms[other][one] = round_trip;
        }
        geography
    }

    /// The longest round trip, in milliseconds.
    #[must_use]
    pub fn farthest_ms(&self) -> u64 {
        self.round_trips_ms.iter().flatten().copied().max().unwrap_or(0)
    }

    /// The longest latency between near hosts.
    #[must_use]
    pub fn jitter(&self) -> Duration {
        self.jitter
    }

    /// Gives the links between so many members their latencies.
    pub fn lay_out(&self, sim: &Sim<'_>, members: usize) {
        pairs(members).for_each(|(one, other)| self.restore(sim, NAMES[one], NAMES[other]));
    }

    /// Gives a link its usual latency.
    pub fn restore(&self, sim: &Sim<'_>, from: &str, to: &str) {
        self.delay(sim, from, to, self.jitter);
    }

    /// Lets the messages of a link take up to this much longer than the distance requires.
    pub fn delay(&self, sim: &Sim<'_>, from: &str, to: &str, jitter: Duration) {
        let index = |host| NAMES.iter().position(|name| *name == host);
        let round_trip_ms =
            index(from).zip(index(to)).map_or(0, |(from, to)| self.round_trips_ms[from][to]);
        let way = Duration::from_millis(round_trip_ms / 2);
        sim.set_link_latency(from, to, way.max(Duration::from_millis(1)));
        sim.set_link_max_message_latency(from, to, way + jitter);
    }
}

fn pairs(members: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..members).flat_map(|one| (0..one).map(move |other| (one, other)))
}
