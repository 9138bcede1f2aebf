//! Compaction: the mark moves at once; changes below it are removed in small steps.
//!
//! A step removes the changes of a few keys from the index and marks their records dead. Blocks are rewritten
//! elsewhere, so compaction doesn't hold up writes. It waits for readers that may still read below the mark.

use std::sync::Arc;

use super::Shared;
use crate::command::Compact;
use crate::ids::Revision;
use crate::outcome::{Fatal, Rejection};

/// The result of one step of physical compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactProgress {
    /// Compaction is complete.
    Done,
    /// More steps are needed.
    More,
    /// Too many blocks are marked: make a checkpoint first. If one had to store the marks of all blocks, it would hold
    /// up writes.
    Full,
    /// A View from before the last compaction still exists; try again when it is dropped. The value is the compaction
    /// mark of the oldest such View, zero if it has none.
    Blocked(Revision),
}

/// Progress of physical compaction.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    /// Keys up to this one are compacted.
    pub(crate) after: Option<Arc<[u8]>>,
}

/// Checks a compaction's revision. A store that was never compacted counts as compacted at -1, so 0 can be compacted
/// once.
pub(crate) fn check(
    compact: Compact,
    current: Revision,
    compacted: Option<Revision>,
) -> Result<Revision, Rejection> {
    let target = Revision(compact.revision);
    if target <= compacted.unwrap_or(Revision(-1)) {
        return Err(Rejection::Compacted);
    }
    if target > current {
        return Err(Rejection::FutureRevision);
    }
    Ok(target)
}

/// Compacts up to `keys_max` keys. Returns the rest, which is `None` when all are done, and the number of removed records.
pub(crate) fn step(
    shared: &Shared,
    sweep: Sweep,
    compacted: Revision,
    keys_max: usize,
) -> Result<(Option<Sweep>, u64), Fatal> {
    let mut dropped = Vec::new();
    let after = shared.write().index.compact_page(
        sweep.after.as_deref(),
        keys_max.max(1),
        compacted,
        &mut dropped,
    );
    let dead = dropped.iter().map(|version| (version.change(), version.place()));
    shared.history.forget(dead)?;
    Ok((after.map(|after| Sweep { after: Some(after) }), dropped.len() as u64))
}
