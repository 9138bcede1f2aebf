//! `migrate follow`: copies changes until a switch begins, hands over, and renews leases until the old cluster is stopped.

use std::convert::Infallible;
use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use kvd_client::Error;
use tokio::time::sleep;

use super::copier::Copier;
use super::leases::{Leases, Phase};
use super::side::Side;
use super::state::{CLOSED, Doors, MOVED, Mark};
use super::v2::V2;
use super::{checks, hold};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;
use crate::output::progress::{Progress, note};
use crate::transfer::patience::PATIENCE;

/// Interval between two checks of the old cluster.
const POLL: Duration = Duration::from_secs(1);
/// Checks between two reports, unless they go to a terminal or the new cluster has just caught up.
const TELL: u32 = 10;
/// Time between two checks whether the old cluster has compacted history.
const COMPACT: Duration = Duration::from_secs(10);
/// Number of failed checks in a row after which the old cluster counts as stopped.
const SILENT: u32 = 5;

/// How the time after a switch ends.
enum End {
    Stopped,
    Undone,
}

pub(super) async fn run(global: &Global, old: &Side, new: &Side) -> Result<Outcome, Failure> {
    let stopped = async {
        // Without a handler for this signal, it ends the process, which does no harm either.
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        result = Box::pin(follow(global, old, new)) => result,
        () = stopped => Ok(Outcome::printed("")),
    }
}

async fn follow(global: &Global, old: &Side, new: &Side) -> Result<Outcome, Failure> {
    // Only this request has a time limit, so that a wrong address is an error, and an outage is none.
    old.reach().await?;
    let (old, new) = (&old.without_timeout(), &new.without_timeout());
    let mut has_moved = old.doors().await?.0 == Doors::Moved;
    note("waiting for the new cluster");
    new.started().await?;
    loop {
        let leases = Leases::new(old, new);
        if has_moved {
            leases.load().await?;
        } else {
            let copied = Box::pin(begin(global, old, new, &leases)).await?;
            has_moved =
                match Box::pin(within(leases.protect(), copy(old, new, &leases, copied))).await {
                    Ok(has_moved) => has_moved,
                    Err(failure) => return Err(abort(old, failure).await),
                };
        }
        if has_moved && let End::Stopped = Box::pin(accompany(old, new, &leases)).await? {
            return Ok(Outcome::printed("The old cluster is stopped.\n"));
        }
        note("the switch was undone; copying goes on");
        has_moved = false;
    }
}

/// Protects the new cluster's leases, checks that it is a copy of the old one, and returns its revision.
async fn begin(
    global: &Global,
    old: &Side,
    new: &Side,
    leases: &Leases<'_>,
) -> Result<i64, Failure> {
    let is_first = hold::take(new).await?;
    let checked = within(leases.protect(), async {
        leases.load().await?;
        checks::distinct(old, new).await?;
        if let v2 @ V2::Keys(_) = V2::of(global, old).await {
            v2.line().iter().for_each(|line| note(line));
        }
        // `switch` compares again, so a comparison that is not possible yet is no obstacle.
        Ok(checks::history(old, new).await?.0)
    });
    let checked = Box::pin(checked).await;
    if checked.is_err() && is_first {
        // It may be another cluster, whose leases must expire.
        hold::release(new).await?;
    }
    checked
}

/// Copies until a switch has closed the old cluster, and hands over. Returns false if the switch was undone meanwhile.
async fn copy(old: &Side, new: &Side, leases: &Leases<'_>, copied: i64) -> Result<bool, Failure> {
    note(&format!("copying the revisions after {copied}"));
    let copier = Copier::new(old, new, leases, copied);
    let background = async {
        tokio::select! {
            result = copier.run() => result,
            result = leases.follow_grants() => result,
            result = leases.follow_renewals(Phase::Copying) => result,
        }
    };
    let closed = async {
        loop {
            tokio::select! {
                result = repeat_compactions(old, new, &copier) => match result? {},
                result = tell(old, &copier) => match result? {},
                result = old.stopped() => result?,
            }
            note("a switch has begun");
            match close(old, new, &copier).await? {
                Some(last) => return Ok(last),
                None => note("the switch was undone; copying goes on"),
            }
        }
    };
    let last = Box::pin(within(background, closed)).await?;
    leases.settle_grants().await?;
    note(&format!("revision {last} is the last one"));
    match old.doors().await? {
        // The switch may have been undone and begun again while this process stood still.
        (Doors::Closed | Doors::Moved, revision) if revision == last => {
            Ok(advance(old, MOVED).await? == Some(last))
        }
        _ => Ok(false),
    }
}

/// Copies the rest while the old cluster refuses writes, and closes it. Returns its last revision, unless the switch was
/// undone. The history needs no comparison here: it was compared at the start, and the copier compares each revision.
async fn close(old: &Side, new: &Side, copier: &Copier<'_>) -> Result<Option<i64>, Failure> {
    // The answer is linearizable, so it has the revision of every write before the alarm.
    let (doors, revision) = old.doors().await?;
    if doors == Doors::Open {
        return Ok(None);
    }
    copier.reached(revision).await;
    tokio::try_join!(checks::rights_again(old, new), repeat_compaction(old, new, copier, 0))?;
    // Deletes and ending leases passed until now.
    let Some(last) = advance(old, CLOSED).await? else { return Ok(None) };
    copier.reached(last).await;
    Ok(Some(last))
}

/// Raises the next alarm, and returns the revision after it; `None` if the operator gave up meanwhile.
async fn advance(old: &Side, mark: Mark) -> Result<Option<i64>, Failure> {
    old.raise(mark).await?;
    let (doors, revision) = old.doors().await?;
    if doors < Doors::Closed {
        old.open().await?;
        return Ok(None);
    }
    Ok(Some(revision))
}

/// Takes back a switch that cannot succeed, because clients must not wait for an operator.
async fn abort(old: &Side, failure: Failure) -> Failure {
    let opened = async {
        match old.doors().await?.0 {
            Doors::NoWrites | Doors::Closed => old.open().await,
            Doors::Open | Doors::Moved => Ok(()),
        }
    };
    if let Ok(Ok(())) = tokio::time::timeout(PATIENCE, opened).await {
        return failure;
    }
    let text =
        format!("{}; if the old cluster refuses writes, run `kvctl migrate undo`", failure.text);
    Failure { text, ..failure }
}

/// Lets the new cluster end leases, and renews those of clients that still use the old one.
async fn accompany(old: &Side, new: &Side, leases: &Leases<'_>) -> Result<End, Failure> {
    note(
        "the new cluster has taken over; renewals of leases are copied until the old one is stopped",
    );
    let renewals = async {
        if hold::age(new).await?.is_some() {
            Box::pin(within(leases.protect(), leases.settle_times())).await?;
            hold::release(new).await?;
        }
        // The operator may lock clients out of the old cluster, and this command with them.
        let Err(failure) = leases.follow_renewals(Phase::Moved).await;
        note(&format!("renewals of leases are no longer copied: {}", failure.text));
        std::future::pending().await
    };
    let end = Box::pin(within(renewals, end(old))).await?;
    if let End::Stopped = end {
        hold::release(new).await?;
    }
    Ok(end)
}

/// Waits until the old cluster is open again, or stopped and not only restarting.
async fn end(old: &Side) -> Result<End, Failure> {
    let mut silent = 0;
    while silent < SILENT {
        sleep(POLL).await;
        let statuses = old.statuses().await;
        let is_up = |status: &Result<_, _>| {
            !matches!(status, Err(Error::Unavailable { .. } | Error::Unknown { .. }))
        };
        silent = if statuses.iter().any(|(_, status)| is_up(status)) { 0 } else { silent + 1 };
        let is_calm = statuses.iter().flat_map(|(_, status)| status).any(|it| it.errors.is_empty());
        if is_calm && let Ok(Ok((Doors::Open, _))) = tokio::time::timeout(POLL, old.doors()).await {
            return Ok(End::Undone);
        }
    }
    Ok(End::Stopped)
}

/// Runs `work` while `background` runs.
async fn within<T>(
    background: impl Future<Output = Result<Infallible, Failure>>,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        result = work => result,
        result = background => match result? {},
    }
}

async fn repeat_compactions(
    old: &Side,
    new: &Side,
    copier: &Copier<'_>,
) -> Result<Infallible, Failure> {
    let mut known = 0;
    loop {
        known = repeat_compaction(old, new, copier, known).await?;
        sleep(COMPACT).await;
    }
}

/// Compacts the new cluster as far as the old one. Takes and returns the last known mark.
async fn repeat_compaction(
    old: &Side,
    new: &Side,
    copier: &Copier<'_>,
    known: i64,
) -> Result<i64, Failure> {
    match old.compacted(known).await? {
        Some(mark) if mark <= copier.copied() => {
            new.compact(mark).await?;
            Ok(mark)
        }
        _ => Ok(known),
    }
}

/// Reports how far behind the new cluster is.
async fn tell(old: &Side, copier: &Copier<'_>) -> Result<Infallible, Failure> {
    let (progress, is_terminal) = (Progress::new(old.called, "copying"), stderr().is_terminal());
    let (mut polls, mut was_behind) = (0, false);
    loop {
        let revision = old.revision().await?;
        let copied = copier.copied();
        let behind = (revision - copied).max(0);
        let line = format!("revision {copied} is copied; {behind} behind");
        if is_terminal {
            progress.says(&line);
        } else if polls == 0 || (was_behind && behind == 0) {
            note(&line);
            was_behind = behind > 0;
        }
        polls = (polls + 1) % TELL;
        sleep(POLL).await;
    }
}
