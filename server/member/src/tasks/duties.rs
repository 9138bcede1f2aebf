//! The duties that follow from the replicated state: alarms, the quota, new voters, the cluster's version, and the secret
//! for tokens. They are checked after new entries and under a new leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvd_core::auth::AuthChange;
use kvd_core::command::{AlarmChange, AlarmKind, ClusterVersion, Command};
use kvd_core::ids::MemberId;
use kvd_core::members::MemberChange;
use kvd_core::view::View;
use tokio::time::sleep;

use crate::availability::Availability;
use crate::cluster::Cluster;
use crate::handles::Handles;
use crate::limits::{QUOTA_CLEAR_PERCENT, QUOTA_WARNING_PERCENT};
use crate::migration::MOVED;
use crate::quorum::attempt::Attempt;
use crate::quorum::members::MemberChanges;
use crate::request::{Quota, Writer};
use crate::threads::log_lane::{Random, draw};

/// A new voter has caught up if it lacks at most this many entries. It gets them within milliseconds, and until then it
/// cannot vote against another member.
const CAUGHT_UP: u64 = 1_000;

/// Numbers of eight bytes in a secret.
const KEY_NUMBERS: usize = 4;

/// See the module.
pub(super) struct Duties {
    cluster: Cluster,
    availability: Arc<Availability>,
    writer: Arc<Writer>,
    changes: Arc<MemberChanges>,
    quota: Quota,
    clears_alarm: bool,
    random: Random,
    /// The alarms that were logged.
    alarms: BTreeSet<(MemberId, AlarmKind)>,
    is_quota_told: bool,
}

impl Duties {
    pub(super) fn new(handles: &Handles<'_>, writer: Arc<Writer>) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            writer,
            changes: Arc::clone(&handles.changes),
            quota: Quota::new(handles),
            clears_alarm: handles.config.limits.clears_alarm,
            random: Arc::clone(&handles.world.random),
            alarms: BTreeSet::new(),
            is_quota_told: false,
        }
    }

    pub(super) async fn run(mut self) {
        let mut leads = self.cluster.raft.leadership_changes();
        loop {
            let view = self.cluster.view();
            self.tell(&view);
            let (at, leads_now) = (view.at().index, self.cluster.leads());
            let commands = self.commands(&view, leads_now);
            let waiting = waiting_voters(&view).filter(|_| leads_now).collect::<Vec<_>>();
            // These duties also depend on the time, on compaction, and on the other members.
            let is_open = !(commands.is_empty() && waiting.is_empty() && view.alarms().is_empty());
            drop(view);
            for (command, done) in commands {
                match self.writer.write_own(command).await {
                    Ok(()) => tracing::info!("{done}"),
                    Err(error) => tracing::debug!(%error, "not yet: {done}"),
                }
            }
            self.promote(waiting).await;
            let timing = self.cluster.peers.timing();
            sleep(if is_open { timing.tick() } else { timing.heartbeat }).await;
            if !is_open {
                tokio::select! {
                    _ = self.cluster.published.at_least(at.next()) => {}
                    _ = leads.changed() => {}
                }
            }
        }
    }

    /// Logs when an alarm begins or ends, and when the quota is nearly used.
    fn tell(&mut self, view: &View) {
        let name = |member: &MemberId| self.cluster.name_of(*member);
        for (member, kind) in view.alarms().difference(&self.alarms) {
            let advice = advice(*member, *kind);
            tracing::warn!(%member, name = name(member), alarm = kind.name(), advice, "alarm");
        }
        for (member, kind) in self.alarms.difference(view.alarms()) {
            tracing::info!(%member, name = name(member), alarm = kind.name(), "the alarm was cleared");
        }
        if self.alarms != *view.alarms() {
            self.alarms.clone_from(view.alarms());
            self.availability.alarms().send_replace(());
        }
        let is_near = self.quota.is_used(view, QUOTA_WARNING_PERCENT);
        if !std::mem::replace(&mut self.is_quota_told, is_near) && is_near {
            tracing::warn!(
                bytes = view.in_use_bytes(),
                quota = self.quota.bytes(),
                "more than 80 % of the quota is used; at 100 % writes that grow the store are refused: \
                 compact history, delete keys or raise --quota-backend-bytes"
            );
        }
    }

    /// The entries that this member must propose, each with the log line for its success.
    fn commands(&self, view: &View, leads: bool) -> Vec<(Command, &'static str)> {
        let mut commands = Vec::new();
        if leads && view.cluster_version().is_none() {
            let version = Command::ClusterVersion(ClusterVersion { major: 3, minor: 6 });
            commands.push((version, "the cluster's version is set"));
        }
        // The cluster was restored without a secret, or a member of release 0.1.0 may have written it into a file.
        if leads && view.auth().needs_token_key() {
            let token_key =
                (0..KEY_NUMBERS).flat_map(|_| draw(&self.random).to_be_bytes()).collect();
            let replace = Command::Auth(AuthChange::ReplaceTokenKey { token_key });
            commands.push((replace, "tokens have a new secret: clients must log in again"));
        }
        // A member clears its own alarm, and the leader those of members that were removed or do not answer. An alarm
        // that an operator raised for an unknown member id stays.
        let members = view.members();
        let is_gone = |member| {
            members.removed.contains(&member)
                || members.present.contains_key(&member)
                    && !self.cluster.raft.seen().connected.contains(&member)
        };
        for (member, kind) in view.alarms().iter().copied() {
            let is_mine = member == self.cluster.own_id() || leads && is_gone(member);
            let has_room =
                kind == AlarmKind::NoSpace && !self.quota.is_used(view, QUOTA_CLEAR_PERCENT);
            if self.clears_alarm && is_mine && has_room {
                let clear = Command::Alarm(AlarmChange { raise: false, member, kind });
                commands.push((clear, "the data is below the quota again: alarm NOSPACE cleared"));
            }
        }
        commands
    }

    /// Lets one of these members vote, if it has caught up.
    async fn promote(&self, waiting: Vec<MemberId>) {
        let raft = &self.cluster.raft;
        let has_caught_up = |id: &MemberId| {
            let matched =
                raft.followers().get(id).filter(|it| it.responds).and_then(|it| it.matched);
            matched.is_some_and(|at| raft.last().0.saturating_sub(at.0) <= CAUGHT_UP)
        };
        let Some(member) = waiting.into_iter().find(has_caught_up) else { return };
        match self.changes.change_here(&MemberChange::Seat(member)).await {
            Attempt::Applied(applied) if applied.outcome.is_ok() => {
                tracing::info!(%member, "a new member has caught up and is now a voter");
            }
            _ => tracing::debug!(%member, "does not vote yet"),
        }
    }
}

/// The members that were added as voters, and do not vote yet. One that never published itself may have been stopped
/// again, and as a voter it would cost the others their quorum.
fn waiting_voters(view: &View) -> impl Iterator<Item = MemberId> {
    let members = view.members().present.iter();
    members.filter(|(_, it)| it.seat_reserved && it.incarnation.is_some()).map(|(id, _)| *id)
}

fn advice(member: MemberId, kind: AlarmKind) -> &'static str {
    match kind {
        _ if (member, kind) == MOVED => {
            "another cluster has taken over: stop this one, or run `kvctl migrate undo`"
        }
        AlarmKind::NoSpace => {
            "writes that add data are refused: compact history, delete keys or raise --quota-backend-bytes"
        }
        AlarmKind::Corrupt => "the members' states differ: see which with `kvctl endpoint hashkv`",
    }
}
