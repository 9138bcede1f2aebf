//! Background tasks of a serving member: it publishes its name, follows leadership, makes checkpoints, and purges the
//! log below them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvd_core::checkpoint::Meta;
use kvd_core::command::{ClusterVersion, Command, Publish};
use kvd_core::ids::Index;
use kvd_core::mutants::{Mutant, active};
use kvd_storage::datadir::Marker;
use kvd_storage::log::RaftLog;
use tokio::sync::{mpsc, watch};

use crate::Caller;
use crate::apply::Applier;
use crate::limits::{
    CHECKPOINT_INTERVAL, LOG_RETAINED_BYTES, LOG_RETAINED_BYTES_MIN, LOG_RETAINED_FOR_BACKUP_BYTES,
    LOG_RETAINED_FOR_SNAPSHOT_BYTES, LOG_RETAINED_PERCENT,
};
use crate::node::Node;
use crate::raft::Checkpoints;
use crate::shutdown::Shutdown;

/// Pause between two attempts to publish something to the cluster.
const RETRY: Duration = Duration::from_millis(200);

/// How long the log is kept for slow peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    /// Entries below the applied one that always stay; etcd's `--snapshot-catchup-entries`.
    pub(crate) entries: u64,
    /// Bytes that always stay, however many entries that is; zero if a short log was configured.
    pub(crate) bytes: u64,
}

impl Retention {
    /// Retention for this many entries. Fewer than etcd's default mean that the operator wants a short log.
    pub(crate) fn of_entries(entries: u64) -> Self {
        let default_entries = 5000;
        let bytes = if entries < default_entries { 0 } else { LOG_RETAINED_BYTES };
        Self { entries, bytes }
    }
}

/// Starts to tell the applier which checkpoints became durable, so that it frees what it kept for them. The returned
/// channel notifies of each.
///
/// The applier may block openraft until it knows of a checkpoint, so this task never waits for openraft. It starts
/// before openraft does: openraft replays the log when it starts, and a long replay makes checkpoints.
pub(crate) fn note_checkpoints(
    applier: Applier,
    marks: Checkpoints,
    mut durable: mpsc::Receiver<(u64, Meta)>,
) -> watch::Receiver<()> {
    let (newest, newer) = watch::channel(());
    tokio::spawn(async move {
        while let Some((generation, meta)) = durable.recv().await {
            if applier.durable(generation, meta.clone()).await.is_err() {
                return;
            }
            if marks.became_durable(generation, &meta) {
                newest.send_replace(());
            }
        }
    });
    newer
}

/// Reports durable checkpoints to openraft, and purges the log below them. openraft wants a snapshot before it purges;
/// the checkpoint serves as one, so that the state is not copied for it.
pub(crate) async fn follow_checkpoints(
    node: Arc<Node>,
    log: RaftLog,
    retention: Retention,
    mut newer: watch::Receiver<()>,
) {
    while newer.changed().await.is_ok() {
        let told = async {
            node.checkpoints.report();
            node.raft.report_checkpoint().await?;
            match purge_upto(&node, &log, retention) {
                Some(upto) => node.raft.purge(upto).await,
                None => Ok(()),
            }
        };
        if let Err(reason) = told.await {
            tracing::debug!(%reason, "consensus could not be told of a checkpoint");
            return;
        }
    }
}

/// The entry up to which the log may be purged now. Everything after the checkpoint before the last stays, because a
/// start needs it if the last checkpoint is broken. Entries and bytes for peers that were away or are being sent a
/// snapshot stay too, and so do the entries that the backup lacks.
fn purge_upto(node: &Node, log: &RaftLog, retention: Retention) -> Option<Index> {
    if active(Mutant::PurgeEarly) {
        log.purge(node.published.view().at());
    }
    let previous = node.checkpoints.purgeable()?.index;
    let by_entries = node.published.applied().0.saturating_sub(retention.entries);
    let by_bytes = match retention.bytes {
        0 => previous,
        bytes => {
            let share = node.published.view().live_bytes() / 100 * LOG_RETAINED_PERCENT;
            log.beyond_newest(bytes.min(share.max(LOG_RETAINED_BYTES_MIN)))
        }
    };
    let mut upto = previous.min(Index(by_entries)).min(by_bytes);
    // A peer that is being sent a snapshot needs the entries after it next. Without them, a slow transfer would be
    // followed by another one.
    if let Some(sent) = node.snapshots.oldest_on_its_way() {
        upto = upto.min(sent.max(log.beyond_newest(LOG_RETAINED_FOR_SNAPSHOT_BYTES)));
    }
    if !node.is_disk_nearly_full() {
        let limit = log.beyond_newest(LOG_RETAINED_FOR_BACKUP_BYTES);
        upto = upto.min(node.backups.journaled().max(limit));
    }
    (upto > Index(0)).then_some(upto)
}

/// Has a changed state checkpointed regularly, however little changed.
pub(crate) async fn checkpoint_regularly(applier: Applier, shutdown: Shutdown) {
    let mut done = Index(0);
    loop {
        tokio::select! {
            () = tokio::time::sleep(CHECKPOINT_INTERVAL) => {}
            () = shutdown.begun() => return,
        }
        let applied = applier.published().applied();
        if applied > done {
            match applier.checkpoint().await {
                Ok(Some(meta)) => done = meta.applied.index,
                Ok(None) => {}
                Err(_stopping) => return,
            }
        }
    }
}

/// Reports the member as ready once it has recovered and the cluster knows it. Start scripts wait for this log line.
pub(crate) async fn become_ready(
    node: Arc<Node>,
    name: String,
    client_urls: Vec<String>,
    shutdown: Shutdown,
) {
    let ready = async {
        recovered(&node).await;
        publish(Arc::clone(&node), name, client_urls).await;
        while node.leader().is_none() {
            tokio::time::sleep(RETRY).await;
        }
    };
    tokio::select! {
        () = ready => {}
        () = shutdown.begun() => return,
    }
    if node.proposer.peers.is_removed() || node.fence.is_raised() {
        return;
    }
    let markers = node.markers.clone();
    if let Some(Err(error)) =
        node.readers.run(move || markers.write(&Marker::Founding(false))).await
    {
        tracing::debug!(%error, "could not note on disk that the cluster was formed");
    }
    node.ready.send_replace(true);
    tracing::info!("ready to serve client requests");
}

/// Returns when this member has every write acknowledged before it started, or after one election timeout without a
/// leader to ask. In that case it has replayed every entry that it knew to be committed.
async fn recovered(node: &Node) {
    let look = Duration::from_millis(node.limits.election_ms);
    loop {
        match tokio::time::timeout(look, node.barrier()).await {
            Ok(Ok(_view)) => return,
            Ok(Err(_)) | Err(_) if node.leader().is_none() => return,
            // There is a leader, but it is slow or far ahead.
            Ok(Err(_)) => tokio::time::sleep(RETRY).await,
            Err(_) => {}
        }
    }
}

/// Publishes this member's name and client addresses until the state has them. The member list shows neither before.
async fn publish(node: Arc<Node>, name: String, client_urls: Vec<String>) {
    let own = node.own.member_id;
    loop {
        let known = node.view().members().present.get(&own).is_some_and(|member| {
            member.name == name
                && member.client_urls == client_urls
                && member.incarnation == Some(node.own.incarnation)
        });
        if known {
            return;
        }
        let publish = Publish {
            member: own,
            name: name.clone(),
            client_urls: client_urls.clone(),
            incarnation: node.own.incarnation,
        };
        if let Err(error) = node.write(&Caller::OWN, Command::Publish(publish)).await {
            tracing::debug!(%error, "not published yet");
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// As leader, sets the cluster version if it is not set yet. All members run this version.
pub(crate) async fn set_cluster_version(node: Arc<Node>, shutdown: Shutdown) {
    let mut changes = node.raft.leadership_changes();
    while !shutdown.is_begun() {
        if node.view().cluster_version().is_some() {
            return;
        }
        if node.leader() == Some(node.own.member_id) {
            let version = ClusterVersion { major: 3, minor: 6 };
            if let Err(error) = node.write(&Caller::OWN, Command::ClusterVersion(version)).await {
                tracing::debug!(%error, "cluster version is not set yet");
            }
        }
        // A change of leadership may make this member the leader; the timeout covers failed attempts of another leader.
        let _sooner = tokio::time::timeout(RETRY, changes.changed()).await;
    }
}

/// Counts changes of the leader, and logs each new leader.
pub(crate) async fn follow_leadership(node: Arc<Node>, shutdown: Shutdown) {
    let mut changes = node.raft.leadership_changes();
    let mut known = None;
    loop {
        let now = node.raft.leader();
        if let Some(leadership) = now
            && known != now
        {
            known = now;
            node.leader_changes.fetch_add(1, Ordering::Relaxed);
            let (leader, term) = (leadership.leader, leadership.term);
            tracing::info!(%leader, name = node.name_of(leader), %term, "leader elected");
        }
        // A new leader is known only after a majority answered it, and no notification tells of that.
        tokio::select! {
            _sooner = tokio::time::timeout(RETRY, changes.changed()) => {}
            () = shutdown.begun() => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fewer_entries_than_the_default_shorten_the_log() {
        assert_eq!(Retention::of_entries(5000).bytes, LOG_RETAINED_BYTES);
        assert_eq!(Retention::of_entries(4999).bytes, 0);
    }
}
