//! Connects the links to a member with the probe that tests calls to it (`tasks/reports`).
//!
//! A firewall may stop only new connections, or only established ones. So the probe connects anew whenever another link
//! does not open, and the other links end when the probe finds that only new connections work.

use kvd_core::ids::MemberId;
use tokio::sync::watch;

use super::pool::Peers;

/// The doubts about the connections to one member.
#[derive(Default)]
pub(super) struct Suspicion {
    /// Set while a link has begun to open and none has opened since: whether the probe has seen that before.
    opening: Option<bool>,
    /// Changes when the established connections turn out to be dead.
    severed: watch::Sender<()>,
}

impl Peers {
    /// Whether a link to the member began to open before the last call, and none has opened since.
    pub(crate) fn take_doubt(&self, member: MemberId) -> bool {
        self.suspect(member, |it| {
            let before = it.opening;
            it.opening = (before == Some(false)).then_some(true);
            before == Some(true)
        })
    }

    /// Ends the links to a member on which clients' requests travel. Later calls use new connections.
    pub(crate) fn sever(&self, member: MemberId) {
        self.drop_channels(member);
        self.suspect(member, |it| it.severed.send_replace(()));
    }

    /// Notes that a link begins to open. The result changes when that link must end.
    pub(super) fn note_opening(&self, member: MemberId) -> watch::Receiver<()> {
        self.suspect(member, |it| {
            it.opening = it.opening.or(Some(false));
            it.severed.subscribe()
        })
    }

    pub(super) fn note_opened(&self, member: MemberId) {
        self.suspect(member, |it| it.opening = None);
    }

    fn suspect<T>(&self, member: MemberId, change: impl FnOnce(&mut Suspicion) -> T) -> T {
        change(self.reached().suspicions.entry(member).or_default())
    }
}
