//! Writes do not pause while members are restarted, because a leader that stops hands its leadership over.
//! Members that restart together do not wait for each other.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Cluster, Program};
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

/// Members that joined keep `--initial-cluster-state=existing`, with which they ask all members at each start.
#[test]
fn members_that_joined_start_without_a_timeout() -> Result<()> {
    /// Below the 1.5 s for which a starting member waits for a response.
    const START_MAX: Duration = Duration::from_millis(1_400);
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    for at in 0..3 {
        cluster.member(at).kill()?;
        cluster.member(at).arguments_mut().push("--initial-cluster-state=existing".to_owned());
    }
    let begun = Instant::now();
    (0..3).try_for_each(|at| cluster.member(at).spawn())?;
    cluster.members().iter().try_for_each(|member| member.wait_log("serving client traffic"))?;
    let took = begun.elapsed();
    ensure!(took <= START_MAX, "the members opened their ports after {took:?}");
    cluster.members().iter().try_for_each(|member| member.wait_ready())
}
