//! Finds all running members while one of them has no leader.
//!
//! Then no list of members can be trusted: it may come from a member that is behind, have outdated addresses, or need a
//! login. So each endpoint is asked for its facts, and then each member that any facts name.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kvd_client::proto::etcdserverpb::Member;
use kvd_client::proto::members::members_client::MembersClient;
use kvd_client::proto::members::{FactsReply, FactsRequest, KnownMember, Part};
use kvd_inspect::address;
use kvd_inspect::survey::{Answer, Figures, Reading, Seen};
use tokio::time::timeout;

use super::Reader;
use crate::connect::metrics;

impl Reader<'_> {
    /// The facts of the member at an endpoint. The call goes past the client, which would try to log in.
    pub(crate) async fn facts(
        &self,
        endpoint: &str,
        entries_from: Option<u64>,
    ) -> Option<FactsReply> {
        let origin = format!("http://member{}", address::parts(endpoint).2).parse().ok()?;
        let mut member =
            MembersClient::with_origin(self.client.at(endpoint).ok()?.channel(), origin);
        let reply = timeout(self.patience, member.facts(FactsRequest { entries_from })).await;
        Some(reply.ok()?.ok()?.into_inner())
    }

    /// A reading that has facts also if all members follow a leader.
    pub(crate) async fn read_with_facts(&mut self) -> Reading {
        let mut reading = self.read().await;
        let add = async |Seen { id, answer, .. }: &mut Seen| {
            if let (Some(route), Ok(Answer { facts: facts @ None, .. })) =
                (self.routes.get(id), answer)
            {
                *facts = self.facts(&route.endpoint, None).await;
            }
        };
        join_all(reading.iter_mut().map(add)).await;
        reading
    }

    /// Whether a process answers the probe for liveness, as a member does even while its start waits.
    pub(crate) async fn is_alive(&self, endpoint: &str) -> bool {
        let Ok(client) = self.client.at(endpoint) else { return false };
        let probe = metrics::get(&self.global.encryption, &client, endpoint, "/livez");
        matches!(timeout(self.patience, probe).await, Ok(Ok(_)))
    }

    /// Adds the facts of all members to a reading, and the members that it lacks.
    pub(super) async fn complete(&self, reading: &mut Reading) {
        let found = self.census(reading).await;
        // Otherwise the members were silent for lack of a login, which works.
        if found.iter().flat_map(|(_, facts)| &facts.status).all(|it| it.leader != 0) {
            return;
        }
        let mut known = Vec::from_iter(found.iter().flat_map(|(_, facts)| facts.members.clone()));
        let removed =
            BTreeSet::from_iter(found.iter().flat_map(|(_, facts)| facts.removed.clone()));
        let running = join_all(found.into_iter().map(|(at, facts)| self.seen(at, facts))).await;
        reading
            .retain(|old| !running.iter().any(|it| it.id == old.id || it.endpoint == old.endpoint));
        reading.extend(running);
        // The same member with a name comes first.
        known.sort_by_key(|it| it.name.is_empty());
        let mut listed = removed;
        listed.extend(reading.iter().map(|it| it.id));
        let others = known.into_iter().filter(|it| listed.insert(it.id)).map(member);
        for (seen, _) in join_all(others.map(async |it| self.ask(&it).await)).await {
            reading.retain(|old| old.id != 0 || place(&old.endpoint) != place(&seen.endpoint));
            reading.push(seen);
        }
        reading.sort_by_key(|seen| seen.id);
    }

    /// Each process that has facts, with an endpoint at which it responds.
    async fn census(&self, reading: &Reading) -> Vec<(String, FactsReply)> {
        let mut next = Vec::from_iter(reading.iter().map(|seen| seen.endpoint.clone()));
        next.extend(self.global.options.endpoints.clone());
        let (mut asked, mut found) = (BTreeSet::new(), Vec::<(String, FactsReply)>::new());
        while !next.is_empty() {
            let round = next.drain(..).filter(|endpoint| asked.insert(endpoint.clone()));
            let replies =
                join_all(round.map(async |at| self.facts(&at, None).await.zip(Some(at)))).await;
            for (facts, endpoint) in replies.into_iter().flatten() {
                // Members of two histories may have the same id.
                if found.iter().all(|(_, known)| known.own != facts.own) {
                    next.extend(facts.members.iter().flat_map(|it| it.client_urls.clone()));
                    found.push((endpoint, facts));
                }
            }
        }
        found
    }

    async fn seen(&self, endpoint: String, facts: FactsReply) -> Seen {
        let text = async { self.metrics(&self.client.at(&endpoint).ok()?, &endpoint).await };
        let own = member(facts.own.clone().unwrap_or_default());
        let answer = Answer {
            status: facts.status.clone().unwrap_or_default(),
            figures: text.await.map(|text| Figures::parse(&text)),
            facts: Some(facts),
            at: self.begun.elapsed(),
        };
        Seen { endpoint, ..Seen::new(&own, Ok(answer)) }
    }
}

fn member(known: KnownMember) -> Member {
    Member {
        id: known.id,
        is_learner: known.part() == Part::Learner,
        name: known.name,
        peer_ur_ls: known.peer_urls,
        client_ur_ls: known.client_urls,
    }
}

/// An endpoint without its scheme, which users often leave out.
fn place(endpoint: &str) -> (&str, &str) {
    let (_, address, path) = address::parts(endpoint);
    (address, path)
}
