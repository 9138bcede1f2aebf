//! Tells what the state machine would do with a proposal, so that a request that it would refuse stays out of the log,
//! and the cost of a write is known before it takes its turn.
//!
//! This decides nothing for good: other entries can come first, and the state machine checks again.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Access, ReadError, View};
use crate::admission::{
    check_alarms, check_grant, check_quotas, check_rights, forbidden_key, owned_id,
};
use crate::auth::{Auth, AuthError, Need};
use crate::command::{Actor, Command, Proposal};
use crate::ids::{LeaseId, LogId};
use crate::limits::{ANSWER_BYTES_MAX, REQUEST_ANSWER_MEMORY_MAX, TOMBSTONE_BYTES};
use crate::meter::{Cost, Meter};
use crate::mutants::{Mutant, active};
use crate::mvcc::answer::{Op, read_ahead};
use crate::mvcc::encoded::Tag;
use crate::mvcc::read::Reader;
use crate::mvcc::write::check_put;
use crate::mvcc::{compact, txn};
use crate::outcome::{Applied, Rejection};
use crate::range::KeyRange;
use crate::view::QueryResult;

impl View {
    /// Refuses a command that the state machine would refuse in this View. The View's meter counts what applying it and
    /// its answer would cost.
    pub fn foresee(
        &self,
        proposal: &Proposal,
        access: Access,
    ) -> Result<Result<(), Rejection>, ReadError> {
        let (command, reader) = (&proposal.command, self.reader(access));
        let admitted = check_alarms(&self.parts.tables, command)
            .and_then(|()| Ok(self.permits(proposal.actor.as_ref(), command)?));
        if admitted.is_err() {
            return Ok(admitted);
        }
        let admit = |ops: &[Op<'_>]| {
            let writer = self.quotas().of_user(self.auth(), proposal.actor.as_ref());
            match check_quotas(&reader, self.quotas(), writer, ops)? {
                Ok(()) => self.weigh(&reader, ops, proposal),
                refused => Ok(refused),
            }
        };
        Ok(match command {
            // These mutants show only if a refused command reaches the log.
            Command::Put(_) if active(Mutant::ChecksSkipped) => Ok(()),
            Command::Put(put) => match check_put(&reader, put) {
                Ok(()) => admit(&[Op::Put(put)])?,
                refused => refused,
            },
            Command::DeleteRange(delete) => {
                self.weigh(&reader, &[Op::DeleteRange(delete)], proposal)?
            }
            Command::Txn(txn) => match txn::plan(&reader, txn)? {
                Ok(plan) => admit(&plan.ops)?,
                // Leases are read as they are now. If keys have changed since this View, the comparisons may now choose
                // a branch without that lease.
                Err(Rejection::LeaseNotFound) if !reader.sees_newest() => Ok(()),
                Err(rejection) => Err(rejection),
            },
            Command::Compact(it) => {
                compact::check(*it, self.revision(), self.compacted()).map(drop)
            }
            Command::LeaseGrant(grant) => check_grant(&self.parts.shared, *grant),
            Command::LeaseRevoke(revoke) => {
                self.lease_terms(revoke.id).map(drop).ok_or(Rejection::LeaseNotFound)
            }
            Command::Auth(change) => {
                let changed = Auth::clone(self.auth()).change(change, self.at().index.next());
                changed.map(drop).map_err(Rejection::from)
            }
            Command::Quota(change) => self.quotas().check(self.auth(), change).map(drop),
            Command::LeaseExpire(_)
            | Command::LeaseRenew(_)
            | Command::LeaseRemaining(_)
            | Command::Alarm(_)
            | Command::Publish(_)
            | Command::ClusterVersion(_)
            | Command::Downgrade(_)
            | Command::DeclareLost(_)
            | Command::SkipRevisions(_)
            | Command::Import(_)
            | Command::Dictionary(_)
            | Command::ReserveSeat(_) => Ok(()),
        })
    }

    /// The bytes of the tombstones that a client's deletes would add, and of those for all keys.
    pub fn tombstone_bytes(
        &self,
        command: &Command,
        access: Access,
    ) -> Result<(u64, u64), ReadError> {
        let (reader, mut bytes) = (self.reader(access), 0);
        let ops = match command {
            Command::DeleteRange(delete) => vec![Op::DeleteRange(delete)],
            Command::Txn(txn) => txn::plan(&reader, txn)?.map_or_else(|_| Vec::new(), |it| it.ops),
            _ => Vec::new(),
        };
        for op in ops {
            let Op::DeleteRange(delete) = op else { continue };
            reader.walk(&delete.range, self.revision(), None, |found| {
                bytes += TOMBSTONE_BYTES + 2 * found.key.len() as u64;
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok((bytes, self.parts.shared.read().index.tombstone_bytes()))
    }

    /// Refuses a command that the user has no right to.
    pub fn permits(&self, actor: Option<&Actor>, command: &Command) -> Result<(), AuthError> {
        check_rights(self.auth(), &self.parts.shared, actor, command)
    }

    /// The first key of a lease to which the user lacks this right.
    pub fn forbidden_key(
        &self,
        actor: &Actor,
        lease: LeaseId,
        right: fn(KeyRange) -> Need,
    ) -> Option<Bytes> {
        forbidden_key(self.auth(), &self.parts.shared, actor, lease, right)
    }

    /// The remembered answer, if a request with the proposal's id was applied; an error if the id would be refused.
    ///
    /// Sessions are read as they are now, so the answer can name an entry that is not visible yet.
    pub fn recall(
        &self,
        proposal: &Proposal,
    ) -> Result<Result<Option<Applied>, Rejection>, ReadError> {
        let Some(id) = proposal.request_id else { return Ok(Ok(None)) };
        let id = owned_id(self.auth(), id, proposal.actor.as_ref());
        Ok(match id.and_then(|id| self.parts.sessions.lock().recall(id)) {
            Ok(Some((answer, index))) => Ok(Some(answer.repeated(LogId { index, ..self.at() })?)),
            Ok(None) => Ok(None),
            Err(rejection) => Err(rejection),
        })
    }

    /// Counts the cost of the operations' answers, as far as it can be known before any of them has written.
    ///
    /// An entry that needs a damaged value holds up all later ones, also the one that would declare the value lost. So
    /// the values that all members will need are read here first.
    fn weigh(&self, reader: &Reader<'_>, ops: &[Op<'_>], of: &Proposal) -> QueryResult<()> {
        let mut bytes = 0;
        for query in ops.iter().filter_map(|op| op.query()) {
            match reader.range_encoded(&query, self.revision().into(), Tag::KVS, 0)? {
                Ok(found) if bytes + found.bytes <= ANSWER_BYTES_MAX => bytes += found.bytes,
                refused => return Ok(refused.and(Err(Rejection::AnswerTooLarge))),
            }
        }
        let within = |limit, of_answers| {
            let meter = Meter::new(limit);
            match read_ahead(&self.reader(reader.access).metered(&meter), ops, of_answers) {
                Err(ReadError::Miss) if !meter.used().is_within(limit) => Ok(()),
                read => read,
            }
        };
        within(Cost::ANY, false)?;
        let remembered = Cost { answer: REQUEST_ANSWER_MEMORY_MAX, ..Cost::ANY };
        of.request_id.map_or(Ok(()), |_| within(remembered, true)).map(Ok)
    }
}
