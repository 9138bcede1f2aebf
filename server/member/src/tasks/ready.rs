//! The first steps of a running member: it catches up, compares its state with a quorum's, publishes itself, and reports
//! that it is ready.

use std::sync::Arc;

use futures_util::future::{OptionFuture, join};
use kvd_core::command::{AlarmKind, Command, Publish};
use kvd_storage::datadir::{Marker, MarkerFiles};
use tokio::time::Instant;

use super::supervisor::Done;
use crate::agreement::hear;
use crate::agreement::verdict::{contradicted, is_confirmed};
use crate::apply::Applier;
use crate::availability::Availability;
use crate::cluster::{Cluster, has_started};
use crate::handles::Handles;
use crate::request::{Reader, Requests, Writer};
use crate::threads::ReaderPool;

/// Makes the member ready.
pub(super) struct Readiness {
    cluster: Cluster,
    availability: Arc<Availability>,
    applier: Applier,
    reader: Arc<Reader>,
    writer: Arc<Writer>,
    readers: ReaderPool,
    markers: MarkerFiles,
    own: Publish,
}

impl Readiness {
    pub(super) fn new(handles: &Handles<'_>, requests: &Requests) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            applier: handles.applier.clone(),
            reader: Arc::clone(&requests.reader),
            writer: Arc::clone(&requests.writer),
            readers: handles.readers.clone(),
            markers: handles.world.markers.clone(),
            own: Publish {
                member: handles.cluster.own_id(),
                name: handles.config.name.clone(),
                client_urls: handles.config.client_urls.clone(),
                incarnation: handles.own.incarnation,
            },
        }
    }

    /// Reports the member as ready once it has recovered and the cluster knows it. Start scripts wait for this log line.
    pub(super) async fn run(self) -> Done {
        // A new member's name must be in the list by the time that it has served a write.
        let is_new = !has_started(&self.cluster.view(), self.own.member);
        join(OptionFuture::from(is_new.then(|| self.publish())), self.recovered()).await;
        let published = async {
            self.publish().await;
            self.availability.note_first_state();
        };
        let compared = async {
            self.cluster.raft.until_lead(|lead| lead.known().is_some()).await;
            self.compare().await;
            self.availability.note_compared();
        };
        join(published, compared).await;
        if self.cluster.peers.is_removed() || self.availability.fence().is_raised() {
            return Done;
        }
        let note = move || self.markers.write(&Marker::Founding(false));
        if let Some(Err(error)) = self.readers.run(note).await {
            tracing::debug!(%error, "could not note on disk that the cluster was formed");
        }
        self.availability.set_ready(true);
        tracing::info!("ready to serve client requests");
        Done
    }

    /// Returns when this member has every write acknowledged before it started, or after a while without a
    /// leader to ask. In that case it has replayed every entry that it knew to be committed.
    async fn recovered(&self) {
        loop {
            let timing = self.cluster.peers.timing();
            match tokio::time::timeout(timing.confirmation(), self.reader.barrier()).await {
                Ok(Ok(_view)) => return self.availability.note_first_state(),
                Ok(Err(_)) | Err(_) if self.cluster.leader().is_none() => return,
                // There is a leader, but it is slow or far ahead.
                Ok(Err(_)) => tokio::time::sleep(timing.heartbeat).await,
                Err(_) => {}
            }
        }
    }

    /// Returns when a quorum has this member's state. A state that differs is not served: the comparison fences it, or
    /// raises an alarm. If no common index is found in time, the member serves, and the regular samples decide.
    async fn compare(&self) {
        let (peers, own, fence) = (&self.cluster.peers, self.own.member, self.availability.fence());
        let due = Instant::now() + peers.timing().confirmation();
        loop {
            let mut members = self.cluster.view().membership().1.clone();
            // A call to a frozen member would hold the start up.
            let is_present =
                |id: &_| peers.table().get(id).is_some_and(|it| peers.present(it).is_some());
            members.nodes.retain(|id, _| is_present(id) || Some(*id) == self.cluster.leader());
            let told = hear(peers, own, members.nodes, &self.applier, fence).await;
            let has_alarm =
                self.cluster.view().alarms().iter().any(|it| it.1 == AlarmKind::Corrupt);
            let is_overdue = Instant::now() >= due && contradicted(own, &told).is_none();
            if is_confirmed(own, &told, &members.voters)
                || fence.is_raised()
                || has_alarm
                || is_overdue
            {
                return;
            }
            tokio::time::sleep(peers.timing().retry()).await;
        }
    }

    /// Publishes this member's name and client addresses until the state has them. The member list shows neither before.
    async fn publish(&self) {
        let own = &self.own;
        let is_known = || {
            self.cluster.view().members().present.get(&own.member).is_some_and(|member| {
                member.name == own.name
                    && member.client_urls == own.client_urls
                    && member.incarnation == Some(own.incarnation)
            })
        };
        while !is_known() {
            if let Err(error) = self.writer.write_own(Command::Publish(own.clone())).await {
                tracing::debug!(%error, "not published yet");
                tokio::time::sleep(self.cluster.peers.timing().heartbeat).await;
            }
        }
    }
}
