//! Every handover of leadership, whatever its reason, and the members' reports by which a successor is chosen.
//!
//! ```text
//!   tasks/reports      exchanges reports with each member   -> contact
//!   tasks/leadership   contacts + own health -> choice       -> raft/handover -> record
//!   stop, removal, an operator's request      -> the same
//! ```

pub(crate) mod choice;
mod contact;
mod leaders;
mod reason;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvd_core::ids::{MemberId, Term};
use kvd_net::shutdown::Shutdown;
use kvd_proto::peer;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use self::choice::{Choice, Fitness, Present, Situation};
use self::contact::Contact;
pub(crate) use self::contact::report_interval;
pub(crate) use self::leaders::Ending;
use self::leaders::Leaders;
pub use self::reason::Reason;
use self::record::Probation;
pub use self::record::{Handover, Record};
use crate::apply::Published;
use crate::fence::Fence;
use crate::health::{DiskHealth, Health};
use crate::raft::{HandoverError, Leadership, Raft};

type Contacts = BTreeMap<MemberId, Contact>;

/// The sources of this member's own report.
pub(crate) struct Parts {
    pub(crate) raft: Raft,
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
    contacts: watch::Sender<Contacts>,
    /// Changes when reports are wanted at once.
    hurry: watch::Sender<()>,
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
        let (contacts, hurry) = Default::default();
        let (turn, history) = (Semaphore::new(1), Mutex::default());
        Arc::new(Self { parts, started: Instant::now(), contacts, hurry, turn, history })
    }

    /// The cluster as this member knows it now.
    pub(crate) fn situation(&self) -> Situation {
        let raft = &self.parts.raft;
        let (own, election, now) = (raft.own_id(), raft.round_timeout(), Instant::now());
        let mut present =
            BTreeMap::from([(own, Present { fitness: self.fitness(), matched: None })]);
        for (id, contact) in self.contacts.borrow().iter() {
            if contact.is_present(now, election) {
                present.insert(*id, Present { fitness: contact.fitness.clone(), matched: None });
            }
        }
        for (id, follower) in raft.followers() {
            if follower.silent.is_some_and(|silent| silent <= election) {
                present.entry(id).or_default().matched = follower.matched;
            }
        }
        Situation { own, voters: raft.voters(), present, election }
    }

    /// Whether this member has a healthier successor, so that a request had better wait for that one.
    pub(crate) fn is_leaving(&self) -> bool {
        self.situation().choose(None).is_some()
    }

    /// Hands leadership to the healthiest voter, whatever this member's own health.
    pub(crate) async fn resign(&self, reason: Reason) -> Result<MemberId, HandoverError> {
        self.follow(self.situation().choose(Some(reason)).ok_or(HandoverError::NoSuccessor)?).await
    }

    /// Hands over as chosen, within an election timeout. Returns the next leader.
    pub(crate) async fn follow(&self, choice: Choice) -> Result<MemberId, HandoverError> {
        self.hand_over(choice.to, choice.reason, self.parts.raft.round_timeout()).await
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
        let next = timeout(limit, moved).await;
        self.intend(leadership, reason);
        self.conclude();
        Ok(next.map_err(|_elapsed| HandoverError::Timeout)??)
    }

    /// Notes why this leadership should end; see [`Self::conclude`].
    pub(crate) fn intend(&self, leadership: Leadership, reason: Reason) {
        let Leadership { term, leader: from } = leadership;
        self.history().intended = Some(Handover { from, term, reason, at: Instant::now() });
    }

    /// Records and logs a handover, if this member has lately had a reason to leave and another one leads now.
    pub(crate) fn conclude(&self) {
        let (raft, now) = (&self.parts.raft, Instant::now());
        let Some(intended) = self.history().intended else { return };
        let left = Leadership { term: intended.term, leader: intended.from };
        let next = raft.leader().max(self.reported_leader()).filter(|next| *next > left);
        if next.is_none() && now - intended.at < 5 * raft.round_timeout() {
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
                history.probation.begin(now);
            }
            drop(history);
            let (name, reason) = (self.parts.published.name_of(next), handover.reason.name());
            tracing::info!(leader = %next, name, reason, "leadership handed over");
        }
    }

    /// Waits until another member reports a newer leadership.
    async fn reported_after(&self, own: Leadership) -> MemberId {
        let mut contacts = self.contacts.subscribe();
        loop {
            if let Some(newer) = self.reported_leader().filter(|reported| *reported > own) {
                return newer.leader;
            }
            // The sender lives in `self`, so waiting can only end with a change.
            let _changed = contacts.changed().await;
        }
    }

    /// The newest leadership that another member has reported lately.
    pub(crate) fn reported_leader(&self) -> Option<Leadership> {
        let (election, now) = (self.parts.raft.round_timeout(), Instant::now());
        let contacts = self.contacts.borrow();
        let present = contacts.values().filter(|contact| contact.is_present(now, election));
        present.filter_map(|contact| contact.leadership).max()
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
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reports.
impl Handovers {
    /// This member's report.
    pub(crate) fn report(&self) -> peer::Report {
        let fitness = self.fitness();
        let handover = self.history().own.map(|it| peer::Handover {
            term: it.term.0,
            reason: it.reason.name().to_owned(),
            age_ms: u64::try_from(it.at.elapsed().as_millis()).unwrap_or(u64::MAX),
        });
        let leader = self.parts.raft.leader().map(|it| peer::Ballot {
            term: it.term.0,
            node: it.leader.0,
            committed: true,
        });
        peer::Report {
            health: Some(self.parts.health.report()),
            log_stalled_ms: u64::try_from(fitness.log_stalled.as_millis()).unwrap_or(u64::MAX),
            fenced: fitness.is_fenced,
            stopping: fitness.is_stopping,
            avoids: fitness.avoids,
            on_probation: fitness.is_on_probation,
            cannot_call: fitness.cannot_call.iter().map(|member| member.0).collect(),
            leader,
            handover,
        }
    }

    /// Takes the report in a member's call.
    pub(crate) fn note_call(&self, from: MemberId, report: &peer::Report) {
        let election = self.parts.raft.round_timeout();
        self.note(from, report, |contact, now| contact.note_call(now, election));
    }

    /// Takes the report in a member's response.
    pub(crate) fn note_response(&self, from: MemberId, report: &peer::Report) {
        self.note(from, report, Contact::note_response);
    }

    /// Forgets a member that has left the cluster.
    pub(crate) fn forget(&self, member: MemberId) {
        self.contacts.send_modify(|contacts| drop(contacts.remove(&member)));
    }

    /// Changes when reports are wanted at once.
    pub(crate) fn hurry(&self) -> watch::Receiver<()> {
        self.hurry.subscribe()
    }

    /// Has all members asked for new reports, and waits briefly for those that are present.
    pub(crate) async fn refresh(&self) {
        let (election, asked) = (self.parts.raft.round_timeout(), Instant::now());
        self.hurry.send_replace(());
        let is_done = |it: &Contact| it.heard_at >= asked || !it.is_present(asked, election);
        let mut contacts = self.contacts.subscribe();
        let all = async { contacts.wait_for(|all| all.values().all(is_done)).await.is_ok() };
        let _in_time = timeout(election / 10, all).await;
    }

    fn fitness(&self) -> Fitness {
        let Parts { raft, health, fence, shutdown, avoids, .. } = &self.parts;
        let (election, now) = (raft.round_timeout(), Instant::now());
        let is_accused =
            |it: &Contact| it.is_present(now, election) && it.cannot_be_called(election);
        let cannot_call: BTreeSet<MemberId> = self
            .contacts
            .borrow()
            .iter()
            .filter(|(_, it)| is_accused(it))
            .map(|it| *it.0)
            .collect();
        Fitness {
            disk: Some(health.disk()),
            log_stalled: health.disk_watch().log_stalled(),
            is_fenced: fence.is_raised(),
            is_stopping: shutdown.is_begun(),
            avoids: *avoids,
            is_on_probation: self.history().probation.lasts(now)
                || health.condition().cause().is_some(),
            cannot_call,
        }
    }

    fn note(&self, from: MemberId, report: &peer::Report, how: impl FnOnce(&mut Contact, Instant)) {
        let now = Instant::now();
        self.contacts.send_modify(|contacts| {
            let contact = contacts.entry(from).or_insert_with(|| Contact::new(now));
            how(contact, now);
            contact.leadership = report
                .leader
                .map(|it| Leadership { term: Term(it.term), leader: MemberId(it.node) });
            contact.fitness = Fitness {
                disk: report.health.as_ref().map(DiskHealth::from),
                log_stalled: Duration::from_millis(report.log_stalled_ms),
                is_fenced: report.fenced,
                is_stopping: report.stopping,
                avoids: report.avoids,
                is_on_probation: report.on_probation,
                cannot_call: report.cannot_call.iter().copied().map(MemberId).collect(),
            };
        });
        // The former leader's own log may be on its sick disk, so every member logs the reason.
        if let Some(told) = &report.handover
            && let Some(reason) = Reason::from_name(&told.reason)
            && let Some(at) = now.checked_sub(Duration::from_millis(told.age_ms))
            && at >= self.started
            && self.history().note(Handover { from, term: Term(told.term), reason, at })
        {
            let (name, reason) = (self.parts.published.name_of(from), reason.name());
            tracing::info!(member = %from, name, reason, "the former leader has handed over");
        }
    }
}
