//! Every time limit between members, with its reason; pure.
//!
//! A limit has two parts. The election timeout is what the operator allows for slow disks and busy machines. The round
//! trips are those that the step needs on a healthy network, at the measured distance. So near members notice a fault
//! early, and distant ones are not taken for dead.

use std::time::Duration;

/// A process that has not run for longer than this was frozen. No flag changes it, because a member with other flags
/// relies on it: see [`Timing::lost`].
pub(crate) const STANDSTILL: Duration = Duration::from_secs(1);

/// The shortest wait for a disk that counts as a stall. Healthy disks have shorter ones, whatever the flags say.
pub(crate) const STALL_MIN: Duration = Duration::from_millis(250);

/// The timeout flags, and the round trip to a member or to the farthest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub(crate) heartbeat: Duration,
    pub(crate) election: Duration,
    round_trip: Duration,
}

/// The member's own pace.
impl Timing {
    /// The limits for a member whose distance is unknown. It may be as far away as the flags allow.
    #[must_use]
    pub fn new(heartbeat_ms: u64, election_ms: u64) -> Self {
        let [heartbeat, election] = [heartbeat_ms, election_ms].map(Duration::from_millis);
        Self { heartbeat, election, round_trip: election * 3 / 5 }
    }

    /// The limits for a member at this distance. Beyond an election timeout, no connection to it succeeds.
    pub(crate) fn at(self, round_trip: Duration) -> Self {
        Self { round_trip: round_trip.min(self.election), ..self }
    }

    /// Whether the election timeout is too short for this round trip. It leaves a margin for the measurement.
    pub(crate) fn is_too_far(self) -> bool {
        self.round_trip > self.election * 2 / 3
    }

    /// The interval of reports, and of the heartbeats of an idle cluster: three may be missed within an election timeout.
    pub(crate) fn tick(self) -> Duration {
        STANDSTILL.min(self.election / 4)
    }

    /// The pause before a failed step is repeated, so that a member that is down is not called in a tight loop.
    pub(crate) fn retry(self) -> Duration {
        self.heartbeat / 4
    }

    /// How long a client's request may take: 5 s and two election timeouts, etcd's ReqTimeout.
    pub(crate) fn request(self) -> Duration {
        Duration::from_secs(5) + 2 * self.election
    }
}

/// Waits for another member.
impl Timing {
    /// A response on an open connection, before a new connection is tried. A mistake costs only that connection.
    pub(crate) fn response(self) -> Duration {
        self.election / 2 + 2 * self.round_trip
    }

    /// A call on a new connection: TCP, TLS and the request take a round trip each.
    pub(crate) fn call(self) -> Duration {
        self.election + 3 * self.round_trip
    }

    /// A call for a person's screen. It shows the other members rather than wait out a long election timeout.
    pub(crate) fn inquiry(self) -> Duration {
        STANDSTILL + 3 * self.round_trip
    }

    /// The silence after which a member counts as absent, and a leader as lost. The next message may leave only after
    /// the response to the last one.
    pub(crate) fn silence(self) -> Duration {
        self.election + self.round_trip
    }

    /// The age of the last acknowledged heartbeat at which a follower counts as absent. It is the time since that
    /// heartbeat was sent, so it includes the pause and the round trip of the next one.
    pub(crate) fn unacknowledged(self) -> Duration {
        self.silence() + self.tick() + self.round_trip
    }

    /// How long calls to a member must fail, while its own calls arrive, before the link counts as broken: two reports,
    /// and a call on a new connection.
    pub(crate) fn one_way(self) -> Duration {
        self.election * 5 / 8 + 5 * self.round_trip
    }

    /// A confirmation by a quorum on new connections: a new leader's first heartbeat, or a follower's read index.
    pub(crate) fn confirmation(self) -> Duration {
        self.call() + 2 * self.round_trip
    }

    /// A change of the leader once it has begun: the offer or the pre-vote, the vote, and the confirmation.
    pub(crate) fn handover(self) -> Duration {
        self.confirmation() + 5 * self.round_trip
    }

    /// The time of one voter to stand for election before the next one does: its pre-vote and its vote.
    pub(crate) fn turn(self) -> Duration {
        self.retry() + 2 * self.round_trip
    }

    /// The silence after which a start may go on without a member, or be refused. A process that was frozen for that
    /// long knows it, and asks the others before it serves.
    pub(crate) fn lost(self) -> Duration {
        3 * STANDSTILL.max(self.silence())
    }
}

/// Waits for a disk.
impl Timing {
    /// The wait from which a disk counts as stalled, so that its leader hands over. It leaves as long again for the
    /// handover, within half an election timeout.
    pub(crate) fn stall(self) -> Duration {
        STALL_MIN.max(self.election / 4)
    }

    /// The wait from which a member is not ready, so that balancers send new clients elsewhere.
    pub(crate) fn unready(self) -> Duration {
        2 * self.stall()
    }

    /// The longest fault that a member's clients wait out: three election timeouts, and the time to catch up.
    pub(crate) fn hiccup(self) -> Duration {
        3 * self.election + self.unready() + 2 * self.round_trip
    }

    /// A step that waits for no stalled disk, and for two round trips at most.
    pub(crate) fn brief(self) -> Duration {
        self.stall() + 2 * self.round_trip
    }
}
