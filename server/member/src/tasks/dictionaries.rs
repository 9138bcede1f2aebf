//! Proposes new dictionaries for compression and, as the leader, removes those that no stored value needs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::command::{Command, DictionaryChange};
use kvd_core::ids::Index;
use kvd_core::limits::DICTIONARIES_BYTES_MAX;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::Cluster;
use crate::request::{Compression, Writer};

/// Adds the dictionaries that this member's compressor asks for, and looks for unused ones at this interval.
pub(super) async fn run(
    cluster: Cluster,
    writer: Arc<Writer>,
    compression: Compression,
    interval: Duration,
) {
    let (mut unused, mut due) = (BTreeSet::new(), Instant::now() + interval);
    loop {
        if timeout_at(due, compression.wished()).await.is_ok() {
            add(&cluster, &writer, &compression).await;
        }
        if Instant::now() >= due {
            unused = remove(&cluster, &writer, compression.is_on, &unused).await;
            due = Instant::now() + interval;
        }
    }
}

async fn add(cluster: &Cluster, writer: &Writer, compression: &Compression) {
    let view = cluster.view();
    let wishes = compression.compressor.take_wishes(view.dictionaries());
    // The state limits only the dictionaries that entries may use; removed ones may still take memory here.
    if view.dictionary_bytes() >= DICTIONARIES_BYTES_MAX || !compression.is_on {
        return;
    }
    drop(view);
    let added = wishes.into_iter().map(|it| change(writer, DictionaryChange::Add(it.value)));
    if join_all(added).await.contains(&false) {
        sleep(cluster.peers.timing().election).await;
    }
}

/// Removes a dictionary that was unused at the last check too, so that a new one has time to be used. A leader without
/// compression removes all of them, so that no further backup has them. Returns the unused ones.
async fn remove(
    cluster: &Cluster,
    writer: &Writer,
    is_on: bool,
    before: &BTreeSet<Index>,
) -> BTreeSet<Index> {
    let view = cluster.view();
    let all = view.dictionaries().iter().map(|dictionary| dictionary.id());
    let unused: BTreeSet<Index> = all.filter(|id| !is_on || !view.uses_dictionary(*id)).collect();
    drop(view);
    let ids: Vec<Index> = unused.intersection(before).copied().collect();
    let count = ids.len();
    if count > 0 && cluster.leads() && change(writer, DictionaryChange::Remove(ids)).await {
        tracing::debug!(count, "removed unused dictionaries");
        if cluster.view().dictionaries().is_empty() {
            tracing::info!("removed all dictionaries");
        }
    }
    unused
}

/// Returns whether the change was applied. If not, it will be needed again later.
async fn change(writer: &Writer, change: DictionaryChange) -> bool {
    let written = writer.write_own(Command::Dictionary(change)).await;
    written.inspect_err(|error| tracing::debug!(%error, "dictionaries were not changed")).is_ok()
}
