//! Checks whether a command may run at all: alarms, rights, quotas, grants of leases, and the owners of sessions. The
//! state machine decides with them, and members ask them before they propose.

mod quotas;

use bytes::Bytes;
use sha1::{Digest as _, Sha1};

pub(crate) use self::quotas::check_quotas;
use crate::auth::{Auth, AuthError, Need, of_command};
use crate::command::{Actor, AlarmKind, Command, LeaseGrant};
use crate::ids::{LeaseId, RequestId};
use crate::limits::LEASE_TTL_SECONDS_MAX;
use crate::member_id::first_eight_bytes;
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
        | Command::Import(_)
        | Command::LeaseExpire(_) => true,
        // Renewals continue, as in etcd, where they are not log entries.
        Command::LeaseRenew(_)
        | Command::LeaseRemaining(_)
        | Command::Alarm(_)
        | Command::Publish(_)
        | Command::ClusterVersion(_)
        | Command::Downgrade(_)
        | Command::ReserveSeat(_)
        | Command::Auth(_)
        | Command::Quota(_)
        | Command::DeclareLost(_)
        | Command::SkipRevisions(_)
        | Command::Dictionary(_) => false,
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

/// Refuses a grant that is not possible.
pub(crate) fn check_grant(shared: &Shared, grant: LeaseGrant) -> Result<(), Rejection> {
    if grant.id == LeaseId(0) {
        return Err(Rejection::LeaseNotFound);
    }
    if grant.ttl_seconds > LEASE_TTL_SECONDS_MAX {
        return Err(Rejection::LeaseTtlTooLarge);
    }
    if shared.read().leases.contains(grant.id) {
        return Err(Rejection::LeaseExists);
    }
    Ok(())
}

/// The request's id in a session that belongs to the user. Another user who gives the same id does not get the
/// remembered answer. Sessions end when authentication is turned on or off, because their owner is then another one.
pub(crate) fn owned_id(
    auth: &Auth,
    id: RequestId,
    actor: Option<&Actor>,
) -> Result<RequestId, Rejection> {
    if id.opened < auth.switched_at {
        return Err(Rejection::SessionUnknown);
    }
    let Some(actor) = actor.filter(|_| auth.enabled) else { return Ok(id) };
    // A user must not be able to steer the hash, or could choose an id that meets another one's session.
    let mut hash = Sha1::new();
    hash.update(id.client.to_be_bytes());
    hash.update(actor.user.as_bytes());
    Ok(RequestId { client: first_eight_bytes(&hash.finalize()), ..id })
}
