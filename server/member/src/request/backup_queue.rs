//! The queue of clients that want a snapshot, and the rule by which a transfer is aborted.
//!
//! A transfer pins a View, and meanwhile compaction frees nothing. So only a few run at a time, and the other clients
//! wait in the order of their arrival. A slow client keeps its turn for as long as that harms no other.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::Unavailable;
use crate::limits::{BACKUP_STALL_TIMEOUT, BACKUPS_MAX, BACKUPS_WAITING_MAX};

/// The clients that get a snapshot or wait for one; clones share them.
#[derive(Clone)]
pub(super) struct Queue {
    places: Arc<Semaphore>,
    turns: Arc<Semaphore>,
}

/// A client's turn; dropping it lets the next client begin.
pub(super) struct Turn {
    _place: OwnedSemaphorePermit,
    _turn: OwnedSemaphorePermit,
}

impl Queue {
    pub(super) fn new() -> Self {
        Self {
            places: Arc::new(Semaphore::new(BACKUPS_MAX + BACKUPS_WAITING_MAX)),
            turns: Arc::new(Semaphore::new(BACKUPS_MAX)),
        }
    }

    /// Takes a place, unless the queue is full. The future returns the turn; dropping it gives the place up.
    pub(super) fn enter(&self) -> Result<impl Future<Output = Turn> + use<>, Unavailable> {
        let place = Arc::clone(&self.places).try_acquire_owned();
        let place = place.map_err(|_all_taken| Unavailable::TooManyBackups)?;
        let turn = Arc::clone(&self.turns).acquire_owned();
        Ok(async { Turn { _turn: turn.await.expect("it is never closed"), _place: place } })
    }

    /// Whether a client waits for its turn.
    pub(super) fn has_waiters(&self) -> bool {
        self.places.available_permits() < BACKUPS_WAITING_MAX
    }
}

/// The harm that a transfer does by going on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Harm {
    /// Another client waits for the turn.
    pub(super) has_waiters: bool,
    /// Compaction waits, and the quota or the disk is nearly full.
    pub(super) lacks_space: bool,
}

impl Harm {
    /// Why a transfer must end, if it must. It is overdue if it has taken longer than its size warrants; `stalled` is the
    /// time for which its client has read nothing.
    pub(super) fn verdict(self, is_overdue: bool, stalled: Duration) -> Option<Unavailable> {
        if self.lacks_space && is_overdue {
            Some(Unavailable::BackupTooSlow)
        } else {
            (self.has_waiters && stalled >= BACKUP_STALL_TIMEOUT)
                .then_some(Unavailable::BackupStalled)
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_a_harmful_transfer_is_aborted() {
        use Unavailable::{BackupStalled, BackupTooSlow};
        let (moving, stalled) = (BACKUP_STALL_TIMEOUT / 2, BACKUP_STALL_TIMEOUT);
        for (has_waiters, lacks_space, is_overdue, pause, expected) in [
            (false, false, true, stalled, None),
            (true, false, true, moving, None),
            (true, true, false, moving, None),
            (false, true, false, stalled, None),
            (true, false, false, stalled, Some(BackupStalled)),
            (false, true, true, moving, Some(BackupTooSlow)),
        ] {
            let harm = Harm { has_waiters, lacks_space };
            assert_eq!(
                harm.verdict(is_overdue, pause),
                expected,
                "{harm:?} {is_overdue} {pause:?}"
            );
        }
    }

    #[test]
    fn the_queue_is_bounded_and_a_client_that_leaves_frees_its_place() {
        let queue = Queue::new();
        let begin = |_| queue.enter().unwrap().now_or_never().unwrap();
        let mut sending: Vec<Turn> = (0..BACKUPS_MAX).map(begin).collect();
        assert!(!queue.has_waiters());
        let mut waiting: Vec<_> =
            (0..BACKUPS_WAITING_MAX).map(|_| Box::pin(queue.enter().unwrap())).collect();
        assert!(queue.has_waiters() && waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        assert_eq!(queue.enter().err(), Some(Unavailable::TooManyBackups));
        drop(waiting.remove(0));
        assert!(queue.enter().is_ok());
        sending.pop();
        assert!((&mut waiting[1]).now_or_never().is_none());
        assert!((&mut waiting[0]).now_or_never().is_some());
    }
}
