//! Keeps the data directory's format as new as the entries in its log, and no newer, so that an older release can take
//! over for as long as it can read them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvd_core::codec::Format;
use kvd_core::ids::Index;
use kvd_storage::log::RaftLog;

use super::{StartError, World};
use crate::raft;

/// Free bytes for a new FORMAT file, with room for the file system's own needs.
const FORMAT_BYTES: u64 = 1 << 20;

/// Raises the format for the entries that the log has, and from now on before the log writes an entry that needs it.
/// A checkpoint waits for the log, so this covers its rows too.
pub(super) fn follow_log(world: &World, log: &RaftLog) -> Result<(), StartError> {
    let stores = Arc::clone(&world.stores);
    if stores.format() == Format::NEWEST {
        return Ok(());
    }
    let storage = |error: &dyn ToString| StartError::Storage(error.to_string());
    // Release a91b04f stored users under the first format.
    let checkpoint = stores.live().meta().map_err(|error| storage(&error))?;
    let applied = checkpoint.map_or(Index(0), |meta| meta.applied.index);
    let found = raft::newest_format(log, applied)
        .map_err(|error| StartError::Storage(error.to_string()))?;
    stores.require(found).map_err(|error| storage(&error))?;

    let (room, is_newest) = (Arc::clone(&world.room), AtomicBool::new(false));
    log.before_entry(Box::new(move |entry| {
        if is_newest.load(Ordering::Relaxed) {
            return Ok(());
        }
        let needed = raft::format(entry);
        if needed > Format::First {
            // On a full disk, this releases the reserve.
            room(FORMAT_BYTES);
            stores.require(needed).map_err(io::Error::other)?;
            is_newest.store(needed == Format::NEWEST, Ordering::Relaxed);
        }
        Ok(())
    }));
    Ok(())
}
