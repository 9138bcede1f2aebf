//! Connects the links to a member with the probe that tests calls to it (`tasks/probes`).
//!
//! A firewall may stop only new connections, or only established ones. So the probe connects anew whenever another link
//! does not open, and the other links end when the probe finds that only new connections work.

use kvd_core::ids::MemberId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::pool::Peers;

/// The doubts about the connections to one member.
#[derive(Default)]
pub(super) struct Suspicion {
    /// When a link began to open, if none has opened since.
    opening: Option<Instant>,
    /// Changes when the established connections turn out to be dead.
    severed: watch::Sender<()>,
}

impl Peers {
    /// Whether a link to the member should have opened by now, and none has.
    pub(crate) fn take_doubt(&self, member: MemberId) -> bool {
        self.change(member, |it| {
            let limit = 2 * self.timing_of(it).brief();
            it.suspicion.opening.take_if(|at| self.presence().ran_since(*at) > limit).is_some()
        })
    }

    /// Ends the links to a member on which clients' requests travel. Later calls use new connections.
    pub(crate) fn sever(&self, member: MemberId) {
        self.drop_channels(member);
        self.change(member, |it| it.suspicion.severed.send_replace(()));
    }

    /// Notes that a link begins to open. The result changes when that link must end.
    pub(super) fn note_opening(&self, member: MemberId) -> watch::Receiver<()> {
        self.change(member, |it| {
            it.suspicion.opening.get_or_insert_with(Instant::now);
            it.suspicion.severed.subscribe()
        })
    }

    pub(super) fn note_opened(&self, member: MemberId) {
        self.change(member, |it| it.suspicion.opening = None);
    }
}
