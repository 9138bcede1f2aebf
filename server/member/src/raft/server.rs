//! This member's answers to consensus messages of other members.

use std::fmt::Display;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvd_core::command::Membership;
use kvd_core::ids::LogId;
use kvd_core::snapshot::{Decoder, Piece};
use kvd_proto::peer as wire_peer;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::Snapshot;
use prometheus_client::metrics::counter::Counter;
use tonic::{Status, Streaming};

use super::snapshot::SnapshotData;
use super::state_machine::snapshot_meta;
use super::types::{self, RaftLogId, RaftVote};
use super::{Lead, Leadership, Raft, wire};

/// A snapshot that a leader has begun to send.
pub(crate) struct Incoming {
    vote: RaftVote,
    members: Membership,
    first: Bytes,
    rest: Streaming<wire_peer::SnapshotChunk>,
}

impl Incoming {
    /// Reads the first chunk, which names the leader and the members of its cluster.
    pub(crate) async fn begin(
        mut stream: Streaming<wire_peer::SnapshotChunk>,
    ) -> Result<Self, Status> {
        let chunk = stream.message().await?.ok_or_else(|| Status::invalid_argument("no chunk"))?;
        let vote = wire::from_ballot(chunk.vote).map_err(malformed)?;
        let mut decoder = Decoder::default();
        decoder.push(chunk.data.clone());
        let Some(Piece::Header { meta, .. }) = decoder.next_piece().map_err(malformed)? else {
            return Err(Status::invalid_argument("a snapshot without a header"));
        };
        Ok(Self { vote, members: meta.membership.1, first: chunk.data, rest: stream })
    }

    /// The members of the cluster as of this state.
    pub(crate) fn members(&self) -> &Membership {
        &self.members
    }
}

impl Raft {
    /// Handles entries or a heartbeat from a member that claims to lead.
    pub(crate) async fn serve_append(
        &self,
        request: wire_peer::AppendRequest,
    ) -> Result<wire_peer::AppendReply, Status> {
        self.ensure_running()?;
        let request = wire::from_append(request).map_err(malformed)?;
        let vote = request.vote;
        // The leader is noted on arrival: the answer may wait for this member's disk, and a slow disk must not look
        // like a lost leader.
        if vote.committed && self.inner.metrics().borrow_watched().vote <= vote {
            self.leads.note(Lead::Known, Leadership::from(&vote));
        }
        let response = self.inner.append_entries(request).await.map_err(stopped)?;
        if !matches!(response, Err(openraft::raft::AppendError::HigherVote(_))) {
            self.leads.note(Lead::Known, Leadership::from(&vote));
        }
        Ok(wire::to_append_reply(&response))
    }

    /// Answers a candidate that asks for this member's vote.
    pub(crate) async fn serve_vote(
        &self,
        request: wire_peer::VoteRequest,
    ) -> Result<wire_peer::VoteReply, Status> {
        self.ensure_running()?;
        let vote = wire::from_ballot(request.vote).map_err(malformed)?;
        if !may_be_elected(wire::from_id(request.last).as_ref(), self.electable_from) {
            let lacks = self.electable_from;
            self.refusal_told.call_once(|| {
                tracing::warn!(
                    entry = %lacks,
                    "a candidate lacks an entry that was acknowledged, and gets no vote; if no member has it any more, stop \
                     this one and start another once with --force-new-cluster"
                );
            });
            return Err(Status::unavailable(format!("the candidate lacks entry {lacks}")));
        }
        let response = self.answer_candidate(vote, request).await;
        Ok(wire::to_vote_reply(&response.map_err(stopped)?))
    }

    /// Answers a leader that wants this member to lead.
    pub(crate) async fn serve_transfer(
        &self,
        request: wire_peer::TransferLeaderRequest,
    ) -> Result<wire_peer::TransferLeaderReply, Status> {
        self.ensure_running()?;
        let request = wire::from_transfer(request).map_err(malformed)?;
        let response = self.inner.handle_transfer_leader(request).await;
        let refused = match response.map_err(stopped)? {
            Ok(()) => String::new(),
            Err(error) => error.to_string(),
        };
        Ok(wire_peer::TransferLeaderReply { refused })
    }

    /// The revision to which an increment could be added here.
    pub(crate) fn serve_snapshot_base(&self) -> wire_peer::SnapshotBaseReply {
        let base = self.installer.base(&self.applier.published().view());
        wire_peer::SnapshotBaseReply { revision: base.0 }
    }

    /// Receives a snapshot from the leader and installs it.
    pub(crate) async fn serve_snapshot(
        &self,
        incoming: Incoming,
        received_bytes: Counter,
    ) -> Result<wire_peer::InstallSnapshotReply, Status> {
        let Incoming { vote, first, rest, .. } = incoming;
        let chunks = stream::iter([Ok(first)]).chain(rest.map_ok(|chunk| chunk.data));
        let chunks = chunks.inspect_ok(move |data| {
            received_bytes.inc_by(data.len() as u64);
        });
        let own = self.applier.published().view();
        let received = self.installer.receive(Box::pin(chunks), Some(own)).await.map_err(lost)?;
        let snapshot = Snapshot {
            meta: snapshot_meta(&received.meta).map_err(lost)?,
            snapshot: SnapshotData::Received(Box::new(received)),
        };
        let response = self.inner.install_full_snapshot(vote, snapshot).await;
        let response = response.map_err(stopped)?;
        Ok(wire_peer::InstallSnapshotReply { vote: Some(wire::to_ballot(&response.vote)) })
    }

    fn ensure_running(&self) -> Result<(), Status> {
        if self.stopping.is_begun() {
            Err(Status::unavailable("this member stops"))
        } else {
            Ok(())
        }
    }
}

/// Whether a candidate whose log ends with this entry has everything that this member once acknowledged.
pub(super) fn may_be_elected(last: Option<&RaftLogId>, electable_from: LogId) -> bool {
    last.map(types::log_id).unwrap_or_default() >= electable_from
}

fn malformed(error: impl Display) -> Status {
    Status::invalid_argument(error.to_string())
}

fn stopped(error: impl Display) -> Status {
    Status::unavailable(error.to_string())
}

fn lost(error: impl Display) -> Status {
    Status::data_loss(error.to_string())
}
