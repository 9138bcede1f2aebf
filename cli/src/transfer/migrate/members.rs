//! Compares the members of one cluster with each other, so that any of them may stand for it afterwards.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kvd_client::proto::etcdserverpb::{HashKvResponse, Member};
use kvd_client::{Error, EtcdError};
use tokio::time::{Instant, sleep};

use super::checks::ANEW;
use super::side::{self, REACH, STATUS, Side};
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::terminal::inline;
use crate::transfer::patience::RETRY;

/// Fails if two members of a cluster differ. Returns a line for each member that could not be compared: a broken member
/// may be the reason for the migration.
pub(super) async fn compare(old: &Side, new: &Side) -> Result<Vec<String>, Failure> {
    let _progress = Progress::new(old.called, "comparing the members of each cluster");
    let repair =
        "replace the members that differ from the quorum, and start again with a new snapshot";
    let (ours, theirs) = tokio::try_join!(of_cluster(old, repair), of_cluster(new, ANEW))?;
    Ok([ours, theirs].concat())
}

async fn of_cluster(side: &Side, remedy: &str) -> Result<Vec<String>, Failure> {
    let list = side.call(|client| async move { client.member_list().await }).await?;
    let (cluster, given) = (list.header.map(|header| header.cluster_id), side.statuses().await);
    let reach = async |member: &Member| {
        let is_it = |status: &Result<kvd_client::proto::etcdserverpb::StatusResponse, Error>| {
            let header = status.as_ref().ok().and_then(|status| status.header);
            header.is_some_and(|it| (Some(it.cluster_id), it.member_id) == (cluster, member.id))
        };
        if let Some((endpoint, _)) = given.iter().find(|(_, status)| is_it(status)) {
            return Ok(endpoint.clone());
        }
        let mut reason = "it has not started".to_owned();
        for url in &member.client_ur_ls {
            match side.client.with_timeout(STATUS).status(url).await {
                status if is_it(&status) => return Ok(url.clone()),
                Ok(_) => reason = format!("another member responds at {url}"),
                Err(error) => reason = format!("{url}: {error}"),
            }
        }
        Err(reason)
    };
    let endpoints = join_all(list.members.iter().map(reach)).await;
    let (begun, mut revision) = (Instant::now(), side.revision().await?);
    let hashes = loop {
        let hash = async |endpoint: &Result<String, String>| match endpoint {
            Ok(endpoint) => side::hash(&side.client, endpoint, revision).await,
            Err(reason) => Err(Error::Unavailable { last: reason.clone() }),
        };
        let hashes = join_all(endpoints.iter().map(hash)).await;
        let has =
            |error| hashes.iter().any(|hash| matches!(hash, Err(Error::Etcd(it)) if *it == error));
        let marks = Vec::from_iter(hashes.iter().flatten().map(|hash| hash.compact_revision));
        let compacts = has(EtcdError::Compacted) || marks.windows(2).any(|two| two[0] != two[1]);
        if !(compacts || has(EtcdError::FutureRev)) || begun.elapsed() > REACH {
            break hashes;
        }
        if compacts {
            revision = side.revision().await?;
        }
        sleep(RETRY).await;
    };
    let name = |member: &Member| format!("{} ({:x})", inline(&member.name), member.id);
    let named = Vec::from_iter(list.members.iter().map(name).zip(hashes));
    judge(side.name, named).map_err(|difference| {
        side.error(&format!("its members differ at revision {revision}: {difference}; {remedy}"))
    })
}

/// Only the members that have compacted furthest are compared. The error names the groups with equal hashes.
fn judge(
    cluster: &str,
    hashes: Vec<(String, Result<HashKvResponse, Error>)>,
) -> Result<Vec<String>, String> {
    let mark = hashes.iter().flat_map(|(_, hash)| hash).map(|hash| hash.compact_revision).max();
    let (mut groups, mut lines) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for (member, hash) in hashes {
        let reason = match hash {
            Ok(it) if Some(it.compact_revision) == mark => {
                groups.entry(it.hash).or_default().push(member);
                continue;
            }
            Ok(_) => "it has not applied the last compaction".to_owned(),
            Err(Error::Unavailable { last }) => last,
            Err(error) => error.to_string(),
        };
        lines.push(format!(
            "Not compared: member {member} of the {cluster} cluster: {}",
            inline(&reason)
        ));
    }
    if groups.len() <= 1 {
        return Ok(lines);
    }
    let groups =
        groups.iter().map(|(hash, members)| format!("hash {hash} on {}", members.join(" and ")));
    Err(Vec::from_iter(groups).join(", but "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_differs_is_named_and_one_that_lags_is_not_blamed() {
        let judged = |hashes: [(u32, i64); 3]| {
            let of = |(hash, compact_revision)| {
                Ok(HashKvResponse { hash, compact_revision, ..Default::default() })
            };
            judge(
                "old",
                ["a", "b", "c"].map(String::from).into_iter().zip(hashes.map(of)).collect(),
            )
        };
        assert_eq!(judged([(1, 5); 3]), Ok(Vec::new()));
        assert_eq!(
            judged([(1, 5), (2, 5), (1, 5)]).unwrap_err(),
            "hash 1 on a and c, but hash 2 on b"
        );
        assert!(judged([(1, 5), (2, 3), (1, 5)]).unwrap()[0].starts_with("Not compared: member b"));
    }
}
