//! Applies the parts of another cluster's history.

use std::cmp::Ordering;

use super::State;
use super::commands::{Done, Wanted};
use super::leases::lease_row;
use crate::checkpoint::Table;
use crate::codec::encode_lease;
use crate::command::{HOLD, Import, LeaseTimes};
use crate::ids::{Index, LeaseId};
use crate::lease::table::{LeaseChange, LeaseTerms};
use crate::limits::LEASE_TTL_SECONDS_MAX;
use crate::mvcc::txn;
use crate::outcome::{Fatal, ReadError, Rejection, Response};

impl State {
    pub(super) fn import(&mut self, index: Index, import: &Import) -> Result<Done, Fatal> {
        // A member that was frozen may propose it after the end of the migration.
        if !self.shared.read().leases.contains(HOLD) {
            return Ok(Rejection::LeaseNotFound.into());
        }
        if let Import::Changes(revision, _) | Import::LeaseEnd(revision, _) = import {
            match revision.cmp(&self.revision.next()) {
                Ordering::Less => return Ok(Rejection::Compacted.into()),
                Ordering::Greater => return Ok(Rejection::FutureRevision.into()),
                Ordering::Equal => {}
            }
        }
        match import {
            Import::Changes(_, changes) => {
                let plan = txn::plan(&self.writing().reader(), changes);
                let unanswered =
                    Wanted { work_max: u64::MAX, asked: None, kept: None, writer: None };
                match plan.map_err(ReadError::into_fatal)? {
                    Ok(plan) => self.write(&plan.ops, unanswered, |_, _| Response::None),
                    Err(rejection) => Ok(rejection.into()),
                }
            }
            Import::LeaseEnd(_, id) => Ok(self.lease_revoke(*id)),
            Import::Leases(leases) => Ok(self.import_leases(index, leases)),
        }
    }

    fn import_leases(&mut self, granted_at: Index, leases: &[LeaseTimes]) -> Done {
        if leases.iter().any(|lease| lease.id == LeaseId(0)) {
            return Rejection::LeaseNotFound.into();
        }
        if leases.iter().any(|lease| lease.ttl_seconds > LEASE_TTL_SECONDS_MAX) {
            return Rejection::LeaseTtlTooLarge.into();
        }
        let grant = |&LeaseTimes { id, ttl_seconds, left_seconds }| {
            let ttl_seconds = ttl_seconds.max(1);
            // Zero stands for the full time.
            let remaining_seconds = left_seconds.clamp(1, ttl_seconds) % ttl_seconds;
            let terms = LeaseTerms { ttl_seconds, granted_at, remaining_seconds };
            let mut keys = self.shared.write();
            let old = keys.leases.get_mut(id).map(|it| std::mem::replace(&mut it.terms, terms));
            if old.is_none() {
                keys.leases.grant(id, terms);
            }
            let row = Some(encode_lease(terms));
            self.rows.replace(Table::Lease, lease_row(id), old.map(encode_lease), row);
            LeaseChange::Granted { id, terms }
        };
        Done { leases: leases.iter().map(grant).collect(), ..Done::nothing(Response::None) }
    }
}
