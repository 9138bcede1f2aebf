//! Executes each command on the state.

use super::State;
use crate::admission::{check_alarms, check_rights};
use crate::command::{Command, Compact, Proposal};
use crate::event::{Changed, Event};
use crate::ids::{Index, QuotaId};
use crate::lease::table::LeaseChange;
use crate::meter::Cost;
use crate::mutants::{Mutant, active};
use crate::mvcc::Keys;
use crate::mvcc::compact::{self, Sweep};
use crate::mvcc::lost::is_kept;
use crate::mvcc::record::Record;
use crate::outcome::{Fatal, Rejection, Response};

/// The limits within which a command runs, and the answers that are built.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    /// The entry's limit on work.
    pub(super) work_max: u64,
    /// The limit of the answer for a client that waits here. It differs between members.
    pub(super) asked: Option<Cost>,
    /// The limit of the answer that is remembered. It is the same on all members.
    pub(super) kept: Option<Cost>,
    /// The quota of the user who sent the command.
    pub(super) writer: Option<QuotaId>,
}

/// What a command did.
pub(super) struct Done {
    pub(super) outcome: Result<Response, Rejection>,
    /// The answer within [`Wanted::kept`], if it fits.
    pub(super) kept: Option<Response>,
    pub(super) events: Vec<Event>,
    pub(super) changed: Changed,
    pub(super) leases: Vec<LeaseChange>,
}

impl Done {
    pub(super) fn nothing(response: Response) -> Self {
        let (events, changed, leases) = Default::default();
        Self { outcome: Ok(response), kept: None, events, changed, leases }
    }
}

impl From<Rejection> for Done {
    fn from(rejection: Rejection) -> Self {
        Self { outcome: Err(rejection), ..Self::nothing(Response::None) }
    }
}

impl State {
    /// Executes the command, unless an alarm forbids it or the user has no right to it. This decides for good: a change
    /// of rights that comes before the command in the log counts.
    pub(super) fn perform(
        &mut self,
        index: Index,
        proposal: &Proposal,
        wanted: Wanted,
    ) -> Result<Done, Fatal> {
        let (actor, command) = (proposal.actor.as_ref(), &proposal.command);
        let permitted = || {
            if let Some((actor, password_at)) = actor.zip(proposal.password_at) {
                self.tables.auth.check_token(actor, password_at)?;
            }
            Ok(check_rights(&self.tables.auth, &self.shared, actor, command)?)
        };
        let writer = self.tables.quotas.of_user(&self.tables.auth, actor);
        match check_alarms(&self.tables, command).and_then(|()| permitted()) {
            Ok(()) => self.execute(index, command, Wanted { writer, ..wanted }),
            Err(rejection) => Ok(rejection.into()),
        }
    }

    fn execute(&mut self, index: Index, command: &Command, wanted: Wanted) -> Result<Done, Fatal> {
        let done = match command {
            Command::Put(put) => return self.put(put, wanted),
            Command::DeleteRange(delete) => return self.delete(delete, wanted),
            Command::Txn(txn) => return self.txn(txn, wanted),
            Command::Import(import) => self.import(index, import)?,
            Command::Compact(_)
                if active(Mutant::CompactionLocal) && wanted.asked.or(wanted.kept).is_none() =>
            {
                Done::nothing(Response::Compact)
            }
            Command::Compact(compact) => self.compact(*compact),
            Command::SkipRevisions(count) => {
                self.revision.0 += count.cast_signed();
                self.compact(Compact { revision: self.revision.0 })
            }
            Command::LeaseGrant(grant) => self.lease_grant(index, *grant),
            Command::LeaseRevoke(revoke) => self.lease_revoke(revoke.id),
            Command::LeaseExpire(expire) => self.lease_expire(*expire),
            Command::LeaseRenew(renew) => self.lease_renew(renew),
            Command::LeaseRemaining(remaining) => self.lease_remaining(remaining),
            Command::Alarm(change) => {
                let touched = self.tables.change_alarm(*change, &mut self.rows);
                Done::nothing(Response::Alarm(touched))
            }
            Command::Publish(publish) => {
                if self.tables.publish(publish, &mut self.rows) {
                    Done::nothing(Response::None)
                } else {
                    Rejection::MemberNotFound.into()
                }
            }
            Command::ReserveSeat(member) => {
                if self.tables.reserve_seat(*member, &mut self.rows) {
                    Done::nothing(Response::None)
                } else {
                    Rejection::MemberNotFound.into()
                }
            }
            Command::ClusterVersion(version) => {
                self.tables.set_cluster_version(*version, &mut self.rows);
                Done::nothing(Response::None)
            }
            Command::Auth(change) => match self.tables.change_auth(change, index, &mut self.rows) {
                Ok(()) => Done::nothing(Response::None),
                Err(error) => Rejection::from(error).into(),
            },
            Command::Quota(change) => self.change_quota(change),
            Command::Dictionary(change) => {
                self.change_dictionaries(index, change);
                Done::nothing(Response::None)
            }
            Command::DeclareLost(stubs) => {
                let Keys { index: keys, lost, .. } = &mut *self.shared.write();
                let stubs = stubs.iter().flat_map(|(at, it)| Record::decode_stub(*at, it.clone()));
                for stub in stubs.filter(|stub| is_kept(keys, stub, self.compacted)) {
                    lost.declare(&stub, index, &mut self.rows);
                }
                Done::nothing(Response::None)
            }
            Command::Downgrade(target) => {
                self.tables.set_downgrade(*target, &mut self.rows);
                Done::nothing(Response::None)
            }
        };
        // These answers contain no keys, so they are small.
        Ok(Done { kept: wanted.kept.and_then(|_| done.outcome.clone().ok()), ..done })
    }

    fn compact(&mut self, compact: Compact) -> Done {
        match compact::check(compact, self.revision, self.compacted) {
            Ok(mark) => {
                self.compacted = Some(mark);
                self.count_compacted(mark);
                let Keys { index, lost, .. } = &mut *self.shared.write();
                lost.compact(index, mark, &mut self.rows);
                self.sweep = Some(Sweep { after: None });
                Done::nothing(Response::Compact)
            }
            Err(rejection) => rejection.into(),
        }
    }
}
