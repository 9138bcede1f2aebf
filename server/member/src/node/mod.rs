//! [`Node`], the handle by which services and the process reach a running member.

mod assembly;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvd_core::command::{AlarmKind, ClusterVersion, RangeQuery};
use kvd_core::ids::{MemberId, Revision};
use kvd_core::range::KeyRange;
use kvd_core::state::State;
use kvd_core::view::{Access, StateHash, View};
use kvd_storage::fs::Shortage;
use kvd_telemetry::traces::Traces;
use tokio::sync::watch;

pub use self::assembly::AssemblyError;
pub(crate) use self::assembly::Parts;
use self::status::Monitor;
pub use self::status::{Header, Status};
use crate::availability::Availability;
use crate::budget::Budgets;
use crate::cluster::Cluster;
use crate::config::NodeLimits;
use crate::error::Unavailable;
use crate::fence::Fence;
use crate::handover::{Reason, Record};
use crate::health::{Condition, Sickness};
use crate::inquiry::Inquiries;
use crate::raft::{HandoverError, Installer};
use crate::request::{
    Door, Facts, Journal, LargeAnswers, LeaseRequests, Maintenance, MemberRequests, Reader,
    Requests, Writer,
};
use kvd_net::shutdown::Shutdown;

/// One member of the cluster.
pub struct Node {
    limits: NodeLimits,
    budgets: Arc<Budgets>,
    traces: Traces,
    cluster: Cluster,
    availability: Arc<Availability>,
    requests: Requests,
    inquiries: Inquiries,
    monitor: Monitor,
    /// Ends the last tasks.
    stopped: Shutdown,
}

impl Node {
    /// Starts consensus and all tasks on this state.
    pub(crate) async fn start(
        parts: Parts<'_>,
        state: State,
        installer: Installer,
    ) -> Result<Arc<Self>, AssemblyError> {
        Box::pin(parts.assemble(state, installer)).await.map(Arc::new)
    }

    /// The first step of every call.
    pub fn door(&self) -> &Door {
        &self.requests.door
    }

    /// Serves reads.
    pub fn reader(&self) -> &Reader {
        &self.requests.reader
    }

    /// Reads the rest of answers that are sent in pieces.
    pub fn large_answers(&self) -> &LargeAnswers {
        &self.requests.large_answers
    }

    /// Serves writes.
    pub fn writer(&self) -> &Writer {
        &self.requests.writer
    }

    /// Serves requests about leases.
    pub fn leases(&self) -> &LeaseRequests {
        &self.requests.leases
    }

    /// Serves requests about members.
    pub fn members(&self) -> &MemberRequests {
        &self.requests.members
    }

    /// Serves requests about the store.
    pub fn maintenance(&self) -> &Maintenance {
        &self.requests.maintenance
    }

    /// Asks the other members for their accounts and their state.
    pub fn inquiries(&self) -> &Inquiries {
        &self.inquiries
    }

    /// The log, for scheduled backups.
    pub fn journal(&self) -> &Journal {
        &self.requests.journal
    }

    /// The facts for a recovery.
    pub fn facts(&self) -> &Facts {
        &self.requests.facts
    }

    /// Limits from this member's flags.
    pub fn limits(&self) -> &NodeLimits {
        &self.limits
    }

    /// The memory for clients' requests and answers.
    pub fn budgets(&self) -> &Arc<Budgets> {
        &self.budgets
    }

    /// The traces of this member's requests.
    pub fn traces(&self) -> &Traces {
        &self.traces
    }

    /// Identifies this member in response headers.
    pub fn header(&self) -> Header {
        self.monitor.header()
    }

    /// The status, with the size of the state as it was last measured. It never waits for the disk.
    pub fn status(&self) -> Status {
        self.monitor.status()
    }

    /// The status for the Status call and metrics, with the present size of the state unless the disk is stalled.
    pub async fn measured_status(&self) -> Status {
        self.monitor.measure().await;
        self.monitor.status()
    }

    /// Whether this member refuses commands that grow the store for lack of disk space, or would if it led.
    pub fn is_disk_nearly_full(&self) -> bool {
        self.monitor.is_disk_nearly_full()
    }

    /// The reason for that, if this member's volume states enough free bytes.
    pub fn shortage(&self) -> Option<Shortage> {
        self.monitor.shortage()
    }

    /// The leader, while this member hears from it.
    pub fn leader(&self) -> Option<MemberId> {
        self.cluster.leader()
    }

    /// For how long this member has known no leader; `None` if it knows one.
    pub fn without_leader(&self) -> Option<std::time::Duration> {
        self.cluster.raft.without_leader()
    }

    /// Whether this member leads.
    pub fn leads(&self) -> bool {
        self.cluster.leads()
    }

    /// Why leadership has moved, and which members are sick.
    pub fn handovers(&self) -> Record {
        self.cluster.handovers.record()
    }

    /// For each other member, whether it responds to this one, from a distance that the flags allow.
    pub fn reachable(&self) -> BTreeMap<MemberId, bool> {
        self.cluster.peers.reachable()
    }

    /// The members that vote, as this one has applied them.
    pub fn voters(&self) -> Vec<MemberId> {
        let view = self.cluster.view();
        let membership = &view.membership().1;
        membership.nodes.keys().copied().filter(|id| membership.is_voter(*id)).collect()
    }

    /// Whether the store has the key through which API servers agree on each compaction.
    pub fn is_compacted_by_kubernetes(&self) -> bool {
        let key = KeyRange::Key(bytes::Bytes::from_static(b"compact_rev_key"));
        let query = RangeQuery { count_only: true, ..RangeQuery::latest(key) };
        let found = self.cluster.view().range_uncounted(&query, Access::Memory);
        matches!(found, Ok(Ok(answer)) if answer.count > 0)
    }

    /// Whether neither the state nor the log knows of another member, present or removed.
    pub async fn has_always_been_alone(&self) -> bool {
        let view = self.cluster.view();
        let is_alone = view.membership().1.nodes.len() <= 1 && view.members().removed.is_empty();
        is_alone && self.cluster.raft.member_count().await == Some(1)
    }

    /// Returns once the store has another revision than this one.
    pub async fn changed_since(&self, revision: Revision) {
        let next = |view: View| (view.revision() == revision).then(|| view.at().index.next());
        while let Some(index) = next(self.cluster.view()) {
            self.cluster.published.at_least(index).await;
        }
    }

    /// The store's revision, as this member has applied it.
    pub fn revision(&self) -> Revision {
        self.cluster.view().revision()
    }

    /// The alarms, as this member has applied them.
    pub fn alarms(&self) -> BTreeSet<(MemberId, AlarmKind)> {
        self.cluster.view().alarms().clone()
    }

    /// The cluster's version, once it is decided.
    pub fn cluster_version(&self) -> Option<ClusterVersion> {
        self.cluster.view().cluster_version()
    }

    /// The hash of the whole state, and the store's revision then.
    pub fn state_hash(&self) -> (StateHash, Revision) {
        let view = self.cluster.view();
        (view.state_hash(), view.revision())
    }

    /// Testing only: the state, for tests that compare members from outside.
    #[cfg(any(test, feature = "testing"))]
    pub fn applied_state(&self) -> View {
        self.cluster.view()
    }

    /// Whether this member's state may be used, and whether the member must restart to fetch another one.
    pub fn fence(&self) -> &Fence {
        self.availability.fence()
    }

    /// Whether this member finished recovery, has the quorum's state, is healthy and is not stopping.
    pub fn is_ready(&self) -> bool {
        self.availability.is_ready()
    }

    /// Whether clients should use this member, and why not; notifies of each change.
    pub fn condition(&self) -> watch::Receiver<Condition> {
        self.availability.health().conditions()
    }

    /// Why this member refuses requests, if it does.
    pub fn sickness(&self) -> Option<Sickness> {
        self.availability.health().sickness()
    }

    /// Why this member's health checks fail, apart from the cluster's alarms and its leader.
    pub fn hindrance(&self) -> Option<Unavailable> {
        self.availability.hindrance()
    }

    /// Notifies when the start has finished, and when the stop begins.
    pub fn readiness(&self) -> watch::Receiver<bool> {
        self.availability.readiness()
    }

    /// Returns once this member knows that it was removed from the cluster.
    pub async fn removed(&self) {
        self.availability.removed().await;
    }

    /// Reports this member as not ready, and hands leadership over.
    pub async fn drain(&self) {
        self.availability.set_ready(false);
        if self.cluster.leads()
            && let Err(error @ (HandoverError::Timeout | HandoverError::Consensus(_))) =
                self.cluster.handovers.resign(Reason::Stopping).await
        {
            tracing::warn!(%error, "leadership was not handed over");
        }
    }

    /// Stops taking part in the cluster, makes a last checkpoint, and ends the remaining tasks. The member's shutdown
    /// must have begun, or the end of consensus would count as a failure.
    pub async fn stop(&self) {
        self.requests.writer.finish().await;
        self.cluster.raft.stop().await;
        // A wrong state will not be used again.
        if !self.fence().is_raised() {
            self.requests.maintenance.last_checkpoint().await;
        }
        self.stopped.begin();
    }
}
