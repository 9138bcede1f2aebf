//! Checks whether an increment continues this member's own history.
//!
//! The live hash of the result covers only live data. If the receiver's past differed and was overwritten since, that
//! would go unseen, and for ever so once the sender's history hash replaced the receiver's. So the receiver extends its
//! own history hash over every record it is sent, and must arrive at the sender's.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::Meta;
use kvd_core::compression::Dictionaries;
use kvd_core::ids::Revision;
use kvd_core::snapshot::history_after;
use kvd_core::view::View;
use parking_lot::{Mutex, MutexGuard};

use super::SnapshotError;

/// The revision that this member last offered as the base of an increment, with its history hash there; clones share
/// it.
#[derive(Clone, Default)]
pub(super) struct Offer {
    made: Arc<Mutex<Option<(Revision, u64)>>>,
}

impl Offer {
    /// Offers a View's revision as the base.
    pub(super) fn make(&self, own: &View) -> Revision {
        *self.lock() = Some((own.revision(), own.state_hash().history));
        own.revision()
    }

    /// The history up to `base`, which must be the revision offered last.
    pub(super) fn history_upto(&self, base: Revision) -> Result<OwnHistory, SnapshotError> {
        match *self.lock() {
            Some((offered, hash)) if offered == base => Ok(OwnHistory { hash }),
            offered => Err(SnapshotError::OtherBase { base, offered: offered.map(|(at, _)| at) }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Revision, u64)>> {
        // A panic aborts the process; either way the content is whole.
        self.made.lock()
    }
}

/// This member's history, and what an increment adds to it.
pub(super) struct OwnHistory {
    hash: u64,
}

impl OwnHistory {
    /// Adds the records of the next block.
    pub(super) fn add(
        &mut self,
        block: &Bytes,
        dictionaries: &Dictionaries,
    ) -> Result<(), SnapshotError> {
        self.hash = history_after(self.hash, block, dictionaries)?;
        Ok(())
    }

    /// Checks that the history hash has become the sender's.
    pub(super) fn ensure_is(&self, sent: &Meta) -> Result<(), SnapshotError> {
        if self.hash == sent.history_hash {
            return Ok(());
        }
        Err(SnapshotError::OtherHistory)
    }
}
