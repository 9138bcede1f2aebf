//! The calls of a member that has lost its log: it has the others commit entries without it, and elect a new leader.
//! `plan/repair.rs` has the rules.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvd_core::codec;
use kvd_core::ids::{LogId, MemberId};
use kvd_core::mutants::{Mutant, active};
use kvd_proto::peer::outcome::Result as Outcome;
use kvd_proto::peer::{EndTermRequest, HelloReply, ProposeRequest};
use tokio::time::{sleep, timeout};

use super::facts::{Members, Wait};
use super::join::members_now;
use super::roll_call;
use crate::peer::dialer::Dialer;
use crate::peer::identity::Identity;
use crate::peer::pool::{Lane, Peers, within};
use crate::peer::wire::{from_log_id, to_log_id};
use crate::raft::empty_proposal;

/// Why a repair cannot go on yet, and what an operator can do.
#[derive(Debug, thiserror::Error)]
pub(super) enum Hindrance {
    /// With the condition of each other member.
    #[error(
        "the other members have no leader without this one ({0}); start those that are down; if too few have an \
         intact log, start one of these once with --force-new-cluster, or restore a backup"
    )]
    NoQuorum(String),
    #[error(
        "all members have damaged logs; restore a backup, or what `kvctl salvage` reads from their directories"
    )]
    AllLost,
    #[error("no member that responds has entry {0}, and {1}")]
    Hole(LogId, Box<Self>),
    #[error("the leader {0} has not handed leadership over; it is asked again")]
    SameTerm(MemberId),
}

/// The parts of a member that call the others.
pub(super) struct Caller<'a> {
    pub(super) own: Identity,
    /// Tells this process from others.
    pub(super) process: u64,
    pub(super) dialer: &'a Dialer,
    pub(super) peers: &'a Peers,
    /// How long a commit, or a change of the leader, may take.
    pub(super) timeout: Duration,
}

impl Caller<'_> {
    /// Has the leader commit an entry, and records it in `wait`.
    pub(super) async fn commit(&self, wait: &mut Wait) -> Result<(), Hindrance> {
        let own = self.own.member_id;
        let replies = roll_call::greet(self.peers, &wait.members).await;
        wait.twin = roll_call::twin(&replies, own, self.process, &wait.members);
        wait.is_removed = self.peers.is_removed();
        if wait.twin.is_some() || wait.is_removed {
            return Ok(());
        }
        let intact = replies.iter().filter(|(id, reply)| *id != own && !reply.repairs_log);
        let entries = join_all(intact.map(|(id, _)| self.propose(*id, &wait.members))).await;
        wait.newest = entries.into_iter().flatten().max();
        if active(Mutant::RepairWithoutQuorum) {
            wait.newest =
                replies.iter().filter_map(|(_, reply)| from_log_id(reply.committed?)).max();
            wait.is_learner = true;
        }
        let Some(entry) = wait.newest else {
            let lost = replies.iter().filter(|(id, reply)| *id != own && reply.repairs_log);
            if lost.count() + 1 == wait.members.len() {
                return Err(Hindrance::AllLost);
            }
            let conditions = conditions(&replies, own, &wait.members);
            // The leader may have joined after this member's checkpoint.
            let named =
                wait.members.iter().map(|(id, urls)| (id.to_string(), urls.clone())).collect();
            let now = members_now(self.dialer, &named, self.own.cluster_id).await;
            wait.members.extend(now.unwrap_or_default());
            return Err(Hindrance::NoQuorum(conditions));
        };
        wait.first.get_or_insert(entry);
        Ok(())
    }

    /// Asks the leader that has committed an entry to end its term. Only the next entry proves that it did.
    pub(super) async fn end_term(&self, wait: &mut Wait, entry: LogId) -> Result<(), Hindrance> {
        let leader = entry.node;
        let urls = wait.members.get(&leader).map_or(&[][..], Vec::as_slice);
        let mut client = self.peers.client(leader, urls, Lane::Calls);
        let request = self.peers.request(leader, EndTermRequest { entry: Some(to_log_id(entry)) });
        let reply = within(self.timeout, client.end_term(request)).await;
        wait.is_learner = reply.as_ref().is_ok_and(|reply| reply.is_learner);
        wait.newest = wait.is_learner.then_some(entry);
        match reply {
            Ok(_) if wait.is_learner => Ok(()),
            Ok(_) if wait.first == Some(entry) => {
                self.await_successor(&wait.members).await;
                Ok(())
            }
            _ => Err(Hindrance::SameTerm(leader)),
        }
    }

    /// Waits a moment until a member commits entries again. A leader says that it has handed over before its successor
    /// accepts them, and that must not look like a lost quorum.
    async fn await_successor(&self, members: &Members) {
        let others = members.keys().filter(|id| **id != self.own.member_id);
        let mut commits: FuturesUnordered<_> = others
            .map(async |id| {
                while self.propose(*id, members).await.is_none() {
                    sleep(self.dialer.timing.retry()).await;
                }
            })
            .collect();
        let _none_yet = timeout(self.dialer.timing.call(), commits.next()).await;
    }

    /// Proposes an entry that changes nothing. Only a leader commits it.
    async fn propose(&self, member: MemberId, members: &Members) -> Option<LogId> {
        let request = ProposeRequest { proposals: vec![empty_proposal()], ..Default::default() };
        let mut client = self.peers.client(member, members.get(&member)?, Lane::Calls);
        let reply = within(self.timeout, client.propose(self.peers.request(member, request))).await;
        match reply.ok()?.outcomes.pop()?.result? {
            Outcome::Applied(applied) => Some(codec::decode_outcome(applied).ok()?.log_id),
            _ => None,
        }
    }
}

/// The condition of each other member, in words for the operator.
fn conditions(replies: &[(MemberId, HelloReply)], own: MemberId, members: &Members) -> String {
    let others = members.iter().filter(|(id, _)| **id != own).map(|(id, urls)| {
        let condition = match replies.iter().find(|(from, _)| from == id) {
            None => "does not respond",
            Some((_, reply)) if reply.repairs_log => "has lost its log too",
            Some(_) => "responds",
        };
        format!("{} {condition}", urls.join(","))
    });
    others.collect::<Vec<_>>().join("; ")
}
