//! Members that are killed, frozen and restarted.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use kvd_kit::wait::TIMEOUT;

use crate::operator::plan::Step;
use crate::operator::site::{Ended, SOME_WRITES, Site};

/// Kills a member, and restarts it once writes continue.
pub(super) fn kill(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let at = site.seats[site.chosen(step)?[0]].at;
    site.cluster.member(at).kill()?;
    site.load.pulse.wait(SOME_WRITES, TIMEOUT).context("after the kill")?;
    site.start_again(at)?;
    Ok(Ended::Done)
}

/// Freezes this many members for a while.
pub(super) fn freeze(site: &mut Site, step: &Step, count: usize) -> anyhow::Result<Ended> {
    let places = site.chosen(step)?;
    let frozen: Vec<usize> = places.iter().take(count).map(|place| site.seats[*place].at).collect();
    for at in &frozen {
        site.member(*at).pause()?;
    }
    // Shorter or longer than an election.
    let goes_on = frozen.len() * 2 < site.seats.len();
    let waited = if goes_on {
        site.load.pulse.wait(SOME_WRITES, TIMEOUT).context("while some stand still")
    } else {
        site.load.pause(Duration::from_millis(300 + u64::from(step.choice) * 3));
        Ok(())
    };
    for at in &frozen {
        site.member(*at).resume()?;
    }
    waited.map(|()| Ended::Done)
}

/// Stops and starts each member in turn.
pub(super) fn restart_in_turn(site: &mut Site) -> anyhow::Result<Ended> {
    for seat in site.seats.clone() {
        let end = site.cluster.member(seat.at).terminate()?;
        // A real etcd ends by the signal itself.
        ensure!(
            end.success() || site.is_etcd,
            "{} ended with {end:?}",
            site.member(seat.at).name()
        );
        site.start_again(seat.at)?;
    }
    Ok(Ended::Done)
}
