//! Finds endpoints that belong to different clusters, so that clients get different data from them.
//!
//! Two clusters can have the same id, for example after each host restored a snapshot for itself. The members of one
//! cluster also disagree for a moment, during an election or a change of the membership. So such a difference counts
//! only if each side has a quorum and gives the same response twice: in one cluster, the second linearizable read would
//! show everything that any member reported before it.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kvd_client::Client;
use kvd_client::proto::etcdserverpb::Member;

use super::{Finding, problem};

const REMEDY: &str = "stop the clients' writes, save a snapshot of each cluster, and keep one; replace the members of \
                      the others, or correct --endpoints if they were never meant to be one cluster";

/// The cluster behind an endpoint.
#[derive(Clone, Debug, PartialEq)]
struct Told<'a> {
    endpoint: &'a str,
    cluster: u64,
    /// `None` if no quorum confirmed it.
    quorum: Option<Quorum>,
}

/// The state of a cluster that has a quorum.
#[derive(Clone, Debug, PartialEq)]
struct Quorum {
    leader: u64,
    term: u64,
    /// In the order of their ids.
    members: Vec<Member>,
}

/// Asks each of these endpoints.
pub(super) async fn examine(client: &Client, endpoints: BTreeSet<&str>) -> Vec<Finding> {
    let round = async || -> Vec<Told<'_>> {
        let asked = endpoints.iter().map(|endpoint| ask(client, endpoint));
        join_all(asked).await.into_iter().flatten().collect()
    };
    let first = round().await;
    let second = if findings(&first, &first).is_empty() { Vec::new() } else { round().await };
    findings(&first, &second)
}

async fn ask<'a>(client: &Client, endpoint: &'a str) -> Option<Told<'a>> {
    let client = client.at(endpoint).ok()?;
    let list = client.member_list().await.ok();
    let status = client.status(endpoint).await.ok()?;
    let header = status.header?;
    // A balancer may send the two requests to different members.
    let list = list.filter(|list| list.header.is_some_and(|it| it.member_id == header.member_id));
    let quorum = list.filter(|_| status.leader != 0).map(|mut list| {
        list.members.sort_by_key(|member| member.id);
        Quorum { leader: status.leader, term: status.raft_term, members: list.members }
    });
    Some(Told { endpoint, cluster: header.cluster_id, quorum })
}

/// The findings in two rounds of responses.
fn findings(first: &[Told<'_>], second: &[Told<'_>]) -> Vec<Finding> {
    let ids = groups(first.iter().map(|told| (told.cluster, told.endpoint)));
    let mut findings = Vec::new();
    if ids.len() > 1 {
        let named = ids.iter().map(|(id, endpoints)| format!("{endpoints} to cluster {id:x}"));
        let named = named.collect::<Vec<_>>().join("; ");
        findings.push(problem(format!("endpoints belong to different clusters: {named}"), REMEDY));
    }
    for (id, _endpoints) in ids {
        let steady = first.iter().filter(|told| told.cluster == id && second.contains(told));
        let sides = groups(steady.filter_map(|told| Some((told.quorum.as_ref()?, told.endpoint))));
        if sides.len() > 1 {
            let named = sides.iter().map(|(Quorum { leader, term, members }, endpoints)| {
                let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
                let names = names.join(", ");
                format!("{endpoints} to one with the members {names} and the leader {leader:x} in term {term}")
            });
            let named = named.collect::<Vec<_>>().join("; ");
            let what =
                format!("endpoints belong to different clusters with the same id {id:x}: {named}");
            findings.push(problem(what, REMEDY));
        }
    }
    findings
}

/// Each different key, with a list of its endpoints.
fn groups<'a, K: PartialEq>(keys: impl Iterator<Item = (K, &'a str)>) -> Vec<(K, String)> {
    let mut groups: Vec<(K, String)> = Vec::new();
    for (key, endpoint) in keys {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, endpoints)) => *endpoints = format!("{endpoints}, {endpoint}"),
            None => groups.push((key, endpoint.to_owned())),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(endpoint: &'static str, leader: u64, members: &[u64]) -> Told<'static> {
        let member = |id: &u64| Member { id: *id, name: format!("m{id}"), ..Member::default() };
        let members = members.iter().map(member).collect();
        Told { endpoint, cluster: 7, quorum: Some(Quorum { leader, term: 2, members }) }
    }

    #[test]
    fn a_difference_counts_only_if_it_stays_on_two_quorums() {
        let (a, same) = (told("a", 1, &[1, 2, 3]), told("b", 1, &[1, 2, 3]));
        for b in [told("b", 2, &[1, 2, 3]), told("b", 1, &[1])] {
            let apart = [a.clone(), b.clone()];
            let [found] = findings(&apart, &apart).try_into().unwrap();
            assert!(found.is_problem && found.what.contains("the same id 7: a to"), "{found:?}");
            assert_eq!(findings(&apart, &[a.clone(), same.clone()]), [], "b was behind");
            let cut_off = [a.clone(), Told { quorum: None, ..b }];
            assert_eq!(findings(&cut_off, &cut_off), []);
        }
        let other = Told { endpoint: "c", cluster: 10, quorum: None };
        let [found] = findings(&[a, same, other], &[]).try_into().unwrap();
        assert!(found.what.ends_with("a, b to cluster 7; c to cluster a"), "{found:?}");
    }
}
