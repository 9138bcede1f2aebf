//! Members are told to stop while clients write, and no request fails. The lab checks that writes do not pause.

use anyhow::Result;
use kvd_tests::fault::rolling;

#[test]
fn a_leader_that_stops_fails_no_request() -> Result<()> {
    rolling::stop_leaders().map(drop)
}

#[test]
fn members_are_restarted_in_turn_and_no_request_fails() -> Result<()> {
    rolling::restart_in_turn().map(drop)
}

#[test]
fn kvctl_restarts_the_leader_last() -> Result<()> {
    rolling::restart_by_kvctl().map(drop)
}
