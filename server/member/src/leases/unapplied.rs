//! The leases that committed entries change, while these entries wait behind a long one. The renewal of any other lease
//! need not wait for the applier.

use std::collections::BTreeMap;

use kvd_core::codec::{decode_payload, decode_proposal};
use kvd_core::command::Command;
use kvd_core::ids::{Index, LeaseId};
use kvd_storage::log::RaftLog;

use crate::limits::APPEND_BYTES_MAX;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Unapplied {
    /// The last entry that was read. Committed entries never change, so each is read once.
    read: Index,
    /// The last entry that changes each lease.
    changed: BTreeMap<LeaseId, Index>,
}

impl Unapplied {
    /// Whether no entry after `applied` and up to `committed` changes the lease; `None` if they are not all in memory.
    pub(super) fn spares(
        &mut self,
        log: &RaftLog,
        id: LeaseId,
        (applied, committed): (Index, Index),
    ) -> Option<bool> {
        if self.read <= applied {
            *self = Self { read: applied, changed: BTreeMap::new() };
        }
        while self.read < committed {
            let entries = log.read_tail(self.read.next(), committed.next(), APPEND_BYTES_MAX);
            for entry in entries.filter(|entries| !entries.is_empty())? {
                let (proposal, _membership) = decode_payload(entry.payload).ok()?;
                let proposal = proposal.map(decode_proposal).transpose().ok()?;
                let leases = proposal.map_or_else(Vec::new, |it| changed_by(&it.command));
                self.read = entry.log_id.index;
                self.changed.extend(leases.into_iter().map(|id| (id, self.read)));
            }
        }
        Some(self.changed.get(&id).is_none_or(|last| *last <= applied))
    }
}

fn changed_by(command: &Command) -> Vec<LeaseId> {
    match command {
        Command::LeaseGrant(grant) => vec![grant.id],
        Command::LeaseRevoke(revoke) => vec![revoke.id],
        Command::LeaseExpire(expire) => vec![expire.id],
        Command::LeaseRemaining(noted) => noted.leases.iter().map(|lease| lease.id).collect(),
        _ => Vec::new(),
    }
}
