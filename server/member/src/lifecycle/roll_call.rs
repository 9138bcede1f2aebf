//! What a member asks the others before it takes part again.
//!
//! The data directory cannot tell that this member was removed meanwhile, that another process uses a copy of the
//! directory, or that the directory is itself an old copy. An old copy lacks entries and votes that this member
//! acknowledged. Such a member first catches up from the leader, and takes part in no election until then.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use kvd_core::command::Membership;
use kvd_core::ids::{LogId, MemberId};
use kvd_core::mutants::{Mutant, active};
use kvd_core::state::State;
use kvd_proto::peer::HelloReply;
use kvd_storage::datadir::{note_awaited, note_removed, read_awaited};
use kvd_storage::fs::Disk;
use kvd_storage::log::Vote;
use tokio::sync::oneshot;

use super::{StartError, Starting};
use crate::peer::wire::from_log_id;
use crate::raft;

impl Starting {
    /// Asks every member that this one knows. Returns the last entry that this member must have before it takes part in
    /// an election.
    pub(super) async fn call_roll(&self, state: &State) -> Result<LogId, StartError> {
        let members = self.newest_members(state).await?;
        let greetings =
            members.iter().map(async |(id, urls)| Some((*id, self.greet(*id, urls).await?)));
        let replies = join_all(greetings).await.into_iter().flatten();
        let mut replies: BTreeMap<MemberId, HelloReply> = replies.collect();
        let own = self.own.member_id;
        let reached = replies.remove(&own);
        self.ensure_only_process(&members, reached.as_ref())?;
        // A member that was restored separately from the same snapshot knows this one by another directory, and has
        // another history.
        let own_mark = self.own.incarnation.0;
        replies.retain(|_, reply| [0, own_mark].contains(&reply.known_incarnation));
        if self.peers.is_removed() {
            self.on_disk(|disk| note_removed(disk)).await?;
            return Err(self.was_removed());
        }
        if let Some(vote) =
            raft::missed_vote(&self.log, replies.values().filter_map(|one| one.vote))
        {
            self.raise_vote(vote).await?;
        }
        self.awaited(state.applied(), &replies).await
    }

    /// All members, according to the newest membership that this one has, committed or not.
    async fn newest_members(
        &self,
        state: &State,
    ) -> Result<BTreeMap<MemberId, Vec<String>>, StartError> {
        let later = self.newest_membership(state.applied().index).await?;
        let Some((since, Membership { voters, nodes })) = later else {
            return Ok(state.membership().1.nodes.clone());
        };
        if voters == [BTreeSet::from([self.own.member_id])] {
            self.peer_side.refuse_former_members(since, nodes.keys().copied().collect());
        }
        Ok(nodes)
    }

    /// Refuses to start if another process already runs as this member. `reached` is the answer from this member's own
    /// peer URLs.
    fn ensure_only_process(
        &self,
        members: &BTreeMap<MemberId, Vec<String>>,
        reached: Option<&HelloReply>,
    ) -> Result<(), StartError> {
        let own = self.own.member_id;
        let urls = members.get(&own).map(|urls| urls.join(",")).unwrap_or_default();
        match reached {
            Some(reply) if reply.process == self.peer_side.process() => {}
            Some(_) => {
                return Err(StartError::Cluster(format!(
                    "member {own} already runs at {urls}, with the data directory that this one is a copy of: stop that \
                     process first, or start with an empty --data-dir after `kvctl member add`"
                )));
            }
            None if members.len() > 1 => tracing::warn!(
                member = %own, urls,
                "this member does not answer where the others reach it: if it moved, run `kvctl member update`; if this \
                 data directory is another member's, start it with that member's flags"
            ),
            None => {}
        }
        Ok(())
    }

    /// The last entry that this member must have: the newest that others know to be committed, or that it acknowledged
    /// to them.
    async fn awaited(
        &self,
        applied: LogId,
        replies: &BTreeMap<MemberId, HelloReply>,
    ) -> Result<LogId, StartError> {
        if active(Mutant::OldCopyVotes) {
            return Ok(LogId::default());
        }
        let last = applied.max(self.log.state().last.unwrap_or_default());
        let newest = |told: fn(&HelloReply) -> Option<kvd_proto::peer::LogId>| {
            let told = replies.values().filter_map(|reply| from_log_id(told(reply)?));
            told.max().unwrap_or_default()
        };
        let acknowledged = newest(|reply| reply.acknowledged);
        let noted = self.on_disk(|disk| read_awaited(disk)).await?;
        let awaited = newest(|reply| reply.committed).max(acknowledged).max(noted);
        if awaited > last.max(noted) {
            self.on_disk(move |disk| note_awaited(disk, awaited)).await?;
        }
        // Logged only once it is noted, so that a reader of the log may rely on it.
        if acknowledged > last {
            tracing::warn!(
                %last, %acknowledged,
                "this data directory is older than this member: it lacks entries that the member acknowledged, and takes \
                 part in no election until it has them again"
            );
        }
        Ok(awaited)
    }

    /// Reads or writes a note in the data directory.
    pub(super) async fn on_disk<T: Send + 'static, E: ToString + Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> Result<T, E> + Send + 'static,
    ) -> Result<T, StartError> {
        let disk = Arc::clone(&self.world.disk);
        let done = self.readers.run(move || work(&*disk)).await;
        let done = done.ok_or_else(|| StartError::Storage("the readers have stopped".into()))?;
        done.map_err(|error| StartError::Storage(error.to_string()))
    }

    async fn raise_vote(&self, vote: Vote) -> Result<(), StartError> {
        let (done, durable) = oneshot::channel();
        self.log.save_vote(vote, Box::new(move |result| drop(done.send(result))));
        let saved =
            durable.await.unwrap_or_else(|_closed| Err(std::io::Error::other("it stopped")));
        saved.map_err(|error| StartError::Storage(format!("the log cannot be written: {error}")))
    }
}
