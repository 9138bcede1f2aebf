//! Opens the log. If that fails, the error says what to do.

use std::path::Path;
use std::sync::{Arc, Mutex};

use kvd_core::ids::MemberId;
use kvd_storage::fs::Disk;
use kvd_storage::log::{LogError, RaftLog};

use super::{StartError, Starting, World};
use crate::raft;
use crate::threads::log_lane::{self, Random};

pub(super) fn open_log(world: &World) -> Result<RaftLog, StartError> {
    let (log, flusher) =
        log_lane::open(&world.disk, &world.wal, world.segment_bytes, &world.random)
            .map_err(|error| StartError::Storage(with_remedy(&error)))?;
    let (delay, fatal) = (Arc::clone(&world.sync_delay), world.fatal.clone());
    let meters = world.meters.log.clone();
    log.on_frame(Box::new(move |times| meters.frame(times)));
    // The file system needs more room than the bytes themselves.
    let (room, segment_bytes) = (Arc::clone(&world.room), world.segment_bytes);
    log.on_full(Box::new(move |bytes| room(bytes.max(segment_bytes))));
    log_lane::start(world.threads, &log, flusher, delay, fatal)?;
    Ok(log)
}

impl Starting {
    /// Refuses a checkpoint whose log does not hold even a vote: a member that forgot its vote could vote twice in a
    /// term.
    pub(super) fn check_log_was_never_used(&self) -> Result<(), StartError> {
        match (self.log.state().vote, self.last_checkpoint()?) {
            (None, Some(meta)) => Err(StartError::Storage(format!(
                "the log is missing beside a checkpoint at index {}: restore the data directory \
                 from a backup, or remove the member from the cluster and add it anew",
                meta.applied.index
            ))),
            _ => Ok(()),
        }
    }

    /// Only a log tells which members belong to the cluster. Without one, the flags must describe the cluster for which
    /// the data directory was made.
    pub(super) fn check_founders(&self) -> Result<(), StartError> {
        let (own, described) = (self.own.cluster_id, self.config.founded);
        if !self.config.may_found || own == described {
            return Ok(());
        }
        Err(StartError::Cluster(format!(
            "this data directory belongs to cluster {own}, which has no entries yet, and the flags describe cluster \
             {described}: give the directory's own --initial-cluster and --initial-cluster-token, or another --data-dir"
        )))
    }
}

/// Whether a member has ever taken part in a cluster, according to its log.
pub fn took_part(
    disk: &Arc<dyn Disk>,
    folder: &Path,
    segment_bytes: u64,
    member: MemberId,
) -> Result<bool, StartError> {
    let random: Random = Arc::new(Mutex::new(|| 1));
    let opened = log_lane::open(disk, folder, segment_bytes, &random);
    let (log, _not_started) = opened.map_err(|error| StartError::Storage(with_remedy(&error)))?;
    Ok(raft::took_part(&log, member))
}

/// Describes what is wrong with the log, and what to do unless the device or the program is at fault.
fn with_remedy(error: &LogError) -> String {
    match error {
        LogError::Damaged { .. } | LogError::Missing { .. } | LogError::Record => format!(
            "{error}: keep the data directory for an examination and restore it from a backup, \
             or remove the member from the cluster and add it anew"
        ),
        other => other.to_string(),
    }
}
