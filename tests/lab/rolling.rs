//! Writes do not pause while members are restarted, because a leader that stops hands its leadership over.

use std::time::Duration;

use anyhow::{Result, ensure};
use kvd_tests::fault::rolling;

/// The longest time without an acknowledged write. Without a handover, an election would begin only after a second.
const GAP_MAX: Duration = Duration::from_millis(700);

fn ensure_short(gap: Duration) -> Result<()> {
    ensure!(gap <= GAP_MAX, "no write was acknowledged for {gap:?}");
    Ok(())
}

#[test]
fn a_leader_that_stops_is_not_missed() -> Result<()> {
    ensure_short(rolling::stop_leaders()?)
}

#[test]
fn restarts_in_turn_do_not_pause_writes() -> Result<()> {
    ensure_short(rolling::restart_in_turn()?)
}

#[test]
fn restarts_by_kvctl_do_not_pause_writes() -> Result<()> {
    ensure_short(rolling::restart_by_kvctl()?)
}
