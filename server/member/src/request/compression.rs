//! Compresses the large values of writes, once for all members.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::codec::encode_proposal;
use kvd_core::command::Proposal;
use kvd_core::compression::Compressor;
use tokio::sync::Notify;

use crate::cluster::Cluster;
use crate::fair::Flow;
use crate::handles::Handles;
use crate::limits::COMPRESS_AT_ONCE_BYTES_MAX;
use crate::threads::ReaderPool;

/// This member's compressor; clones share it.
#[derive(Clone)]
pub(crate) struct Compression {
    /// The flag `--compress-values`.
    pub(crate) is_on: bool,
    pub(crate) compressor: Arc<Compressor>,
    wished: Arc<Notify>,
    cluster: Cluster,
    readers: ReaderPool,
}

impl Compression {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            is_on: handles.config.limits.compresses,
            compressor: Arc::default(),
            wished: Arc::default(),
            cluster: handles.cluster.clone(),
            readers: handles.readers.clone(),
        }
    }

    /// The encoded proposal with compressed values; `None` if it has none that gain from it.
    pub(super) async fn encode(&self, flow: Flow, proposal: &Proposal) -> Option<Bytes> {
        let work = Compressor::work(&proposal.command);
        if work == 0 || !self.is_on {
            return None;
        }
        let (mut proposal, compressor) = (proposal.clone(), Arc::clone(&self.compressor));
        let dictionaries = Arc::clone(self.cluster.view().dictionaries());
        let mut encode = move || {
            let is_compressed = compressor.compress_puts(&mut proposal.command, &dictionaries);
            is_compressed.then(|| encode_proposal(&proposal))
        };
        let encoded = if work <= COMPRESS_AT_ONCE_BYTES_MAX {
            encode()
        } else {
            Box::pin(self.readers.run_for(flow, encode)).await.flatten()
        };
        self.announce_wishes();
        encoded
    }

    /// Call it after using the compressor.
    pub(crate) fn announce_wishes(&self) {
        if self.compressor.has_wishes() {
            self.wished.notify_one();
        }
    }

    /// Waits until the compressor may have values that should become dictionaries.
    pub(crate) async fn wished(&self) {
        self.wished.notified().await;
    }
}
