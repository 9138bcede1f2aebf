//! `migrate switch` and `migrate undo`: tell `migrate follow` by the old cluster's alarms what to do.

use std::time::Duration;

use kvd_client::proto::etcdserverpb::AlarmType;
use kvd_client::proto::etcdserverpb::alarm_request::AlarmAction;
use tokio::time::{Instant, sleep};

use super::copier::ahead;
use super::follow::{compare, compare_rights};
use super::side::Side;
use super::state::{Doors, Next, next};
use crate::command::Outcome;
use crate::failure::Failure;
use crate::progress::{Progress, note};

/// Pause between two looks at the old cluster.
const LOOK: Duration = Duration::from_millis(50);
/// If the new cluster is further behind, clients would wait too long.
const BEHIND_MAX: i64 = 2_000;
/// How long `follow` may take to be nearly up to date.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Stops writes, and waits until `follow` has handed over. If that takes too long, writes go on.
pub(super) async fn run(old: &Side, new: &Side, patience: Duration) -> Result<Outcome, Failure> {
    let (mut doors, mut revision) = old.doors().await?;
    if doors == Doors::Open {
        compare_rights(old, new).await?;
        note("comparing the history of both clusters");
        compare(old, new, wait_until_near(old, new).await?).await?;
        // That takes seconds if there are millions of keys.
        wait_until_near(old, new).await?;
    }
    let _progress = Progress::new("waiting until the new cluster has taken over");
    let begun = Instant::now();
    if doors < Doors::Closed {
        old.alarm(AlarmType::Nospace, AlarmAction::Activate).await?;
        (doors, revision) = old.doors().await?;
    }
    while doors != Doors::Closed || new.revision().await? < revision {
        if doors == Doors::Open {
            return Err(Failure::error(
                "the switch was undone: the output of `kvctl migrate follow` says why",
            ));
        }
        if begun.elapsed() > patience {
            return Err(give_up(old, doors, patience).await?);
        }
        sleep(LOOK).await;
        (doors, revision) = old.doors().await?;
    }
    let endpoints: Vec<String> = new.client.endpoints().collect();
    let endpoints = endpoints.join(",");
    Ok(Outcome::printed(format!(
        "The new cluster has taken over at revision {}, after {:.1} s without writes.\n\
         1. Give your clients the new addresses: {endpoints}\n   \
            kube-apiserver: --etcd-servers; etcdctl: ETCDCTL_ENDPOINTS; kvctl: KVCTL_ENDPOINTS\n\
         2. When all clients use them, stop the old members.\n\
         To go back to the old cluster without the writes from now on: kvctl migrate undo\n",
        revision,
        begun.elapsed().as_secs_f64(),
    )))
}

/// Opens the old cluster again, unless only deletes are left to copy.
async fn give_up(old: &Side, doors: Doors, patience: Duration) -> Result<Failure, Failure> {
    if doors == Doors::Closed {
        return Ok(Failure::error(
            "the new cluster does not have the last deletes: run `kvctl migrate follow`, then this command again",
        ));
    }
    old.open().await?;
    Ok(Failure::error(format!(
        "the new cluster did not take over within {patience:?}, so the old one accepts writes again: is `kvctl migrate \
         follow` running?"
    )))
}

/// Returns the new cluster's revision. Fails if too much is left to copy.
async fn wait_until_near(old: &Side, new: &Side) -> Result<i64, Failure> {
    let deadline = Instant::now() + CATCH_UP;
    loop {
        // In this order, because both grow.
        let copied = new.revision().await?;
        let revision = old.revision().await?;
        if next(Doors::Open, revision, copied) == Next::Refuse {
            return Err(ahead(copied));
        }
        let behind = revision - copied;
        if behind <= BEHIND_MAX {
            return Ok(copied);
        }
        if Instant::now() > deadline {
            return Err(Failure::error(format!(
                "the new cluster is {behind} revisions behind: wait until `kvctl migrate follow` has copied them"
            )));
        }
        sleep(LOOK).await;
    }
}

/// Lets the old cluster accept everything again.
pub(super) async fn undo(old: &Side) -> Result<Outcome, Failure> {
    let (doors, _) = old.doors().await?;
    old.open().await?;
    Ok(Outcome::printed(match doors {
        Doors::Open => "The old cluster accepts all requests; nothing had to be undone.\n",
        Doors::NoWrites => "The old cluster accepts writes again.\n",
        Doors::Closed => {
            "The old cluster accepts all requests again. It does not have the writes that the new one received since \
             the switch.\n"
        }
    }))
}
