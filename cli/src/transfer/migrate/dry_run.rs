//! `migrate follow --dry-run`: says what would not be copied, what would stop a migration, and whether the copy can keep
//! up.

use std::time::Duration;

use kvd_client::proto::migration::{ImportRequest, Revision};
use tokio::time::{Instant, sleep};

use super::change::no_change;
use super::checks::{self, History};
use super::leases::shortest;
use super::round::{self, Fate};
use super::side::Side;
use super::v2::V2;
use super::{limits, members};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Outcome;

/// For how long the rates of both clusters are measured.
const SAMPLE: Duration = Duration::from_secs(2);
/// Revisions a second that `follow` is meant to copy into kvd.
const EXPECTED_RATE: u128 = 5_000;

pub(super) async fn run(
    global: &Global,
    old: &Side,
    new: Option<&Side>,
) -> Result<Outcome, Failure> {
    for side in [Some(old), new].into_iter().flatten() {
        side.reach().await?;
    }
    let mut lines = remarks(old).await?;
    let v2 = V2::of(global, old).await;
    lines.extend(v2.line());
    let mut results = vec![checks::old_alarms(old).await];
    if let Some(new) = new {
        results.extend([
            checks::distinct(old, new).await,
            checks::new_alarms(new).await,
            checks::rights(old, new).await,
        ]);
        if new.offers_imports().await? == Some(false) {
            results.push(limits::check(old, new).await.map(|advice| lines.extend(advice)));
        }
        results.push(members::compare(old, new).await.map(|uncompared| lines.extend(uncompared)));
        let history = checks::hashes(old, new).await;
        if let Ok(History::Uncompacted(_) | History::Postponed(_)) = history {
            lines.push(
                "The history is not compared yet: repeat this while `follow` runs.".to_owned(),
            );
        }
        results.push(history.map(drop));
    } else {
        lines
            .push("The new cluster is not checked: repeat this with --to once it runs.".to_owned());
    }
    let rates = tokio::try_join!(write_rate(old), copy_rate(new));
    results.push(
        rates.and_then(|(written, copied)| verdict(written, copied)).map(|line| lines.push(line)),
    );
    let obstacles: Vec<Failure> = results.into_iter().filter_map(Result::err).collect();
    lines.extend(obstacles.iter().map(|obstacle| format!("Obstacle: {}", obstacle.text)));
    let printed = lines.join("\n") + "\n";
    if !obstacles.is_empty() {
        let failure = Failure::error("the migration cannot begin like this");
        return Ok(Outcome::failed(printed.into(), failure));
    }
    let nothing = if matches!(v2, V2::Keys(_)) { "Nothing else" } else { "Nothing" };
    Ok(Outcome::printed(format!("{printed}{nothing} is in the way.\n")))
}

/// The limits of a migration that apply to this cluster.
async fn remarks(old: &Side) -> Result<Vec<String>, Failure> {
    let mut lines = vec![
        "Not copied: the members' names and addresses, alarms, and the tokens of clients that have logged in."
            .to_owned(),
    ];
    // A user without all rights fails here, not in the middle of the migration.
    let rights = old.rights().await?;
    if rights.changes.is_none() && !rights.users.is_empty() {
        lines.push(
            "The old cluster does not tell when a password changes: change none until the switch."
                .to_owned(),
        );
    }
    if old.exactly_once().await?.is_some() {
        lines.push(
            "Request ids are copied only by a snapshot that kvd restores: a client that repeats a request after the \
             switch may write twice."
                .to_owned(),
        );
    }
    if let Some(seconds) = shortest(old).await? {
        lines.push(format!(
            "The shortest lease has {seconds} s: if the new members are etcd, start `follow` before them, and \
             interrupt neither for a third of that time, or the migration may have to start again."
        ));
    }
    Ok(lines)
}

/// Revisions a second that the old cluster's clients make.
async fn write_rate(old: &Side) -> Result<u128, Failure> {
    let (begun, before) = (Instant::now(), old.doors().await?.1);
    sleep(SAMPLE).await;
    let revisions = old.doors().await?.1.saturating_sub(before);
    Ok(per_second(u128::try_from(revisions).unwrap_or(0), begun))
}

/// Revisions a second that the new cluster takes, estimated by entries that change nothing.
async fn copy_rate(new: Option<&Side>) -> Result<Option<u128>, Failure> {
    let Some(new) = new else { return Ok(None) };
    let imports = new.imports().await?;
    // kvd keeps the order of a whole round, of which half counts because real changes cost more. etcd may keep none.
    let window = match new.exactly_once().await? {
        Some(_) if imports => round::IMPORTED_MAX,
        Some(_) => round::CHANGES_MAX,
        None => 1,
    };
    let (begun, mut done, counted) = (Instant::now(), 0, window.div_ceil(2));
    while begun.elapsed() < SAMPLE {
        let fates = if imports {
            // It has this revision already, so each entry is refused.
            let revisions = vec![Revision { revision: 1, ..Revision::default() }; window];
            let refused = new.import(ImportRequest { revisions, leases: Vec::new() }).await;
            vec![Fate::of(refused.map(|reply| reply.header))]
        } else {
            round::send(&new.client, vec![no_change(); window]).await
        };
        let mut is_answered = true;
        for fate in fates {
            match fate {
                Fate::Refused(error) => return Err(new.failure(error)),
                Fate::Unknown => is_answered = false,
                _ => {}
            }
        }
        done += if is_answered { counted as u128 } else { 0 };
    }
    Ok(Some(per_second(done, begun)))
}

fn per_second(count: u128, begun: Instant) -> u128 {
    count * 1000 / begun.elapsed().as_millis().max(1)
}

/// Says whether `follow` keeps up. Only a measured rate of the copy makes an obstacle.
fn verdict(written: u128, copied: Option<u128>) -> Result<String, Failure> {
    let old = format!("the old cluster makes {written} revisions a second");
    match copied {
        Some(copied) if written < copied => {
            Ok(format!("`follow` can keep up: {old}, and the new one takes about {copied}."))
        }
        Some(copied) => Err(Failure::error(format!(
            "`follow` cannot keep up: {old}, and the new one takes about {copied}; migrate when clients write less"
        ))),
        None => Ok(format!(
            "`follow` {} keep up: {old}, and kvd usually takes {EXPECTED_RATE}; etcd takes what one client can write.",
            if written < EXPECTED_RATE { "should" } else { "may not" }
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_must_be_faster_than_the_clients() {
        assert!(verdict(100, Some(101)).unwrap().contains("can keep up"));
        assert!(verdict(100, Some(100)).unwrap_err().text.contains("cannot keep up"));
        assert!(verdict(100, None).unwrap().contains("should keep up"));
        assert!(verdict(9_000, None).unwrap().contains("may not keep up"));
    }
}
