//! The two marks by which `kvctl migrate` changes what a member does: an alarm, and the lease [`HOLD`]. Both are ordinary replicated state, so they
//! outlast restarts and leaders, and etcd and earlier releases store them without acting on them.

use kvd_core::command::{AlarmKind, Command, HOLD};
use kvd_core::ids::MemberId;
use kvd_core::view::View;

use crate::error::Unavailable;

/// With this alarm, the old cluster serves no keys and renews no leases: the new one has taken over.
pub(crate) const MOVED: (MemberId, AlarmKind) =
    (MemberId(u64::from_be_bytes(*b"migrated")), AlarmKind::Corrupt);

/// Refuses if another cluster has taken over.
pub(crate) fn check_not_moved(view: &View) -> Result<(), Unavailable> {
    if view.alarms().contains(&MOVED) { Err(Unavailable::Moved) } else { Ok(()) }
}

/// Whether a command grants or revokes [`HOLD`], which affects the leases of all users.
pub(crate) fn changes_hold(command: &Command) -> bool {
    match command {
        Command::LeaseGrant(grant) => grant.id == HOLD,
        Command::LeaseRevoke(revoke) => revoke.id == HOLD,
        _ => false,
    }
}
