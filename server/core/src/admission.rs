//! Checks whether a command may run at all: alarms and rights. The state machine decides with them, and members ask them
//! before they propose.

use bytes::Bytes;

use crate::auth::{Auth, AuthError, Need, of_command};
use crate::command::{Actor, AlarmKind, Command};
use crate::ids::LeaseId;
use crate::meter::visited;
use crate::mutants::{Mutant, active};
use crate::mvcc::Shared;
use crate::outcome::Rejection;
use crate::range::KeyRange;
use crate::tables::Tables;

/// Refuses a command because of an alarm. A corrupt state is reported before missing space, as in etcd.
pub(crate) fn check_alarms(tables: &Tables, command: &Command) -> Result<(), Rejection> {
    let stopped_by_corruption = match command {
        Command::Put(_)
        | Command::LeaseGrant(_)
        | Command::Txn(_)
        | Command::DeleteRange(_)
        | Command::Compact(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseExpire(_) => true,
        // Renewals continue, as in etcd, where they are not log entries.
        Command::LeaseRenew(_)
        | Command::LeaseRemaining(_)
        | Command::Alarm(_)
        | Command::Publish(_)
        | Command::ClusterVersion(_)
        | Command::Downgrade(_)
        | Command::ReserveSeat(_)
        | Command::Auth(_) => false,
    };
    if stopped_by_corruption && tables.is_raised(AlarmKind::Corrupt) {
        return Err(Rejection::Corrupt);
    }
    if tables.is_raised(AlarmKind::NoSpace) && command.grows() {
        return Err(Rejection::NoSpace);
    }
    Ok(())
}

/// Refuses a command that the user has no right to. `actor` is `None` for the cluster itself.
pub(crate) fn check_rights(
    auth: &Auth,
    shared: &Shared,
    actor: Option<&Actor>,
    command: &Command,
) -> Result<(), AuthError> {
    let (Some(actor), true) = (actor, auth.enabled) else { return Ok(()) };
    if active(Mutant::WritesNeedNothing) {
        return Ok(());
    }
    // The keys that the user may write cannot change the decision, so they are not listed.
    let keys_of = |lease| Vec::from_iter(forbidden_key(auth, shared, actor, lease, Need::Write));
    auth.permits(actor, &of_command(command, &keys_of))
}

/// The first key of a lease to which the user lacks this right. It visits one key for each permitted range, however many
/// keys the lease has.
pub(crate) fn forbidden_key(
    auth: &Auth,
    shared: &Shared,
    actor: &Actor,
    lease: LeaseId,
    right: fn(KeyRange) -> Need,
) -> Option<Bytes> {
    let mut from = Bytes::new();
    loop {
        let key = shared.read().leases.key_from(lease, &from)?;
        visited(1);
        match auth.first_forbidden(&actor.user, &right(KeyRange::From(key.clone())))? {
            forbidden if forbidden == key => return Some(key),
            forbidden => from = forbidden,
        }
    }
}
