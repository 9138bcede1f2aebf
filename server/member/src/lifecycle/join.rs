//! How a new member learns its ids: from any member of the cluster that it is to join.
//!
//! It asks the members in its flags, finds itself by its peer URLs, and takes all ids from the response. A founder with
//! a new token waits beside the members of another cluster.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use kvd_core::ids::{ClusterId, MemberId};
use kvd_core::member_id;
use kvd_proto::peer::{MembersReply, MembersRequest};
use tokio::time::{Instant, sleep};

use super::error::Misfit;
use super::facts::Ids;
use crate::peer::dialer::Dialer;
use crate::peer::pool::{Client, ask_stranger};

/// The members of the cluster, for a member that starts again, if any of them answers. The ids of members that
/// were added later do not follow from the flags.
pub async fn members_now(
    dialer: &Dialer,
    named: &BTreeMap<String, Vec<String>>,
    cluster_id: ClusterId,
) -> Option<BTreeMap<MemberId, Vec<String>>> {
    let replies = join_all(named.values().map(|urls| ask(dialer, urls))).await;
    let own = replies.into_iter().flatten().filter(|reply| reply.cluster_id == cluster_id.0);
    let newest = own.max_by_key(|reply| reply.applied)?;
    let members = newest.members.into_iter();
    Some(members.map(|member| (MemberId(member.member_id), member.peer_urls)).collect())
}

/// The ids of a member whose flags would found a cluster: those in `founder`, unless an operator has added
/// this member to a running one. `named` are the members in the flags. If they belong to another cluster, the flags need a
/// new token.
pub(super) async fn found_or_return(
    dialer: &Dialer,
    named: &BTreeMap<String, Vec<String>>,
    own_urls: &[String],
    founder: &Ids,
) -> Result<Ids, Misfit> {
    let others = named.values().filter(|urls| !is_same(urls, own_urls));
    let replies = join_all(others.map(|urls| ask(dialer, urls))).await.into_iter().flatten();
    let mut running = Vec::from_iter(replies.filter(|reply| reply.applied > 0));
    running.sort_by_key(|reply| reply.applied);
    // After a move or a restore, the flags no longer give the id of the cluster.
    if let Some(newest) = running.last().filter(|reply| awaits(reply, own_urls, founder)) {
        return find(newest.clone(), named, own_urls, |url| dialer.place(url));
    }
    let other = running.iter().rfind(|reply| reply.cluster_id != founder.cluster_id.0);
    other.map_or(Ok(()), |other| may_found_beside(other, founder)).map(|()| founder.clone())
}

/// Whether an operator has added a member with these URLs, which has not started yet.
fn awaits(cluster: &MembersReply, own_urls: &[String], founder: &Ids) -> bool {
    let ids = Vec::from_iter(cluster.members.iter().map(|one| MemberId(one.member_id)));
    let has_only_founders = member_id::cluster(&ids).0 == cluster.cluster_id;
    let mut added = cluster.members.iter().filter(|one| one.member_id != founder.member_id.0);
    !has_only_founders && added.any(|one| !one.started && is_same(&one.peer_urls, own_urls))
}

/// Whether a founder may wait beside the members of another cluster, as it must if a cluster is rebuilt host by host.
///
/// A founder's id follows from its URLs and the token. So if that cluster has an id that follows from the flags, the
/// token is not new, and the operator meant to join.
fn may_found_beside(other: &MembersReply, founder: &Ids) -> Result<(), Misfit> {
    if other.members.iter().any(|one| founder.members.contains_key(&MemberId(one.member_id))) {
        let running = ClusterId(other.cluster_id);
        Err(Misfit::Founded { running, described: founder.cluster_id })
    } else {
        Ok(())
    }
}

/// Finds this member, by its peer URLs, in a cluster that it was added to; `named` are the members in its flags.
pub(super) async fn join(
    dialer: &Dialer,
    named: &BTreeMap<String, Vec<String>>,
    own_urls: &[String],
) -> Result<Ids, Misfit> {
    let others: Vec<_> = named.values().filter(|urls| !is_same(urls, own_urls)).collect();
    // The members that are asked may learn of this one only later.
    let end = Instant::now() + dialer.timing.lost();
    loop {
        let replies = join_all(others.iter().map(|urls| ask(dialer, urls))).await;
        // The member that has applied the most entries knows the newest membership.
        let newest = replies.into_iter().flatten().max_by_key(|reply| reply.applied);
        let reply = newest.ok_or(Misfit::NoResponse);
        let found = reply.and_then(|reply| find(reply, named, own_urls, |url| dialer.place(url)));
        if found.is_ok() || Instant::now() >= end {
            return found;
        }
        sleep(dialer.timing.tick()).await;
    }
}

async fn ask(dialer: &Dialer, urls: &[String]) -> Option<MembersReply> {
    let members = |mut client: Client| async move { client.members(MembersRequest {}).await };
    ask_stranger(dialer, urls, members).await.ok()
}

/// Finds this member in the reply. If the cluster names a host differently, `place` tells whether two URLs are the
/// same.
fn find(
    reply: MembersReply,
    named: &BTreeMap<String, Vec<String>>,
    own_urls: &[String],
    place: impl Fn(&str) -> String,
) -> Result<Ids, Misfit> {
    let places = |urls: &[String]| urls.iter().map(|url| place(url)).collect::<BTreeSet<_>>();
    let members = || reply.members.iter();
    let own = members()
        .find(|member| is_same(&member.peer_urls, own_urls))
        .or_else(|| members().find(|member| places(&member.peer_urls) == places(own_urls)));
    let own = own.ok_or_else(|| Misfit::NotAdded(own_urls.to_vec()))?;
    let member_id = MemberId(own.member_id);
    if own.started {
        return Err(Misfit::Started(member_id));
    }
    let members: BTreeMap<_, _> =
        members().map(|member| (MemberId(member.member_id), member.peer_urls.clone())).collect();
    let set = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<_>>();
    // A chart or a unit names all members, also while a recovered cluster grows again.
    let are_named = |of: &dyn Fn(&[String]) -> BTreeSet<String>| {
        let there: BTreeSet<_> = members.values().map(|urls| of(urls)).collect();
        there.is_subset(&named.values().map(|urls| of(urls)).collect())
    };
    if !are_named(&set) && !are_named(&places) {
        let present = members.values().map(|urls| urls.join(",")).collect();
        return Err(Misfit::OtherMembers { named: named.len(), present });
    }
    Ok(Ids { cluster_id: ClusterId(reply.cluster_id), member_id, members })
}

fn is_same(one: &[String], other: &[String]) -> bool {
    one.iter().collect::<BTreeSet<_>>() == other.iter().collect::<BTreeSet<_>>()
}

#[cfg(test)]
mod tests {
    use kvd_proto::peer::MemberInfo;

    use super::*;

    fn url(name: &str) -> Vec<String> {
        vec![format!("http://{name}:2380")]
    }

    fn reply(members: &[(&str, bool)]) -> MembersReply {
        let info = |(at, (name, started)): (usize, &(&str, bool))| MemberInfo {
            member_id: at as u64 + 1,
            peer_urls: url(name),
            started: *started,
        };
        MembersReply {
            cluster_id: 7,
            applied: 1,
            members: members.iter().enumerate().map(info).collect(),
        }
    }

    /// `running` has a letter for each member: a capital if it has started, and `+` after one that was added.
    #[test]
    fn only_a_new_token_founds_a_cluster_beside_another() {
        let founders = |names: &str, token| {
            let named = names.chars().map(|name| (name.to_string(), url(&name.to_string())));
            member_id::founders(&named.collect(), token)
        };
        for (founded, running, flags, token, expected) in [
            ("abc", "A B C", "abc", "new", "Ok"),
            ("abc", "A B c", "abc", "mistyped", "Ok"),
            ("ab", "A B C+", "abc", "new", "Ok"),
            ("ab", "A B", "abc", "new", "Ok"),
            ("ab", "A B", "abc", "old", "Err(Founded"),
            ("abc", "A B c", "ac", "old", "Err(Founded"),
            ("ab", "A B c+", "abc", "old", "joins"),
            ("ab", "A B c+", "abc", "forgotten", "joins"),
        ] {
            let info = |word: &str| {
                let name = word[..1].to_lowercase();
                let token = if word.ends_with('+') { "added" } else { "old" };
                let member_id = member_id::founding_member(&url(&name), token).0;
                MemberInfo { member_id, peer_urls: url(&name), started: !word.starts_with(&name) }
            };
            let other = MembersReply {
                cluster_id: member_id::cluster(founders(founded, "old").keys()).0,
                applied: 1,
                members: running.split(' ').map(info).collect(),
            };
            let members = founders(flags, token);
            let own = member_id::founding_member(&url("c"), token);
            let ids =
                Ids { cluster_id: member_id::cluster(members.keys()), member_id: own, members };
            let found = match awaits(&other, &url("c"), &ids) {
                true => "joins".to_owned(),
                false => format!("{:?}", may_found_beside(&other, &ids)),
            };
            assert!(found.starts_with(expected), "{running}, {flags}, {token}: {found}");
        }
    }

    #[test]
    fn a_member_must_fit_the_cluster() {
        let named: BTreeMap<_, _> = ["a", "b"].map(|name| (name.to_owned(), url(name))).into();
        // One host has two names.
        let place = |url: &str| url.replace("//also-b", "//b");
        let found = |members: &[(&str, bool)]| find(reply(members), &named, &url("b"), place);
        let joined = found(&[("a", true), ("b", false)]).expect("it fits");
        assert_eq!((joined.cluster_id, joined.member_id), (ClusterId(7), MemberId(2)));
        let joined = found(&[("a", true), ("also-b", false)]).expect("it has two names");
        assert_eq!(joined.member_id, MemberId(2));
        let refused = |members: &[(&str, bool)], why: &str| {
            let refused = found(members).expect_err("it does not fit").to_string();
            assert!(refused.contains(why), "{refused}");
        };
        refused(&[("a", true)], "add it first");
        refused(&[("a", true), ("b", true)], "already been bootstrapped");
        refused(&[("a", true), ("b", false), ("c", true)], "the cluster has 3");
        refused(&[("c", true), ("b", false)], "name all of these");
        let more = ["a", "b", "c"].map(|name| (name.to_owned(), url(name))).into();
        let joined = find(reply(&[("a", true), ("b", false)]), &more, &url("b"), place);
        assert_eq!(joined.expect("the third one is added later").members.len(), 2);
    }
}
