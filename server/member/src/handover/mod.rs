//! Every handover of leadership, whatever its reason, and the members' reports by which a successor is chosen.
//!
//! ```text
//!   tasks/probes    exchanges reports with each member  -> peer/table
//!   tasks/steward   table + own health -> verdict       -> raft/handover -> record
//!   stop, removal, an operator's request                -> the same
//! ```
//!
//! A handover has these steps. A stop, a removal and an operator's request skip the second.
//!
//! ```text
//!   1 verdict/choice    the leader: is it worse than a voter? -> successor and reason
//!   2 tasks/steward     once the reason has lasted: writes an empty entry, asks for new reports, and chooses again
//!   3 raft/handover     the successor and a quorum catch up; no more writes are admitted; those in flight end;
//!                       openraft makes its offer
//!   4 handover/record   every member logs and counts the reason, from the former leader's next report
//! ```

mod leaders;
mod record;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::ids::{MemberId, Term};
use kvd_net::shutdown::Shutdown;
use kvd_proto::peer;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub(crate) use self::leaders::Ending;
use self::leaders::Leaders;
use self::record::Probation;
pub use self::record::{Handover, Record};
use crate::apply::Published;
use crate::fence::Fence;
use crate::health::{DiskHealth, Health};
use crate::peer::identity::PROTOCOL;
use crate::peer::pool::Peers;
use crate::peer::table::{PeerStatus, Table};
use crate::presence::millis;
use crate::raft::{HandoverError, Leadership, Raft};
use crate::verdict::choice::{Choice, Fitness, Present, Situation};
pub use crate::verdict::reason::Reason;

/// The sources of this member's own report.
pub(crate) struct Parts {
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    pub(crate) published: Published,
    pub(crate) health: Health,
    pub(crate) fence: Fence,
    pub(crate) shutdown: Shutdown,
    /// Whether this member leads only while no other voter can.
    pub(crate) avoids: bool,
}

/// Knows how well each member could lead, and hands leadership over.
pub(crate) struct Handovers {
    parts: Parts,
    started: Instant,
    /// One handover runs at a time: two offers would start two elections.
    turn: Semaphore,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    record: Record,
    /// This member's last handover.
    own: Option<Handover>,
    /// This leader's last reason to leave. Its successor may appear after an attempt has timed out, or by an election.
    intended: Option<Handover>,
    probation: Probation,
    leaders: Leaders,
}

impl History {
    /// Notes a handover, and returns whether it is news.
    fn note(&mut self, handover: Handover) -> bool {
        let ended = Leadership { term: handover.term, leader: handover.from };
        self.leaders.note_ending(ended, Ending::HandedOver(handover.reason));
        self.record.note(handover)
    }
}

/// Handing over.
impl Handovers {
    pub(crate) fn new(parts: Parts) -> Arc<Self> {
        let (turn, history) = (Semaphore::new(1), Mutex::default());
        Arc::new(Self { parts, started: Instant::now(), turn, history })
    }

    /// The cluster as this member knows it now.
    pub(crate) fn situation(&self) -> Situation {
        let Parts { raft, peers, .. } = &self.parts;
        let row = |(id, status): (&MemberId, &PeerStatus)| {
            let (fitness, round_trip) =
                (peers.present(status)?.into(), status.contact.round_trip());
            Some((
                *id,
                Present { fitness, matched: None, round_trip: round_trip.unwrap_or_default() },
            ))
        };
        let mut present: BTreeMap<_, _> = peers.table().iter().filter_map(row).collect();
        let own = Present { fitness: (&self.report()).into(), ..Present::default() };
        present.insert(raft.own_id(), own);
        for (id, follower) in raft.followers() {
            if follower.responds && !peers.is_gone(id) {
                present.entry(id).or_default().matched = follower.matched;
            }
        }
        Situation { own: raft.own_id(), voters: raft.voters(), present, timing: peers.timing() }
    }

    /// Whether this member has a healthier successor, so that a request had better wait for that one.
    pub(crate) fn is_leaving(&self) -> bool {
        self.situation().choose(None).is_some()
    }

    /// Hands leadership to the healthiest voter, whatever this member's own health.
    pub(crate) async fn resign(&self, reason: Reason) -> Result<MemberId, HandoverError> {
        self.follow(self.situation().choose(Some(reason)).ok_or(HandoverError::NoSuccessor)?).await
    }

    /// Hands over as chosen. Returns the next leader.
    pub(crate) async fn follow(&self, choice: Choice) -> Result<MemberId, HandoverError> {
        self.hand_over(choice.to, choice.reason, self.parts.peers.timing().handover()).await
    }

    /// Hands leadership to this voter. Returns the next leader.
    pub(crate) async fn hand_over(
        &self,
        to: MemberId,
        reason: Reason,
        limit: Duration,
    ) -> Result<MemberId, HandoverError> {
        let raft = &self.parts.raft;
        let leadership = raft.own_leadership().ok_or(HandoverError::NoSuccessor)?;
        let moved = async {
            let _turn = self.turn.acquire().await;
            tokio::select! {
                biased;
                next = raft.hand_over(leadership, to) => next,
                // A member that cannot be called never hears from its successor.
                next = self.reported_after(leadership) => Ok(next),
            }
        };
        let next = self.parts.peers.presence().timeout(limit, moved).await;
        self.intend(leadership, reason);
        self.conclude();
        Ok(next.ok_or(HandoverError::Timeout)??)
    }

    /// Notes why this leadership should end; see [`Self::conclude`].
    pub(crate) fn intend(&self, leadership: Leadership, reason: Reason) {
        let Leadership { term, leader: from } = leadership;
        self.history().intended = Some(Handover { from, term, reason, at: Instant::now() });
    }

    /// Records and logs a handover, if this member has lately had a reason to leave and another one leads now.
    pub(crate) fn conclude(&self) {
        let (raft, timing, now) = (&self.parts.raft, self.parts.peers.timing(), Instant::now());
        let Some(intended) = self.history().intended else { return };
        let left = Leadership { term: intended.term, leader: intended.from };
        let next = raft.leader().max(self.reported_leader()).filter(|next| *next > left);
        if next.is_none() && now - intended.at < timing.lost() + timing.handover() {
            return;
        }
        let handover = Handover { at: now, ..intended };
        let mut history = self.history();
        history.intended = None;
        let Some(next) = next.map(|next| next.leader).filter(|next| *next != left.leader) else {
            return;
        };
        if history.note(handover) {
            history.own = Some(handover);
            if handover.reason.is_sickness() {
                history.probation.begin(now, 10 * timing.election);
            }
            drop(history);
            let (name, reason) = (self.parts.published.name_of(next), handover.reason.name());
            tracing::info!(leader = %next, name, reason, "leadership handed over");
        }
    }

    /// Waits until another member reports a newer leadership.
    async fn reported_after(&self, own: Leadership) -> MemberId {
        let mut probed = self.parts.peers.probed();
        loop {
            if let Some(newer) = self.reported_leader().filter(|reported| *reported > own) {
                return newer.leader;
            }
            // The sender lives in `self`, so waiting can only end with a change.
            let _changed = probed.changed().await;
        }
    }

    /// The newest leadership that another member has reported lately.
    pub(crate) fn reported_leader(&self) -> Option<Leadership> {
        let peers = &self.parts.peers;
        let leader = peers
            .table()
            .values()
            .filter_map(|it| peers.present(it)?.leader)
            .max_by_key(|it| (it.term, it.node));
        leader.map(Leadership::from)
    }

    /// The handovers and the sick members that this member knows of.
    pub(crate) fn record(&self) -> Record {
        self.history().record.clone()
    }

    /// Remembers a new leader. `founds` tells whether this member has founded its cluster at this start.
    pub(crate) fn note_leader(&self, leadership: Leadership, founds: bool) {
        self.history().leaders.note(leadership, Instant::now(), founds);
    }

    /// Remembers why a leadership has ended.
    pub(crate) fn note_ending(&self, leadership: Leadership, ending: Ending) {
        self.history().leaders.note_ending(leadership, ending);
    }

    /// The last leaders that this member has known, the oldest first.
    pub(crate) fn leaders(&self) -> Vec<peer::SeenLeader> {
        self.history().leaders.list(Instant::now())
    }

    /// Records which members are sick.
    pub(crate) fn set_sick(&self, sick: BTreeMap<MemberId, Reason>) {
        self.history().record.sick = sick;
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }
}

/// Reports.
impl Handovers {
    /// This member's report.
    pub(crate) fn report(&self) -> peer::Report {
        let Parts { raft, peers, health, fence, shutdown, avoids, .. } = &self.parts;
        let is_accused = |it: &PeerStatus| {
            it.contact.cannot_be_called(peers.timing_of(it)) && peers.present(it).is_some()
        };
        let cannot_call =
            peers.table().iter().filter(|(_, it)| is_accused(it)).map(|it| it.0.0).collect();
        let history = self.history();
        let handover = history.own.map(|it| peer::Handover {
            term: it.term.0,
            reason: it.reason.name().to_owned(),
            age_ms: millis(it.at.elapsed()),
        });
        peer::Report {
            health: Some(health.report()),
            log_stalled_ms: millis(health.disk_watch().log_stalled()),
            fenced: fence.is_raised(),
            stopping: shutdown.is_begun(),
            avoids: *avoids,
            on_probation: history.probation.lasts(Instant::now())
                || health.condition().cause().is_some(),
            cannot_call,
            leader: raft.leader().map(Leadership::ballot),
            handover,
            protocol_minor: PROTOCOL.1,
            ..peer::Report::default()
        }
    }

    /// Has all members asked for new reports, and waits briefly for those that are present.
    pub(crate) async fn refresh(&self) {
        let peers = &self.parts.peers;
        let are_new = |table: &Table, round| {
            let is_done =
                |it: &PeerStatus| it.contact.probed >= Some(round) || peers.present(it).is_none();
            table.values().all(is_done).then_some(())
        };
        peers.presence().timeout(2 * peers.timing().turn(), peers.probe_until(are_new)).await;
    }

    /// Takes another member's report.
    pub(crate) fn note(&self, from: MemberId, report: &peer::Report) {
        // The former leader's own log may be on its sick disk, so every member logs the reason.
        if let Some(told) = &report.handover
            && let Some(reason) = Reason::from_name(&told.reason)
            && let Some(at) = Instant::now().checked_sub(Duration::from_millis(told.age_ms))
            && at >= self.started
            && self.history().note(Handover { from, term: Term(told.term), reason, at })
        {
            let (name, reason) = (self.parts.published.name_of(from), reason.name());
            tracing::info!(member = %from, name, reason, "the former leader has handed over");
        }
    }
}

impl From<&peer::Report> for Fitness {
    fn from(report: &peer::Report) -> Self {
        Self {
            disk: report.health.as_ref().map(DiskHealth::from),
            log_stalled: Duration::from_millis(report.log_stalled_ms),
            is_fenced: report.fenced,
            is_stopping: report.stopping,
            avoids: report.avoids,
            is_on_probation: report.on_probation,
            cannot_call: report.cannot_call.iter().copied().map(MemberId).collect(),
        }
    }
}
