//! When a leader last renewed a lease without the log, because the disks stalled.
//!
//! The leader tells this time to a quorum before it answers, and a new leader asks a quorum for it before it ends a
//! lease. So no lease ends early. The time travels as an age in the members' reports, and a delay only makes it later.
//! A member that starts knows only that its earlier confirmations came before its start.

use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_proto::peer::Report;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::peer::pool::Peers;
use crate::peer::table::Table;
use crate::presence::millis;
use crate::raft::{Leadership, Raft};

/// This member's knowledge of renewals without the log.
pub(crate) struct Unlogged {
    raft: Raft,
    peers: Peers,
    known: Mutex<Known>,
}

struct Known {
    /// The age of the last such renewal that this member may have confirmed, at this time.
    last: (Duration, Instant),
    /// Whether it comes from a leader. Otherwise it may be the start of this process.
    is_told: bool,
    /// This member's leadership, and the age of the last such renewal of all earlier leaders at that time.
    settled: Option<(Leadership, Duration, Instant)>,
}

impl Known {
    fn age(&self) -> Duration {
        self.last.0 + self.last.1.elapsed()
    }

    fn note(&mut self, age: Duration) {
        if age < self.age() {
            self.last = (age, Instant::now());
        }
    }
}

impl Unlogged {
    pub(crate) fn new(raft: Raft, peers: Peers) -> Self {
        let known = Known { last: (Duration::ZERO, Instant::now()), is_told: false, settled: None };
        Self { raft, peers, known: Mutex::new(known) }
    }

    /// Adds this member's knowledge to its report.
    pub(crate) fn tell(&self, report: Report) -> Report {
        let (follows, known) = (self.raft.followed(), self.known.lock());
        let knows_unlogged = known.settled.is_some_and(|it| Some(it.0.ballot()) == follows);
        Report { follows, unlogged_ms: millis(known.age()), knows_unlogged, ..report }
    }

    /// Takes another member's report. Only those of leaders count, or delays would add up.
    pub(crate) fn note(&self, report: &Report) {
        let (age, mut known) = (Duration::from_millis(report.unlogged_ms), self.known.lock());
        if !report.knows_unlogged {
            return;
        }
        if report.follows == self.raft.followed() && !std::mem::replace(&mut known.is_told, true) {
            known.last = (age, Instant::now());
        }
        known.note(age);
    }

    /// The age of the last such renewal of all earlier leaders; `None` if no quorum follows this one.
    pub(crate) async fn settle(&self, leadership: Leadership) -> Option<Duration> {
        if let Some((_, age, at)) = self.known.lock().settled.filter(|it| it.0 == leadership) {
            return Some(age + at.elapsed());
        }
        let told = self.exchange(leadership).await?;
        let mut known = self.known.lock();
        known.note(told);
        (known.is_told, known.settled) = (true, Some((leadership, known.age(), Instant::now())));
        Some(known.age())
    }

    /// Has a quorum learn this member's knowledge, as it must before the voters change.
    pub(crate) async fn spread(&self, leadership: Leadership) -> Option<()> {
        self.settle(leadership).await?;
        self.exchange(leadership).await.map(drop)
    }

    /// Has a quorum confirm this leadership, and note a renewal without the log.
    pub(crate) async fn confirm_renewal(&self, leadership: Leadership) -> Option<()> {
        self.known.lock().note(Duration::ZERO);
        self.spread(leadership).await
    }

    /// Exchanges reports with a quorum that follows this leader, and returns the lowest age in them.
    async fn exchange(&self, leadership: Leadership) -> Option<Duration> {
        let (voters, follows) = (self.raft.voters(), Some(leadership.ballot()));
        let of_quorum = |table: &Table, round| {
            let age_ms = |id: &MemberId| {
                if *id == leadership.leader {
                    return (self.raft.followed() == follows).then_some(u64::MAX);
                }
                let contact = &table.get(id)?.contact;
                let report = contact.response.as_ref().filter(|_| contact.probed >= Some(round))?;
                (report.follows == follows).then_some(report.unlogged_ms)
            };
            let ages_ms: Vec<u64> = voters.iter().filter_map(age_ms).collect();
            ages_ms.iter().min().copied().filter(|_| 2 * ages_ms.len() > voters.len())
        };
        let (peers, limit) = (&self.peers, self.peers.timing().confirmation());
        peers
            .presence()
            .timeout(limit, peers.probe_until(of_quorum))
            .await
            .map(Duration::from_millis)
    }
}
