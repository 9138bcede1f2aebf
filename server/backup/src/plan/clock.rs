//! Finds a time of day in a history, although leaders' clocks may have been wrong or set.
//!
//! The uptime of each point comes from a monotonic clock. Where the time of day gains on it, the cluster was down or a
//! clock jumped ahead; where it falls behind, a clock was set back.

use std::time::{Duration, SystemTime};

use anyhow::{bail, ensure};
use kvd_core::ids::Index;
use kvd_core::mutants::{Mutant, active};

use super::{PRECISION, Point, shown};

/// The place of a time in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// The neighbouring points between which the clock showed that time.
    pub(super) before: Point,
    pub(super) after: Point,
    /// Entries up to this one are from before that time, whatever their dates say.
    pub(super) misdated: Index,
}

/// The points must be in order.
pub(super) fn find(mut points: Vec<Point>, time: SystemTime) -> anyhow::Result<Found> {
    let mut misdated = Index(0);
    let mut next = 1;
    while let Some(&[one, other]) = points.get(next - 1..=next).and_then(|it| it.as_array()) {
        if !is_set_back(&one, &other) {
            next += 1;
            continue;
        }
        let doubtful = match excursion(&points, next) {
            Some((last_right, right_again)) => {
                let (from, to) = (points[last_right], points[right_again]);
                points.drain(last_right + 1..right_again);
                next = last_right + 2;
                misdated = if time > to.time { to.at.index } else { misdated };
                from.time..=to.time
            }
            None => {
                next += 1;
                other.time - elapsed(&one, &other)..=one.time + elapsed(&one, &other)
            }
        };
        ensure!(
            !doubtful.contains(&time),
            "a leader's clock was wrong or was set between {} and {}: give a revision",
            shown(*doubtful.start()),
            shown(*doubtful.end())
        );
    }
    let (Some(&first), Some(&last)) = (points.first(), points.last()) else {
        bail!("the backup is empty");
    };
    let pairs = points.iter().copied().zip(points.iter().copied().skip(1).chain([last]));
    match pairs.filter(|(before, after)| (before.time..=after.time).contains(&time)).last() {
        Some((before, after)) => Ok(Found { before, after, misdated }),
        None if time < first.time => bail!("the backup begins after that time"),
        None if active(Mutant::TimeBeyondEndAccepted) => {
            Ok(Found { before: last, after: last, misdated })
        }
        None => bail!("the backup ends at {}, before that time", shown(last.time)),
    }
}

/// The uptime between two points, which is at most the true time between them.
fn elapsed(one: &Point, other: &Point) -> Duration {
    // A name with more is forged, and must not overflow a time.
    other.uptime.saturating_sub(one.uptime).min(Duration::from_secs(365 * 86_400))
}

fn is_set_back(one: &Point, other: &Point) -> bool {
    other.time + PRECISION < one.time + elapsed(one, other)
}

/// If the clock that was set back before this point only ended or began a period with a wrong time: the points on both
/// sides of that period, whose times agree with each other.
fn excursion(points: &[Point], set_back: usize) -> Option<(usize, usize)> {
    let (one, other) = (&points[set_back - 1], &points[set_back]);
    let ahead = points[..set_back].iter().rposition(|point| !is_set_back(point, other));
    let behind = points[set_back..].iter().position(|point| !is_set_back(one, point));
    let (ahead, behind) =
        (ahead.map(|at| (at, set_back)), behind.map(|at| (set_back - 1, set_back + at)));
    // A long downtime can look like the other side of an excursion, so the shorter period is the likelier one.
    ahead.into_iter().chain(behind).min_by_key(|(from, to)| {
        points[*to].time.duration_since(points[*from].time).unwrap_or_default()
    })
}
