//! Which member leads, as far as this one can tell, and the leader's heartbeats. openraft itself would keep naming a
//! leader that has died, or has lost its quorum.
//!
//! Time only decides when a leader is replaced. No read and no write relies on it.

use std::time::Duration;

use kvd_core::ids::{Index, MemberId, Term};
use kvd_proto::peer::Ballot;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::types::RaftVote;
use super::{ConsensusError, Raft};

/// A leader and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leadership {
    pub(crate) term: Term,
    pub(crate) leader: MemberId,
}

impl From<&RaftVote> for Leadership {
    fn from(vote: &RaftVote) -> Self {
        Self { term: Term(vote.leader_id.term), leader: MemberId(vote.leader_id.node_id) }
    }
}

impl From<Ballot> for Leadership {
    fn from(ballot: Ballot) -> Self {
        Self { term: Term(ballot.term), leader: MemberId(ballot.node) }
    }
}

impl Leadership {
    /// The form in which members tell it to each other.
    pub(crate) fn ballot(self) -> Ballot {
        Ballot { term: self.term.0, node: self.leader.0, committed: true }
    }
}

/// This member's knowledge of the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Lead {
    /// This process has known none yet.
    #[default]
    None,
    /// This member has voted for a candidate, or is elected and waits for a quorum's responses.
    Expected(Leadership),
    /// It is heard, or it is this member and a quorum responds.
    Known(Leadership),
    /// It is silent, or it is this member and has lost its quorum.
    Lost(Leadership),
    /// Its process has ended.
    Gone(Leadership),
}

impl Lead {
    /// The leader that takes requests.
    pub(crate) fn known(self) -> Option<Leadership> {
        if let Self::Known(leadership) = self { Some(leadership) } else { None }
    }
}

/// The state of [`Raft::keep_time`].
#[derive(Default)]
pub(super) struct Leads {
    pub(super) lead: watch::Sender<Lead>,
    heard: Mutex<Option<Heard>>,
    /// Notified when its sign differs from `lead`.
    news: Notify,
    /// When a leader was last known, unless there never was one.
    led_at: Mutex<Option<Instant>>,
}

/// The signs of another member's leadership, known or expected.
#[derive(Clone, Copy)]
struct Heard {
    leadership: Leadership,
    /// The last one.
    sign: Lead,
    first_at: Instant,
    last_at: Instant,
}

/// The heartbeats of one leadership of this member.
struct Beats {
    leadership: Leadership,
    elected_at: Instant,
    /// When a quorum first responded. That heartbeat is old by then, because it waited for new connections.
    confirmed_at: Option<Instant>,
    next: Instant,
    /// The last entry at the time of the last heartbeat.
    written: Index,
}

impl Leads {
    /// Notes a leader's message, or a vote for a candidate. Those of an older leader change nothing: they may be noted
    /// after the newer one, because their responses wait for this member's disk.
    pub(super) fn note(&self, sign: fn(Leadership) -> Lead, leadership: Leadership) {
        let (mut heard, lead) = (self.heard.lock(), sign(leadership));
        if heard.is_none_or(|it| (it.leadership, it.sign.known()) <= (leadership, lead.known())) {
            let (last_at, same) = (Instant::now(), heard.filter(|it| it.leadership == leadership));
            let first_at = same.map_or(last_at, |it| it.first_at);
            *heard = Some(Heard { leadership, sign: lead, first_at, last_at });
            if *self.lead.borrow() != lead {
                self.news.notify_one();
            }
        }
    }
}

impl Raft {
    /// Follows the leader, and sends heartbeats while this member leads. Returns the reason once consensus cannot go on.
    pub(crate) async fn keep_time(self) -> ConsensusError {
        let (mut roles, mut metrics) = (self.inner.server_metrics(), self.inner.metrics());
        let (mut probed, mut beats) = (self.peers.probed(), None);
        loop {
            let role = |it: &super::Roles| (it.vote, it.state);
            let seen = role(&roles.borrow_and_update());
            drop(metrics.borrow_and_update());
            let (lead, next) = self.look(&mut beats);
            if self.lead().known().is_some() {
                *self.leads.led_at.lock() = Some(Instant::now());
            }
            self.leads.lead.send_if_modified(|known| std::mem::replace(known, lead) != lead);
            // A follower's roles change with each message of its leader.
            let has_ended = async {
                while roles.changed().await.is_ok() {
                    if role(&roles.borrow_watched()) != seen {
                        return false;
                    }
                }
                true
            };
            tokio::select! {
                has_ended = has_ended => if has_ended { break },
                () = sleep_until(next) => {}
                () = self.leads.news.notified() => {}
                Ok(()) = probed.changed(), if beats.is_none() => {}
                Ok(()) = metrics.changed(), if beats.is_some() && lead.known().is_none() => {}
            }
        }
        self.leads.lead.send_replace(Lead::None);
        if self.stopping.is_begun() {
            return std::future::pending().await;
        }
        let state = metrics.borrow_watched().running_state.clone();
        state.err().map_or_else(|| ConsensusError::new("consensus ended"), ConsensusError::new)
    }

    /// The present lead, and when to look again.
    fn look(&self, beats: &mut Option<Beats>) -> (Lead, Instant) {
        let (now, heard) = (Instant::now(), *self.leads.heard.lock());
        let metrics = self.inner.metrics();
        let (own, acknowledged) = {
            let metrics = metrics.borrow_watched();
            let leads = metrics.state.is_leader() && metrics.vote.committed;
            let is_alone = || metrics.membership_config.voter_ids().eq([self.own.0]);
            let at = metrics.last_quorum_acked.and_then(|at| now.checked_sub(at.elapsed()));
            (
                leads.then(|| Leadership::from(&metrics.vote)),
                if leads && is_alone() { Some(now) } else { at },
            )
        };
        // The metrics stand still while a former leader waits for its disk.
        let own = own.filter(|own| heard.is_none_or(|it| it.leadership < *own));
        beats.take_if(|beats| Some(beats.leadership) != own);
        if let Some(leadership) = own {
            let first = Beats {
                leadership,
                elected_at: now,
                confirmed_at: None,
                next: now,
                written: Index(0),
            };
            let beats = beats.get_or_insert(first);
            return (self.lead_on(beats, acknowledged), beats.next);
        }
        let (lead, left) = match (heard, self.lead()) {
            (_, Lead::Known(own) | Lead::Expected(own) | Lead::Lost(own))
                if own.leader == self.own && heard.is_none_or(|it| it.leadership < own) =>
            {
                (Lead::Lost(own), Duration::ZERO)
            }
            (Some(heard), before) => self.follow(heard, before),
            (None, _) => (Lead::None, Duration::ZERO),
        };
        (lead, now + if left.is_zero() { self.peers.timing().request() } else { left })
    }

    /// The lead of another member, and for how long it holds without a further sign.
    fn follow(&self, heard: Heard, before: Lead) -> (Lead, Duration) {
        let Heard { leadership: its, sign, first_at, last_at } = heard;
        // A new process of that member does not lead, and the old one's last messages may arrive after its end.
        if self.peers.is_gone_after(its.leader, first_at) {
            *self.leads.heard.lock() = Some(Heard { sign: Lead::Gone(its), ..heard });
            return (
                if before == Lead::Lost(its) { before } else { Lead::Gone(its) },
                Duration::ZERO,
            );
        }
        let limit = match sign {
            Lead::Known(_) => self.peers.timing_to(its.leader).silence(),
            Lead::Expected(_) => self.peers.timing().confirmation(),
            _ => return (before, Duration::ZERO),
        };
        let left = limit.saturating_sub(self.peers.presence().ran_since(last_at));
        (if left.is_zero() { Lead::Lost(its) } else { sign }, left)
    }

    /// Sends a heartbeat if one is due. `acknowledged` is when the last message was sent that a quorum has answered.
    fn lead_on(&self, beats: &mut Beats, acknowledged: Option<Instant>) -> Lead {
        let (timing, presence, now) = (self.peers.timing(), self.peers.presence(), Instant::now());
        let acknowledged = acknowledged.map(|at| at.max(*beats.confirmed_at.get_or_insert(now)));
        let is_lost = match acknowledged {
            Some(at) => presence.ran_since(at) > timing.unacknowledged(),
            None => presence.ran_since(beats.elected_at) > timing.confirmation(),
        };
        if now >= beats.next {
            // An idle leader has nothing to tell but that it runs. Wake-ups are most of an idle member's cost.
            let is_idle = std::mem::replace(&mut beats.written, self.last()) == beats.written;
            let interval = if is_idle { timing.tick() } else { Duration::ZERO };
            beats.next = presence.next_tick(interval.max(timing.heartbeat));
            if is_lost { self.step_down(beats.leadership) } else { self.send_heartbeat() }
        }
        // The others have not waited for a leader that was frozen.
        match acknowledged.filter(|at| presence.frozen_since(*at).is_zero()) {
            _ if is_lost => Lead::Lost(beats.leadership),
            Some(_) => Lead::Known(beats.leadership),
            None => Lead::Expected(beats.leadership),
        }
    }

    /// This member's knowledge of the leader.
    pub(crate) fn lead(&self) -> Lead {
        *self.leads.lead.borrow()
    }

    /// Notifies of each change of that knowledge.
    pub(crate) fn leadership_changes(&self) -> watch::Receiver<Lead> {
        self.leads.lead.subscribe()
    }

    /// Returns the first lead of which this is true.
    pub(crate) async fn until_lead(&self, holds: impl Fn(Lead) -> bool) -> Lead {
        // The sender lives in `self`, so waiting can only end with such a lead.
        self.leadership_changes().wait_for(|lead| holds(*lead)).await.map_or(Lead::None, |it| *it)
    }

    /// For how long this member has known no leader.
    pub(crate) fn without_leader(&self) -> Option<Duration> {
        let since = self.leads.led_at.lock().unwrap_or(self.started);
        self.leader().is_none().then(|| since.elapsed())
    }
}
