//! Opens, reads and changes the log before consensus runs.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use kvd_core::codec::Format;
use kvd_core::ids::{LogId, MemberId};
use kvd_core::state::State;
use kvd_storage::datadir::{DataDir, FoundLog};
use kvd_storage::log::{LogError, OnDurable, RaftLog, StoredVote};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::{Loss, StartError};
use crate::config::World;
use crate::health::Health;
use crate::memory::Use;
use crate::raft;
use crate::threads::log_lane::{self, Random};
use crate::threads::{Threads, probe};

/// Opens the log, and starts its writer. A log counts as damaged only if two reads say so, because a
/// bit may also flip on its way from the device.
pub(super) fn open(world: &World, health: &Health) -> Result<Result<RaftLog, Loss>, StartError> {
    let grain = world.volume.plan().grain_bytes();
    let tail_bytes = world.memory.size(Use::LogTail);
    let read = || log_lane::open(&world.disk, &world.wal, grain, tail_bytes, &world.random);
    let (log, flusher) =
        match read().or_else(|error| if error.is_damage() { read() } else { Err(error) }) {
            Err(error) if error.is_damage() => return Ok(Err(Loss::Damaged(error.to_string()))),
            opened => opened.map_err(StartError::Log)?,
        };
    let meters = world.meters.log.clone();
    log.on_frame(Box::new(move |times| meters.frame(times)));
    let volume = Arc::clone(&world.volume);
    // The file system needs more room than the bytes themselves.
    log.on_full(Box::new(move |bytes| {
        volume.note_failed_write();
        volume.make_room(bytes + volume.plan().spare_bytes())
    }));
    let volume = Arc::clone(&world.volume);
    log.size_segments(Box::new(move |log_bytes| volume.plan().segment_bytes(log_bytes)));
    let delay = Arc::clone(&world.sync_delay);
    log_lane::start(world.threads, &log, flusher, delay, health, world.fatal.clone())
        .map_err(StartError::Thread)?;
    if world.threads == Threads::Os && world.wal.is_absolute() {
        probe::start(Arc::clone(&world.disk), health.clone(), world.shutdown.clone())
            .map_err(StartError::Thread)?;
    }
    Ok(Ok(log))
}

/// Keeps the data directory's format as new as the entries in its log, and no newer, so that an older release can take
/// over for as long as it can read them. A checkpoint waits for the log, so this covers its rows too.
pub(super) fn keep_format(world: &World, log: &RaftLog, state: &State) -> Result<(), StartError> {
    let stores = Arc::clone(&world.stores);
    if stores.format() >= Format::NEWEST {
        return Ok(());
    }
    // Release 0.1.0 stored users under the first format.
    let in_log = raft::newest_format(log, state.applied().index).map_err(StartError::Entry)?;
    stores.require(in_log.max(state.view().format()))?;

    let volume = Arc::clone(&world.volume);
    let stored = AtomicU32::new(stores.format() as u32);
    log.before_entry(Box::new(move |entry| {
        let has = stored.load(Ordering::Relaxed);
        if has >= Format::NEWEST as u32 {
            return Ok(());
        }
        let needed = raft::format(entry);
        if needed as u32 > has {
            volume.make_room_for_file();
            stores.require(needed).map_err(io::Error::other)?;
            stored.store(needed as u32, Ordering::Relaxed);
        }
        Ok(())
    }));
    Ok(())
}

/// Whether a member has taken part in a cluster, according to the log in a directory. It may have, if its log is not
/// there or damaged; the plan deals with that later.
pub(super) fn took_part(
    data_dir: &DataDir,
    wal: &Path,
    segment_bytes: u64,
    member: MemberId,
) -> Result<bool, StartError> {
    let _lock = match data_dir.find_log(wal)? {
        FoundLog::Nothing => return Ok(false),
        FoundLog::NotOurs => return Ok(true),
        FoundLog::Own(lock) => lock,
    };
    let random: Random = Arc::new(Mutex::new(|| 1));
    match log_lane::open(data_dir.disk(), wal, segment_bytes, 0, &random) {
        Ok((log, _not_started)) => Ok(raft::took_part(&log, member)),
        Err(error) if error.is_damage() => Ok(true),
        Err(error) => Err(StartError::Log(error)),
    }
}

/// Whether the log has this entry, which must come after the purged ones. Blocks.
pub(super) fn has_entry(log: &RaftLog, entry: LogId) -> Result<bool, LogError> {
    let entries = log.read(entry.index, entry.index.next(), 1)?;
    Ok(entries.first().is_some_and(|found| found.log_id == entry))
}

/// Drops all entries, so that the log begins after the last entry of a state.
pub(super) async fn drop_entries(log: &RaftLog, applied: LogId) -> Result<(), StartError> {
    let before = log.state();
    let purged = before.purged.unwrap_or_default();
    assert!(applied.index > purged.index, "the state covers more than the purged entries");
    tracing::warn!(%applied, last = before.last.map(tracing::field::display), "dropping the log: the state is ahead of it or contradicts it");
    durably(|done| {
        log.truncate_after(before.purged, done);
        log.purge(applied);
    })
    .await
}

/// Begins an empty log after the last entry of a state, with a vote for that entry's leader.
pub(super) async fn begin_after(log: &RaftLog, applied: LogId) -> Result<(), StartError> {
    log.save_vote(StoredVote::of_nobody(applied).encode(), Box::new(|_with_the_rest| {}));
    log.purge(applied);
    durably(|done| log.append(Vec::new(), done)).await
}

/// Makes a change of the log, and waits until it is durable.
pub(super) async fn durably(change: impl FnOnce(OnDurable)) -> Result<(), StartError> {
    let (done, durable) = oneshot::channel();
    change(Box::new(move |result| drop(done.send(result))));
    let result = durable.await.unwrap_or_else(|_closed| Err(io::Error::other("it stopped")));
    result.map_err(StartError::LogWrite)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvd_core::ids::{Index, Term};
    use kvd_storage::log::{self, LogEntry};

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), node: MemberId(1), index: Index(index) }
    }

    /// A log of entries 1 to 3 of term 5.
    fn three_entries() -> RaftLog {
        let (log, flusher) = log_lane::open_for_tests();
        log::spawn(flusher, |error| panic!("{error}")).unwrap();
        let entries =
            (1..=3).map(|index| LogEntry { log_id: id(5, index), payload: Bytes::new() }).collect();
        log.append(entries, Box::new(|result| result.unwrap()));
        log
    }

    #[test]
    fn a_log_fits_a_state_that_ends_with_one_of_its_entries() {
        for applied in [id(5, 1), id(5, 3)] {
            assert!(has_entry(&three_entries(), applied).unwrap(), "state at {applied}");
        }
    }

    #[tokio::test]
    async fn a_log_that_contradicts_the_state_is_let_go() {
        for applied in [id(5, 4), id(6, 2), id(6, 3), id(4, 9), id(6, 9)] {
            let log = three_entries();
            assert!(!has_entry(&log, applied).unwrap(), "at {applied}");
            drop_entries(&log, applied).await.unwrap();
            let log = log.state();
            assert_eq!((log.purged, log.last), (Some(applied), Some(applied)), "at {applied}");
        }
    }
}
