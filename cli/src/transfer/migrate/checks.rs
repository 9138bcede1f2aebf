//! The conditions of a migration. The dry run, `follow` and `switch` share them, so they cannot disagree.

use kvd_client::proto::etcdserverpb::AlarmType;
use kvd_client::{Error, EtcdError};

use super::hold;
use super::side::Side;
use super::state::{CLOSED, MOVED, NO_WRITES};
use crate::failure::Failure;
use crate::output::progress::Progress;

/// The advice after errors that no repetition can solve.
pub(super) const ANEW: &str = "start again with a new snapshot; the old cluster is unchanged";

/// Maximum number of attempts to compare hashes while the old cluster compacts.
const COMPARISONS_MAX: usize = 5;

/// The result of a comparison that found no difference.
pub(super) enum History {
    /// It is the same up to the new cluster's revision, which is this one.
    Same(i64),
    /// It can be compared once the new cluster has compacted up to this revision, too.
    Uncompacted(i64),
    /// It can be compared after the new cluster's revision, which is this one: the old cluster has compacted up to exactly
    /// there, and cannot hash it.
    Postponed(i64),
}

/// Refuses an old cluster with the marks of a switch, or with members that differ. A full cluster may move.
pub(super) async fn old_alarms(old: &Side) -> Result<(), Failure> {
    let (alarms, _) = old.alarms().await?;
    if [NO_WRITES, CLOSED, MOVED].iter().any(|mark| alarms.contains(mark)) {
        return Err(Failure::error("a switch has begun; `kvctl migrate undo` takes it back"));
    }
    if alarms.iter().any(|(_, alarm)| *alarm == AlarmType::Corrupt) {
        return Err(
            old.error("it has the alarm CORRUPT: repair the member that `kvctl alarm list` names")
        );
    }
    Ok(())
}

/// Refuses a new cluster that accepts no writes.
pub(super) async fn new_alarms(new: &Side) -> Result<(), Failure> {
    match new.alarms().await?.0.first() {
        None => Ok(()),
        Some((_, alarm)) => Err(new.error(&format!(
            "it has the alarm {}: remove the cause, and run `kvctl alarm disarm` there",
            alarm.as_str_name()
        ))),
    }
}

/// Refuses one cluster in both roles. Ids cannot tell that, because a restored cluster may have the same ones.
pub(super) async fn distinct(old: &Side, new: &Side) -> Result<(), Failure> {
    if old.client.endpoints().any(|ours| new.client.endpoints().any(|theirs| ours == theirs)) {
        return Err(Failure::error("--endpoints and --to name the same member"));
    }
    match hold::age(old).await? {
        None => Ok(()),
        Some(_) => Err(old.error(&format!(
            "it is the target of a migration: check --endpoints and --to, or end an abandoned migration with `kvctl \
             lease revoke {:x}`",
            hold::ID
        ))),
    }
}

/// Passwords cannot be read, so changes of users are not copied.
pub(super) async fn rights(old: &Side, new: &Side) -> Result<(), Failure> {
    let (ours, theirs) = tokio::try_join!(old.rights(), new.rights())?;
    match ours.difference(&theirs) {
        None => Ok(()),
        Some(difference) => Err(Failure::error(format!(
            "users or roles changed since the snapshot: {difference}; make the same changes in the new cluster"
        ))),
    }
}

/// The same shortly after [`rights`], without reading each user if the clusters count their changes.
pub(super) async fn rights_again(old: &Side, new: &Side) -> Result<(), Failure> {
    match tokio::try_join!(old.auth_status(), new.auth_status())? {
        (Some(ours), Some(theirs)) if ours == theirs => Ok(()),
        _ => rights(old, new).await,
    }
}

/// Compacts the new cluster as far as the old one, and compares their history. Returns the new cluster's revision, and
/// whether the comparison was possible there.
pub(super) async fn history(old: &Side, new: &Side) -> Result<(i64, bool), Failure> {
    for _ in 0..COMPARISONS_MAX {
        match hashes(old, new).await? {
            History::Same(revision) => return Ok((revision, true)),
            History::Postponed(revision) => return Ok((revision, false)),
            History::Uncompacted(mark) => new.compact(mark).await?,
        }
    }
    Err(Failure::error("the old cluster compacts history too often to compare it"))
}

/// Compares the history without changing a cluster.
pub(super) async fn hashes(old: &Side, new: &Side) -> Result<History, Failure> {
    let _progress = Progress::new(old.called, "comparing the history of both clusters");
    let (revision, ours, theirs) = loop {
        // In this order, because both grow.
        let revision = new.revision().await?;
        if revision > old.doors().await?.1 {
            return Err(Failure::error(format!(
                "the new cluster is at revision {revision}, ahead of the old one: another client writes there, it was \
                 not restored with --bump-revision=0, or the clusters are mixed up"
            )));
        }
        let (ours, theirs) = tokio::join!(old.hash(revision), new.hash(revision));
        let is_compacted =
            |hash: &Result<_, _>| matches!(hash, Err(Error::Etcd(EtcdError::Compacted)));
        // `follow` may have copied more meanwhile.
        if (is_compacted(&ours) || is_compacted(&theirs)) && new.revision().await? > revision {
            continue;
        }
        let has_mark = ours.as_ref().is_ok_and(|ours| ours.compact_revision == revision);
        if !has_mark && old.compacted(0).await? == Some(revision) {
            return Ok(History::Postponed(revision));
        }
        if is_compacted(&ours) {
            return Err(Failure::error(format!(
                "the old cluster has compacted revision {revision}, the last one that was copied: {ANEW}"
            )));
        }
        let ours = ours.map_err(|error| old.failure(error))?;
        break (revision, ours, theirs.map_err(|error| new.failure(error))?);
    };
    let (mark, copied) = (ours.compact_revision, theirs.compact_revision);
    if copied > mark {
        return Err(Failure::error(format!(
            "the new cluster has compacted history up to revision {copied}, the old one up to {mark}: turn off \
             automatic compaction in the new cluster until the switch, and compact the old one up to {copied}"
        )));
    }
    match (copied == mark, ours.hash == theirs.hash) {
        (false, _) => Ok(History::Uncompacted(mark)),
        (true, true) => Ok(History::Same(revision)),
        (true, false) => Err(Failure::error(format!(
            "the clusters differ at revision {revision}: another client writes to the new one, a lease ended there, \
             or it was not restored with --bump-revision=0; {ANEW}"
        ))),
    }
}
