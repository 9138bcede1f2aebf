//! `migrate switch` and `migrate undo`: tell `migrate follow` by the old cluster's alarms what to do.

use std::time::Duration;

use kvd_client::{Code, Error};
use tokio::time::{Instant, sleep, timeout};

use super::condense::FIRST_KEY;
use super::side::{REACH, Side};
use super::state::{Doors, NO_WRITES};
use super::v2::V2;
use super::{checks, hold, leases, members};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;
use crate::output::progress::{Progress, note};

/// Interval between two checks of the clusters.
const POLL: Duration = Duration::from_millis(20);
/// Maximum time that `follow` may take for the revisions that are left. The alarms take the rest of a second.
const LAG_MAX: Duration = Duration::from_millis(500);
/// Maximum number of leases that are left to grant or revoke, which takes about as long.
const LEASES_LEFT_MAX: usize = 1_000;
/// For how long `follow` must be ready. Without renewals, the age of the hold is zero or one for up to two seconds.
const STEADY: Duration = Duration::from_millis(2_200);
/// For how long `follow` may not run before a longer wait is given up.
const ABSENCE_MAX: Duration = Duration::from_secs(30);

const ABSENT: &str = "`kvctl migrate follow` is not running, or does not reach the new cluster";

/// Stops writes, and waits until `follow` has handed over. If that takes too long, writes go on.
pub(super) async fn run(
    global: &Global,
    old: &Side,
    new: &Side,
    wait: Duration,
    patience: Duration,
) -> Result<Outcome, Failure> {
    let started = async {
        let _explained_next = timeout(wait, new.started()).await;
        new.reach().await
    };
    tokio::try_join!(old.reach(), started)?;
    let is_open = old.doors().await?.0 == Doors::Open;
    let v2 = V2::of(global, old).await;
    let mut uncompared = Vec::new();
    if is_open {
        checks::distinct(old, new).await?;
        checks::old_alarms(old).await?;
        checks::new_alarms(new).await?;
        checks::rights(old, new).await?;
        note("comparing the history of both clusters");
        uncompared = members::compare(old, new).await?;
        while !checks::history(old, new).await?.1 {
            wait_until_ready(old, new, wait).await?;
        }
        wait_until_ready(old, new, wait).await?;
    }
    let _progress = Progress::new(old.called, "waiting until the new cluster has taken over");
    let begun = Instant::now();
    let revision = match timeout(patience, take_over(old, is_open)).await {
        Ok(Ok(revision)) => revision,
        Ok(Err(failure)) => give_up(old, &failure.text).await?,
        Err(_late) => {
            let reason = format!(
                "is `kvctl migrate follow` running? It did not hand over within {patience:?}"
            );
            give_up(old, &reason).await?
        }
    };
    let seconds = begun.elapsed().as_secs_f64();
    wait_until_released(new, revision, patience).await?;
    let endpoints = new.client.endpoints().collect::<Vec<_>>().join(",");
    let mut printed = format!(
        "The new cluster has taken over at revision {revision}, after {seconds:.1} s without writes.\n\
         1. Give your clients the new addresses: {endpoints}\n   \
            kube-apiserver: --etcd-servers; etcdctl: ETCDCTL_ENDPOINTS; kvctl: KVCTL_ENDPOINTS\n\
         {}\n\
         To go back to the old cluster without the writes from now on: kvctl migrate undo\n",
        second_step(old).await
    );
    printed.extend(uncompared.into_iter().map(|line| line + "\n"));
    if let V2::Keys(_) = v2 {
        printed.extend(v2.line().map(|line| line + "\n"));
    }
    Ok(Outcome::printed(printed))
}

/// Waits until `follow` runs, and would copy the rest in under a second.
async fn wait_until_ready(old: &Side, new: &Side, wait: Duration) -> Result<(), Failure> {
    let begun = Instant::now();
    let (mut ready_since, mut ran_at) = (begun, begun);
    loop {
        let unready = match hold::age(new).await? {
            Some(0..=1) => unready(old, new).await.inspect(|_| ran_at = Instant::now())?,
            _ => Some(ABSENT.to_owned()),
        };
        match unready {
            None if ready_since.elapsed() > STEADY => return Ok(()),
            None => {}
            Some(reason) if begun.elapsed() > wait || ran_at.elapsed() > ABSENCE_MAX => {
                return Err(Failure::error(format!(
                    "the switch has not begun, and the old cluster is unchanged: {reason}"
                )));
            }
            Some(_) => ready_since = Instant::now(),
        }
        sleep(5 * POLL).await;
    }
}

/// Why a switch would take too long now. It measures how long `follow` takes for the revisions that are left.
async fn unready(old: &Side, new: &Side) -> Result<Option<String>, Failure> {
    let left = leases::differing(old, new).await?;
    let revision = old.revision().await?;
    let deadline = Instant::now() + LAG_MAX;
    loop {
        let behind = revision - new.revision().await?;
        if Instant::now() > deadline {
            return Ok(Some(format!(
                "the new cluster is {} revisions behind, and the rest would take over a second; wait until `kvctl \
                 migrate follow` has caught up, or until clients write less",
                (old.revision().await? - new.revision().await?).max(0)
            )));
        }
        if behind <= 0 {
            let reason =
                || format!("`kvctl migrate follow` still has {left} leases to copy; wait for it");
            return Ok((left > LEASES_LEFT_MAX).then(reason));
        }
        sleep(POLL).await;
    }
}

/// Begins the switch if the old cluster is open, and returns its last revision once `follow` has handed over.
async fn take_over(old: &Side, is_open: bool) -> Result<i64, Failure> {
    if is_open {
        old.raise(NO_WRITES).await?;
    }
    loop {
        match old.doors().await? {
            (Doors::Moved, revision) => return Ok(revision),
            (Doors::Open, _) => {
                return Err(Failure::error(
                    "the switch was undone; the output of `kvctl migrate follow` says why",
                ));
            }
            _ => sleep(POLL).await,
        }
    }
}

/// Opens the old cluster again. Returns its last revision instead if `follow` has just handed over.
async fn give_up(old: &Side, reason: &str) -> Result<i64, Failure> {
    let unknown = |failure: Failure| {
        let text = format!(
            "{}; it may refuse writes: run this command again, or `kvctl migrate undo`",
            failure.text
        );
        Failure { text, ..failure }
    };
    if let (Doors::Moved, revision) = old.doors().await.map_err(unknown)? {
        return Ok(revision);
    }
    old.open().await.map_err(unknown)?;
    Err(Failure::error(format!(
        "the new cluster did not take over, so the old one accepts writes again: {reason}"
    )))
}

/// Waits until leases have their time and expire in the new cluster. It already accepts writes meanwhile.
async fn wait_until_released(new: &Side, revision: i64, patience: Duration) -> Result<(), Failure> {
    if new.revision().await? < revision {
        return Err(
            new.error(&format!("it lacks revision {revision}, so another cluster has taken over"))
        );
    }
    let begun = Instant::now();
    while hold::age(new).await?.is_some() {
        if begun.elapsed() > patience {
            return Err(Failure::error(
                "the new cluster has all keys, but its leases do not expire yet: make sure that `kvctl migrate \
                 follow` runs, and run this command again",
            ));
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// The advice about the old cluster, which depends on whether it refuses a read.
async fn second_step(old: &Side) -> &'static str {
    match old.client.with_timeout(REACH).get(FIRST_KEY).await {
        Err(Error::Refused { code: Code::FailedPrecondition, .. }) => {
            "2. Stop the old members. Until then, they refuse reads, writes, watches and renewals of leases."
        }
        _ => {
            "2. Stop the old members at once, or block their client port. The old cluster refuses writes, but still \
             answers reads\n   with stale data, renews leases, and keeps watches open without events. A client that \
             stays there gets no error,\n   and may believe that it holds a lock that has ended."
        }
    }
}

/// Lets the old cluster accept everything again.
pub(super) async fn undo(old: &Side) -> Result<Outcome, Failure> {
    let (doors, _) = old.doors().await?;
    old.open().await?;
    Ok(Outcome::printed(match doors {
        Doors::Open => "The old cluster accepts all requests; nothing had to be undone.\n",
        Doors::NoWrites => "The old cluster accepts writes again.\n",
        Doors::Closed | Doors::Moved => {
            "The old cluster accepts all requests again. It does not have the writes that the new one received since \
             the switch.\n"
        }
    }))
}
