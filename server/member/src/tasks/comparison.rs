//! Compares the states of all members, all the time: a difference that is found late has spread. Each member asks all
//! others for the hashes of their states at common indexes, and judges by itself.
//!
//! A member whose state differs from that of a majority of voters raises its fence, notes on disk that its state is
//! wrong, hands leadership over, and asks to be restarted. At the restart it fetches the state of a member of the
//! majority. Its log and its vote are right, and stay. The other members log which member is wrong. Without a majority
//! no member is rebuilt, and the CORRUPT alarm stops all writes.
//!
//! Every member judges, because the leader's state can be the wrong one. This finds states that became different while
//! entries were applied: by a bug, a processor or memory. Checksums, and the state's hash when a state is opened or
//! received, find later damage.
//!
//! A sample (`apply/state_samples.rs`) has the state's hash, the history's hash, the revision and the compaction mark.
//! Members ask each other once a second until the newest sample is agreed, and again after the return of a member and
//! each change of the alarms. They judge index by index:
//!
//! ```text
//!   all agree                          nothing
//!   a majority of voters against one   that member is fenced: no answer, event or snapshot leaves it; it writes
//!                                      DIVERGED; the others set kvd_state_hash_diverged{member} to 1
//!   only a silent voter could decide   wait for it (10 s with the default flags), then as without a majority
//!   no majority                        alarm CORRUPT for member 0
//!   all but fenced members agree       that alarm is cleared
//! ```
//!
//! - A member that starts answers writes and linearizable reads only once a quorum has one of its samples (`ready.rs`).
//!   If it finds neither a common sample nor a difference within about an election timeout, it serves.
//! - A fenced member answers `/livez` but not `/readyz`, because another restart would not help. After three rebuilds
//!   without ten minutes of agreement in between, it stays fenced until an operator starts it.
//! - Before a member installs a snapshot, it asks all others about the leader's state. It refuses a disputed state that
//!   no majority has, because installing it could make it the majority's.
//! - Between two comparisons a wrong state can go unnoticed, and a copy that is made meanwhile is wrong too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kvd_core::command::{AlarmChange, AlarmKind, Command};
use kvd_core::ids::{Index, MemberId};
use kvd_storage::datadir::{DataDirError, Divergence, Marker, MarkerFiles};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::supervisor::Done;
use crate::agreement::hear;
use crate::agreement::verdict::{
    Odd, Split, Told, Value, Verdict, is_confirmed, is_unanimous, judge,
};
use crate::apply::Applier;
use crate::availability::Availability;
use crate::cluster::Cluster;
use crate::handles::Handles;
use crate::limits::{STATE_REBUILDS_FORGOTTEN_AFTER, STATE_REBUILDS_MAX};
use crate::request::Writer;
use crate::threads::ReaderPool;

/// This member's comparison with the others.
pub(super) struct Comparison {
    cluster: Cluster,
    availability: Arc<Availability>,
    applier: Applier,
    writer: Arc<Writer>,
    readers: ReaderPool,
    markers: MarkerFiles,
    interval: Duration,
    /// Other members whose state is known to be wrong.
    odd_members: watch::Sender<BTreeSet<MemberId>>,
    /// Since when a difference cannot be decided because a voter is silent.
    undecided_since: Option<Instant>,
    /// Whether the difference without a majority was logged.
    split_is_told: bool,
    /// Since when this member has agreed with a majority.
    agrees_since: Option<Instant>,
}

impl Comparison {
    pub(super) fn new(handles: &Handles<'_>, writer: Arc<Writer>) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            applier: handles.applier.clone(),
            writer,
            readers: handles.readers.clone(),
            markers: handles.world.markers.clone(),
            interval: handles.config.limits.state_compare_interval,
            odd_members: handles.odd_members.clone(),
            undecided_since: None,
            split_is_told: false,
            agrees_since: None,
        }
    }

    pub(super) async fn run(mut self) -> Done {
        let odd = self.until_odd().await;
        self.step_aside(&odd).await;
        Done
    }

    /// Compares until this member's own state is wrong.
    async fn until_odd(&mut self) -> Odd {
        let own = self.cluster.own_id();
        loop {
            sleep(self.interval).await;
            let members = self.cluster.view().membership().1.nodes.clone();
            let fence = self.availability.fence();
            let next = self.applier.samples().next_after(self.cluster.published.applied());
            let told = hear(&self.cluster.peers, own, members, &self.applier, fence).await;
            let voters = self.cluster.view().membership().1.voters.clone();
            let mut verdict = judge(&told, &voters);
            if let Some(odd) = verdict.odd.remove(&own) {
                return odd;
            }
            self.name_the_odd(&told, &verdict);
            self.consider_alarm(&verdict).await;
            if is_unanimous(&told, &voters, &verdict) && self.cluster.leads() {
                // The majority only answered late, or an operator repaired the other members: writes may continue.
                self.set_alarm(false).await;
            }
            let compared =
                |told: &Told| told.samples.iter().any(|at| Some(at.index) == verdict.agreed);
            self.consider_forgetting(told.get(&own).is_some_and(compared)).await;
            let newest = told.values().filter_map(|it| Some(it.samples.last()?.index)).max();
            let is_calm = is_confirmed(own, &told, &voters)
                && self.odd_members.borrow().is_empty()
                && self.cluster.view().alarms().is_empty();
            if is_calm && newest == verdict.agreed && verdict.split.or(verdict.undecided).is_none()
            {
                self.until_news(next).await;
            }
        }
    }

    /// Returns when this member has taken the sample at this index, an alarm changes, or another member returns or has
    /// found its own state wrong; at the latest when its rebuilds are due to be forgotten.
    async fn until_news(&self, next: Index) {
        let (peers, mut probed) = (&self.cluster.peers, self.cluster.peers.probed());
        let mut alarms = self.availability.alarms().subscribe();
        let present = || -> Vec<bool> {
            peers.table().values().filter_map(|it| Some(peers.present(it)?.fenced)).collect()
        };
        let changed = async {
            let mut fewest = usize::MAX;
            loop {
                let fenced = present();
                fewest = fewest.min(fenced.len());
                if fenced.contains(&true)
                    || fenced.len() > fewest
                    || probed.changed().await.is_err()
                {
                    break;
                }
            }
        };
        let since = self.agrees_since.unwrap_or_else(Instant::now);
        tokio::select! {
            _ = self.cluster.published.at_least(next) => {}
            Ok(()) = alarms.changed() => {}
            _ = timeout_at(since + STATE_REBUILDS_FORGOTTEN_AFTER, changed) => {}
        }
    }

    /// Takes this member out of service, because its state differs from the majority's. If it leads, another task
    /// sees the fence and hands over.
    async fn step_aside(&self, odd: &Odd) {
        tracing::error!(
            member = %self.cluster.own_id(), index = %odd.index, own = text(&odd.own),
            majority = text(&odd.others), members = ids(&odd.majority),
            "the state of this member differs from the majority's: it is not served any more"
        );
        self.availability.fence().raise();
        self.availability.set_ready(false);
        let Some(noted) = self.note(odd.majority.clone()).await else { return };
        match noted {
            Ok(noted) if noted.rebuilds <= STATE_REBUILDS_MAX => {
                tracing::warn!(attempt = noted.rebuilds, "the state is fetched from the majority");
                // The samples are lost when the process ends. So it waits until the other members have compared them,
                // and logged which member is wrong.
                sleep(2 * self.interval).await;
                self.availability.fence().ask_for_rebuild();
            }
            Ok(noted) => tracing::error!(
                rebuilds = noted.rebuilds - 1,
                "the state differs again and again: this member stays out of service; examine its \
                 memory and its disk, or move it to another machine. A restart fetches the \
                 state once more"
            ),
            Err(reason) => tracing::error!(
                %reason,
                "could not record on disk that the state is wrong: this member stays out of \
                 service; check its disk and restart it"
            ),
        }
    }

    /// Notes on disk that the state is wrong, and which members have the right one; `None` if the process ends.
    async fn note(&self, majority: Vec<MemberId>) -> Option<Result<Divergence, DataDirError>> {
        let (markers, volume) = (self.markers.clone(), Arc::clone(&self.cluster.space.volume));
        let note = move || {
            volume.make_room_for_file();
            let rebuilds = markers.read()?.divergence.rebuilds.saturating_add(1);
            let noted = Divergence { fetch_from: majority, rebuilds };
            markers.write(&Marker::Diverged(noted.clone())).map(|()| noted)
        };
        self.readers.write(note).await
    }

    /// Logs once for each member that its state is wrong, and once that it is right again.
    fn name_the_odd(&self, told: &BTreeMap<MemberId, Told>, verdict: &Verdict) {
        let known = self.odd_members.borrow().clone();
        for (id, odd) in verdict.odd.iter().filter(|(id, _)| !known.contains(id)) {
            tracing::error!(
                member = %id, name = self.cluster.name_of(*id), index = %odd.index, own = text(&odd.own),
                majority = text(&odd.others), members = ids(&odd.majority),
                "the state of another member differs from the majority's"
            );
        }
        let is_odd = |id: &MemberId| {
            verdict.odd.contains_key(id) || told.get(id).is_some_and(|told| told.fenced)
        };
        // The result for silent members does not change.
        let mut still: BTreeSet<MemberId> =
            known.iter().filter(|id| !told.contains_key(id) || is_odd(id)).copied().collect();
        for id in known.difference(&still) {
            let name = self.cluster.name_of(*id);
            tracing::info!(member = %id, name, "the state of the other member is the majority's again");
        }
        still.extend(told.keys().filter(|id| is_odd(id)));
        self.odd_members.send_replace(still);
    }

    /// Stops all writes if no majority decides which state is right.
    async fn consider_alarm(&mut self, verdict: &Verdict) {
        let now = Instant::now();
        let since = match verdict.undecided {
            Some(_) => Some(*self.undecided_since.get_or_insert(now)),
            None => None,
        };
        self.undecided_since = since;
        // The silent voter may only restart.
        let timing = self.cluster.peers.timing();
        let waited = since.is_some_and(|since| now - since >= timing.request() + timing.lost());
        let overdue = verdict.undecided.as_ref().filter(|_| waited);
        let Some(split) = verdict.split.as_ref().or(overdue) else {
            self.split_is_told = false;
            return;
        };
        if !std::mem::replace(&mut self.split_is_told, true) {
            tracing::error!(
                index = %split.index, sides = sides(split),
                "the states of the members differ and no majority says which one is right: alarm \
                 CORRUPT; find out which member is right, stop the others, move CURRENT out of \
                 their member directories and start them"
            );
        }
        // An idle leader does not compare after a restart that was too quick for it to notice, so any member that has heard
        // all sides raises the alarm. Only the leader judges that a voter is silent.
        if verdict.split.is_some() || self.cluster.leads() {
            self.set_alarm(true).await;
        }
    }

    /// Raises or clears the alarm that names no member.
    async fn set_alarm(&self, raise: bool) {
        let is_raised = self.cluster.view().alarms().contains(&(MemberId(0), AlarmKind::Corrupt));
        if is_raised == raise {
            return;
        }
        let alarm = AlarmChange { raise, member: MemberId(0), kind: AlarmKind::Corrupt };
        match self.writer.write_own(Command::Alarm(alarm)).await {
            Ok(()) => tracing::warn!(raise, "alarm CORRUPT"),
            Err(error) => tracing::warn!(%error, raise, "the alarm could not be changed yet"),
        }
    }

    /// Forgets the rebuilds of a member that has agreed with the majority for long enough, so that it may be rebuilt as
    /// often again.
    async fn consider_forgetting(&mut self, agrees: bool) {
        if !agrees {
            self.agrees_since = None;
            return;
        }
        let now = Instant::now();
        let since = *self.agrees_since.get_or_insert(now);
        if now - since < STATE_REBUILDS_FORGOTTEN_AFTER {
            return;
        }
        self.agrees_since = Some(now);
        let markers = self.markers.clone();
        let forget = move || match markers.read() {
            Ok(noted) if noted.divergence.rebuilds > 0 => {
                markers.write(&Marker::Diverged(Divergence::default()))
            }
            other => other.map(|_nothing_noted| ()),
        };
        if let Some(Err(error)) = self.readers.run(forget).await {
            tracing::warn!(%error, "could not record on disk that the state is right");
        }
    }
}

fn text((hash, revision, compacted): &Value) -> String {
    let compacted = compacted.map_or(-1, |compacted| compacted.0);
    let (live, history) = (hash.live, hash.history);
    format!("live {live:016x}, history {history:016x}, revision {revision}, compacted {compacted}")
}

fn ids(members: &[MemberId]) -> String {
    let ids: Vec<String> = members.iter().map(ToString::to_string).collect();
    ids.join(", ")
}

fn sides(split: &Split) -> String {
    let sides: Vec<String> = split
        .sides
        .iter()
        .map(|(value, members)| format!("{}: {}", ids(members), text(value)))
        .collect();
    sides.join("; ")
}
