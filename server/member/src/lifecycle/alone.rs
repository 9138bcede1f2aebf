//! `--force-new-cluster`: when a cluster has lost its majority for good, one member goes on alone, with its data and
//! its ids.
//!
//! The member appends one entry to its log, as the leader of a new term would, that makes it the only member. Nothing
//! is removed: every acknowledged write that is here stays, whether or not this member knew that it was committed. If
//! the process is killed before the entry is durable, nothing has changed; after that, the member is alone.
//!
//! The flag acts once, because it may stay in a manifest. The mark for that is written after the entry and before the
//! member serves: if the process is killed in between, no member can have joined, and acting again does no harm.

use kvd_core::command::Membership;
use kvd_core::ids::{Index, MemberId};
use kvd_core::state::State;
use kvd_storage::datadir::{forget_forced, forget_removal, is_removed, note_forced, was_forced};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{StartError, Starting};
use crate::agreement::verdict::is_majority;
use crate::limits::LOST_AFTER;
use crate::raft;

impl Starting {
    /// Returns whether `--force-new-cluster` acts at this start. If it does not, refuses a member that was removed.
    pub(super) async fn read_marks(&self) -> Result<bool, StartError> {
        let has_flag = self.config.force_new_cluster;
        let marks = self.on_disk(move |disk| {
            let was_forced = was_forced(disk)?;
            if was_forced && !has_flag {
                forget_forced(disk)?;
            }
            std::io::Result::Ok((was_forced, is_removed(disk)?))
        });
        let (was_forced, is_removed) = marks.await?;
        if has_flag && was_forced {
            tracing::warn!(
                "--force-new-cluster is ignored: it acts once, and the previous start had it too; remove it, and to \
                 use it again, start once without it"
            );
        }
        let acts = has_flag && !was_forced;
        if is_removed && !acts { Err(self.was_removed()) } else { Ok(acts) }
    }

    /// Makes this member the only one. Refuses if it is a majority together with the members that answer: then nothing
    /// was lost, and the cluster would split in two.
    pub(super) async fn go_on_alone(&self, state: &State) -> Result<(), StartError> {
        if state.applied().index == Index(0) && self.log.state().last.is_none() {
            tracing::warn!("--force-new-cluster has no effect on a member without data");
            // It must not act at the next start either, when this member has the data of the cluster that it joins.
            return self.on_disk(|disk| note_forced(disk)).await;
        }
        let later = self.newest_membership(state.applied().index).await?;
        let members = later.map_or_else(|| state.membership().1.clone(), |(_since, later)| later);
        self.ensure_no_majority(&members).await?;
        let own = self.own.member_id;
        let peer_urls = members.nodes.get(&own).or_else(|| self.config.founders.get(&own));
        let peer_urls = peer_urls.cloned().ok_or_else(|| self.was_removed())?;
        let (vote, entry) = raft::alone(&self.log, own, peer_urls)
            .map_err(|error| StartError::Storage(error.to_string()))?;
        tracing::warn!(
            entry = %entry.log_id, removed = ?others(&members, own).collect::<Vec<_>>(),
            "this member goes on alone: --force-new-cluster"
        );
        self.peer_side.refuse_former_members(entry.log_id.index, [own].into());
        // Both are queued before either is durable, in this order.
        let (done, durable) = oneshot::channel();
        self.log.save_vote(vote, Box::new(|_with_the_entry| {}));
        self.log.append(vec![entry], Box::new(move |result| drop(done.send(result))));
        let appended =
            durable.await.unwrap_or_else(|_closed| Err(std::io::Error::other("it stopped")));
        appended
            .map_err(|error| StartError::Storage(format!("the log cannot be written: {error}")))?;
        self.on_disk(|disk| forget_removal(disk).and_then(|()| note_forced(disk))).await
    }

    /// Whether a member answers. One that does not may only be paused for a moment, unless its host refuses
    /// connections.
    async fn is_there(&self, id: MemberId, urls: &[String]) -> bool {
        let end = Instant::now() + LOST_AFTER;
        loop {
            if self.greet(id, urls).await.is_some() {
                return true;
            }
            if Instant::now() >= end || self.peers.is_gone(id).await {
                return false;
            }
        }
    }

    /// The newest membership in the log after an index.
    pub(super) async fn newest_membership(
        &self,
        after: Index,
    ) -> Result<Option<(Index, Membership)>, StartError> {
        let log = self.log.clone();
        let read = self
            .readers
            .run(move || raft::newest_membership(&log, after).map_err(|error| error.to_string()))
            .await;
        let read = read.unwrap_or_else(|| Err("the readers have stopped".to_owned()));
        read.map_err(StartError::Storage)
    }

    async fn ensure_no_majority(&self, members: &Membership) -> Result<(), StartError> {
        let own = self.own.member_id;
        let greetings = others(members, own).map(async |id| {
            let urls = members.nodes.get(&id)?;
            self.is_there(id, urls).await.then_some(id)
        });
        let answer = futures_util::future::join_all(greetings).await;
        let answer: Vec<MemberId> = answer.into_iter().flatten().collect();
        if answer.is_empty() || !is_majority(&members.voters, &[&answer[..], &[own]].concat()) {
            return Ok(());
        }
        let answer: Vec<String> = answer.iter().map(ToString::to_string).collect();
        Err(StartError::Cluster(format!(
            "--force-new-cluster is for a cluster that lost its majority, but {} still run: start without it, or stop \
             them for good first",
            answer.join(" and ")
        )))
    }
}

/// The other voters.
fn others(members: &Membership, own: MemberId) -> impl Iterator<Item = MemberId> {
    let voters = members.voters.iter().flatten().copied();
    let voters: std::collections::BTreeSet<MemberId> = voters.filter(|id| *id != own).collect();
    voters.into_iter()
}
