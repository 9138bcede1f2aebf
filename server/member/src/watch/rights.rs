//! Watches need the right to read their keys: when they are created, and as long as they run.
//!
//! Before a member sends events, it ends the watches whose users have lost that permission. So no user gets a change
//! from after the loss. `--end-watches=false` turns this off.

use std::sync::Arc;

use kvd_core::auth::{Auth, AuthError, Need};
use kvd_core::command::Actor;
use kvd_core::mutants::{Mutant, active};
use kvd_core::range::KeyRange;
use kvd_core::view::View;

use super::Watches;
use super::hub::{Hub, StreamKey};
use super::request::Create;
use crate::{Caller, User, audit};

/// The reason for refusing a watch whose token is not valid. Like the others, it is how Go prints the error of a call.
pub const INVALID_TOKEN: &str =
    "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";

/// The reason if the token belongs to another revision of users and roles.
pub const OLD_REVISION: &str =
    "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old";

impl Watches {
    /// Creates a watch, or answers why it cannot be created. Rights are checked under the hub's lock, so that no watch
    /// is created between a change of rights and the look for watches that it ends.
    pub(super) fn create(&self, caller: &Caller, stream: StreamKey, create: Create) {
        let mut hub = self.hub();
        let view = self.judged_view(&mut hub);
        let needs = [Need::Read(create.interest.range.clone())];
        let is_checked = !active(Mutant::PastNeedsNothing) || create.start.is_none();
        let (actor, auth) = (caller.user.actor().filter(|_| is_checked), view.auth());
        let permitted = |actor| caller.user.check_token(auth).and(auth.permits(actor, &needs));
        match actor.and_then(|actor| permitted(actor).err()) {
            Some(error) => {
                audit::refused(caller, &needs, &error.to_string());
                hub.refuse(stream, reason(error));
            }
            None => hub.create(stream, caller, create),
        }
    }

    /// Ends the watches whose users have no right to their keys in the present View, and returns that View. If the hub
    /// delivers only changes up to it, no user gets a change from after the loss of the right.
    pub(super) fn judged_view(&self, hub: &mut Hub) -> View {
        let view = self.published.view();
        if self.ends_watches {
            hub.judge(view.auth());
        }
        view
    }
}

impl Hub {
    /// Ends the watches that their users have no right to.
    fn judge(&mut self, auth: &Arc<Auth>) {
        let Some(before) = self.judged_before(auth) else { return };
        let check = |user: &User, range: &KeyRange| may_go_on(&before, auth, user, range);
        for (stream, id, refused) in self.refused(check) {
            self.end(stream, id, reason(refused));
        }
    }
}

/// The user's present rights count, not the age of the identification: the user can't renew that on an open stream.
///
/// As in etcd, a watch outlives its user's password. But if several changes were applied at once, a new password may
/// belong to a new user of the same name, so the client must log in again.
fn may_go_on(before: &Auth, auth: &Auth, user: &User, range: &KeyRange) -> Result<(), AuthError> {
    let Some(actor) = user.actor() else { return Ok(()) };
    if matches!(user, User::LoggedIn { .. })
        && auth.enabled
        && auth.revision > before.revision + 1
        && auth.user(&actor.user).is_some_and(|user| user.password_set > before.revision)
    {
        return Err(AuthError::OldRevision);
    }
    let actor = Actor { user: actor.user.clone(), auth_revision: Actor::PRESENT };
    auth.permits(&actor, &[Need::Read(range.clone())])
}

/// The reason as etcd sends it, which is how Go prints the error of a call.
fn reason(error: AuthError) -> &'static str {
    match error {
        AuthError::UserEmpty => {
            "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"
        }
        AuthError::OldRevision => OLD_REVISION,
        _ => "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
    }
}
