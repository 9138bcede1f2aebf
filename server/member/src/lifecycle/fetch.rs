//! Fetches the state of another member, for a member whose own state cannot be used.

use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use kvd_core::codec::Format;
use kvd_core::ids::{ClusterId, Index, MemberId};
use kvd_core::state::State;
use kvd_proto::peer::FetchStateRequest;

use super::facts::{Members, Search};
use super::join::members_now;
use super::roll_call::greet;
use crate::agreement::{self, verdict::contradicted};
use crate::peer::dialer::Dialer;
use crate::peer::pool::{Lane, Peers};
use crate::raft::{Installer, SnapshotError};
use crate::stores::Stores;
use crate::threads::ReaderPool;

/// After so many rounds in which no member had a state, the log says what would help.
const ROUNDS_BEFORE_ADVICE: u32 = 20;

/// The parts of a member that fetch a state.
pub(super) struct Fetcher<'a> {
    pub(super) cluster_id: ClusterId,
    pub(super) member_id: MemberId,
    pub(super) dialer: &'a Dialer,
    pub(super) peers: &'a Peers,
    pub(super) readers: &'a ReaderPool,
    pub(super) installer: &'a Installer,
    pub(super) stores: &'a dyn Stores,
}

impl Fetcher<'_> {
    /// Asks the other members, one after another, for a state at or after an index, and makes it the live one. If none
    /// sends one, this is recorded in `search`.
    pub(super) async fn round(
        &self,
        search: &mut Search,
        index_min: Index,
        only: Option<&[MemberId]>,
    ) -> Option<State> {
        if search.rounds == ROUNDS_BEFORE_ADVICE {
            tracing::error!(
                "no member has a state to send: if all have lost theirs, move the data directories away and restore a \
                 backup, or what `kvctl salvage` reads from them"
            );
        }
        let others = self.others(search).await;
        join_all(others.iter().map(|(id, urls)| self.peers.look_up(*id, urls))).await;
        let told = agreement::ask(self.peers, others.clone().into_iter().collect()).await;
        if self.stores.format() < Format::NEWEST {
            let heard = greet(self.peers, &others).await;
            let is_upgraded = self.peers.are_upgraded(heard.iter().map(|(id, _)| id), false);
            self.stores.allow_newest_format(is_upgraded && !heard.is_empty());
        }
        for (id, urls) in others.iter().filter(|(id, _)| only.is_none_or(|only| only.contains(id)))
        {
            // A wrong state must not spread.
            if let Some((index, by)) = contradicted(*id, &told) {
                tracing::error!(
                    member = %id, %index, %by,
                    "this peer's state differs from another's and is rejected"
                );
                continue;
            }
            let error = match self.fetch_from(*id, urls, index_min).await {
                Ok(state) => return Some(state),
                Err(error) => error,
            };
            // Every peer says so from now on, so asking the others is of no use.
            if self.peers.greet(*id, urls).await.is_ok_and(|reply| reply.removed) {
                search.is_removed = true;
                return None;
            }
            tracing::warn!(member = %id, %error, "no state from this peer");
        }
        search.rounds = search.rounds.saturating_add(1);
        tokio::time::sleep(self.dialer.timing.silence()).await;
        None
    }

    /// The other members. If the disk names none, the members in the flags are asked, because the ids of members that
    /// were added later do not follow from the flags. The flags themselves are used only while none of them responds.
    async fn others(&self, search: &Search) -> Members {
        let mut members = search.members.clone();
        if !search.is_remembered {
            let named = members.iter().map(|(id, urls)| (id.to_string(), urls.clone())).collect();
            members = members_now(self.dialer, &named, self.cluster_id).await.unwrap_or(members);
        }
        members.remove(&self.member_id);
        members
    }

    async fn fetch_from(
        &self,
        id: MemberId,
        urls: &[String],
        index_min: Index,
    ) -> Result<State, SnapshotError> {
        let mut client = self.peers.client(id, urls, Lane::Snapshots);
        let request = self.peers.request(id, FetchStateRequest { index_min: index_min.0 });
        let stream = client.fetch_state(request).await?.into_inner();
        let received_bytes = self.peers.meters().with(id).received;
        let chunks = stream.map_ok(move |chunk| {
            received_bytes.inc_by(chunk.data.len() as u64);
            chunk.data
        });
        let received = self.installer.receive(Box::pin(chunks), None).await?;
        let switched = self.readers.run(move || received.into_live_state()).await;
        Ok(switched.ok_or(SnapshotError::Stopping)??)
    }
}
