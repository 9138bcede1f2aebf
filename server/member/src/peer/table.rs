//! The table of the other members: all that this member knows about each, besides the replicated state.
//!
//! One probe for each member fills it (`tasks/probes`). Every other task reads it, and makes no calls of its own to
//! learn whether a member runs, how far away it is, or how it regards this one.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_core::ids::MemberId;
use kvd_proto::peer::Report;
use parking_lot::MutexGuard;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use super::address::Address;
use super::contact::{Contact, Round};
use super::identity::{OTHER_CLUSTER, OUTDATED, PREVIOUS_MINOR, PROTOCOL};
use super::pool::{CallError, Lane, Peers};
use super::suspicion::Suspicion;
use crate::presence::millis;
use crate::timing::Timing;

/// The other members, by their ids.
pub(crate) type Table = BTreeMap<MemberId, PeerStatus>;

/// One other member.
#[derive(Default)]
pub(crate) struct PeerStatus {
    pub(crate) contact: Contact,
    /// The minor version of the protocol with which it was last heard.
    pub(super) minor: Option<u32>,
    pub(crate) standing: Standing,
    pub(super) address: Address,
    pub(super) suspicion: Suspicion,
    /// By purpose, with the URLs for which each was made.
    pub(super) channels: BTreeMap<Lane, (Vec<String>, Channel)>,
}

/// How another member regards this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It does not respond, or does not know this data directory.
    #[default]
    Unknown,
    /// It counts this member, with this data directory, among the members.
    Accepted,
    /// It refuses this member's calls.
    Refused,
    /// It belongs to another cluster.
    Foreign,
}

/// Reading.
impl Peers {
    pub(crate) fn table(&self) -> MutexGuard<'_, Table> {
        // A panic aborts the process; either way the content is whole.
        self.inner.table.lock()
    }

    /// The limits for steps with all members: those for the farthest one whose distance is known.
    pub(crate) fn timing(&self) -> Timing {
        let farthest = self.table().values().filter_map(|it| it.contact.round_trip()).max();
        self.inner.dialer.timing.at(farthest.unwrap_or_default())
    }

    /// The limits for steps with a member that may be as far away as the flags allow.
    pub(crate) fn unknown_distance(&self) -> Timing {
        self.inner.dialer.timing
    }

    /// The limits for steps with one member.
    pub(crate) fn timing_to(&self, member: MemberId) -> Timing {
        self.table().get(&member).map_or(self.inner.dialer.timing, |it| self.timing_of(it))
    }

    /// The same for a row of the table.
    pub(crate) fn timing_of(&self, status: &PeerStatus) -> Timing {
        let unknown = self.inner.dialer.timing;
        status.contact.round_trip().map_or(unknown, |round_trip| unknown.at(round_trip))
    }

    /// A member's last report, if it is recent enough to decide by.
    pub(crate) fn present<'a>(&self, status: &'a PeerStatus) -> Option<&'a Report> {
        let ((report, at), timing) = (status.contact.report.as_ref()?, self.timing_of(status));
        let is_recent = self.presence().ran_since(*at) <= timing.silence();
        (is_recent && !status.contact.is_gone(timing)).then_some(report)
    }

    /// See [`Contact::is_gone`].
    pub(crate) fn is_gone(&self, member: MemberId) -> bool {
        self.table().get(&member).is_some_and(|it| it.contact.is_gone(self.timing_of(it)))
    }

    /// See [`Contact::is_gone_after`].
    pub(crate) fn is_gone_after(&self, member: MemberId, ran_at: Instant) -> bool {
        let table = self.table();
        table.get(&member).is_some_and(|it| it.contact.is_gone_after(ran_at, self.timing_of(it)))
    }

    /// For each member, whether it responds, from a distance that the flags allow.
    pub(crate) fn reachable(&self) -> BTreeMap<MemberId, bool> {
        let is_reachable = |it: &PeerStatus| {
            it.contact.failure.is_none()
                && self.present(it).is_some()
                && !it.contact.is_too_far(self.timing_of(it))
        };
        let table = self.table();
        let probed = table.iter().filter(|(_, it)| it.contact.probed.is_some());
        probed.map(|(member, it)| (*member, is_reachable(it))).collect()
    }

    /// How a member regarded this one at the last call.
    pub(crate) fn standing_with(&self, member: MemberId) -> Standing {
        self.table().get(&member).map(|it| it.standing).unwrap_or_default()
    }

    /// Whether any other member accepted this one at the last call.
    pub(crate) fn is_accepted(&self) -> bool {
        let is_other = |member: &MemberId| *member != self.inner.own.member_id;
        self.table().iter().any(|(id, it)| is_other(id) && it.standing == Standing::Accepted)
    }

    /// The minor version of the protocol with which a member was last heard.
    pub(super) fn minor_of(&self, member: MemberId) -> Option<u32> {
        self.table().get(&member)?.minor
    }

    /// Whether this member called itself in vain, at its listed peer URL, in the roll call of its start.
    pub(crate) fn has_missed_itself(&self) -> bool {
        self.table().get(&self.inner.own.member_id).is_some_and(|own| own.minor.is_none())
    }

    /// Whether all these members run this release. A member without a state has nothing that the previous release could
    /// take back, so it need not wait for those that do not respond.
    pub(crate) fn are_upgraded<'a>(
        &self,
        mut members: impl Iterator<Item = &'a MemberId>,
        has_state: bool,
    ) -> bool {
        let table = self.table();
        let is_upgraded = |it: &PeerStatus| match it.minor {
            Some(minor) => minor >= PROTOCOL.1,
            None => !has_state && it.contact.failure.is_some(),
        };
        members.all(|id| *id == self.inner.own.member_id || table.get(id).is_some_and(is_upgraded))
    }

    /// Refuses a member that was last heard with a release before the previous one. It would stop at newer entries.
    pub(crate) fn check_release(&self, member: MemberId) -> Result<(), Status> {
        match self.minor_of(member) {
            Some(..PREVIOUS_MINOR) => {
                Err(Status::failed_precondition(format!("member {member} runs {OUTDATED}")))
            }
            _ => Ok(()),
        }
    }

    /// A member's peer URLs, and why it does or does not respond, in words for the operator.
    pub(crate) fn why(&self, member: MemberId) -> String {
        let (urls, table) = (self.address(member, &[]).join(","), self.table());
        let Some(it) = table.get(&member) else { return format!("{urls}: no answer yet") };
        let is_stalled =
            |report: &Report| report.log_stalled_ms >= millis(self.timing_of(it).stall());
        let cause = match (&it.contact.failure, self.present(it), it.contact.round_trip()) {
            (Some(failure), ..) => failure.cause.clone(),
            (_, Some(report), _) if is_stalled(report) => "its disk is stalled".to_owned(),
            (_, Some(_), Some(round_trip)) => {
                format!("it answers, in {} ms", round_trip.as_millis())
            }
            _ => "no answer yet".to_owned(),
        };
        format!("{urls}: {cause}")
    }

    /// Changes after each probe.
    pub(crate) fn probed(&self) -> watch::Receiver<()> {
        self.inner.probed.subscribe()
    }

    /// Has all members probed at once, and waits until `found` has a result. It also gets the round of these probes.
    pub(crate) async fn probe_until<T>(&self, found: impl Fn(&Table, Round) -> Option<T>) -> T {
        let (mut probed, asked) = (self.probed(), self.hurry());
        loop {
            if let Some(found) = found(&self.table(), asked) {
                return found;
            }
            // The sender lives in `self`, so waiting can only end with a change.
            let _changed = probed.changed().await;
        }
    }
}

/// Writing.
impl Peers {
    /// Has all members probed at once.
    pub(crate) fn hurry(&self) -> Round {
        self.inner.hurry.send_modify(|round| *round += 1);
        *self.inner.hurry.borrow()
    }

    /// Changes when probes are wanted at once.
    pub(crate) fn hurried(&self) -> watch::Receiver<Round> {
        self.inner.hurry.subscribe()
    }

    /// Notes the version in a report, and refuses the report if its member is outdated.
    pub(crate) fn admit_report(&self, from: MemberId, report: &Report) -> Result<(), Status> {
        self.heard_version(from, report.protocol_minor);
        self.check_release(from)
    }

    /// Takes the report in a member's call.
    pub(crate) fn note_call(&self, from: MemberId, report: Report) {
        let is_back = self.change(from, |it| {
            let (timing, was_absent) = (self.timing_of(it), self.present(it).is_none());
            it.contact.note_call(report, Instant::now(), timing);
            was_absent && it.contact.failure.is_some()
        });
        if is_back {
            self.hurry();
        }
    }

    /// Takes the report in a member's response, which came after this time. `is_first` on a new connection.
    pub(crate) fn note_response(
        &self,
        from: MemberId,
        report: Report,
        round: Round,
        took: Duration,
        is_first: bool,
    ) {
        if let Some(known) = report.known_incarnation {
            self.note_standing(from, Ok(known));
        }
        self.change(from, |it| {
            if is_first {
                it.contact.note_connection();
            }
            it.contact.note_response(report, round, took);
        });
        self.inner.probed.send_replace(());
    }

    /// Notes that a probe on a new connection has failed.
    pub(crate) fn note_failure(
        &self,
        to: MemberId,
        error: &CallError,
        round: Round,
        begun: Instant,
    ) {
        self.note_standing(to, Err(error));
        let refused_at = error.is_refused().then_some(begun);
        self.change(to, |it| it.contact.note_failure(error.to_string(), refused_at, round));
        self.inner.probed.send_replace(());
    }

    /// Notes the incarnation under which a member knows this one, or why it did not tell.
    pub(super) fn note_standing(&self, member: MemberId, known: Result<u64, &CallError>) {
        let standing = match known {
            Ok(known) if known == self.inner.own.incarnation.0 => Standing::Accepted,
            Err(CallError::Refused(why)) if why.starts_with(OTHER_CLUSTER) => Standing::Foreign,
            Err(CallError::Refused(_)) => Standing::Refused,
            _ => Standing::Unknown,
        };
        self.change(member, |it| it.standing = standing);
    }

    /// Notes a member's minor version of the protocol.
    pub(crate) fn heard_version(&self, member: MemberId, minor: u32) {
        let before = self.change(member, |it| it.minor.replace(minor));
        if before > Some(minor) {
            // Before the next tick, a checkpoint could begin a format that keeps this member from following it.
            self.hurry();
            tracing::info!(%member, "another member has gone back to an older release");
        }
        if minor < PREVIOUS_MINOR && before.is_none_or(|before| before >= PREVIOUS_MINOR) {
            tracing::warn!(%member, "another member is refused: it runs {OUTDATED}");
        }
    }

    /// Forgets the members that have left the cluster, and closes the connections to them.
    pub(crate) fn keep(&self, is_member: impl Fn(MemberId) -> bool) {
        self.table().retain(|member, _| is_member(*member));
    }

    pub(super) fn change<T>(
        &self,
        member: MemberId,
        change: impl FnOnce(&mut PeerStatus) -> T,
    ) -> T {
        change(self.table().entry(member).or_default())
    }
}
