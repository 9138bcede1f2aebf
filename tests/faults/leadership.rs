//! Which member leads.

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::MoveLeaderRequest;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;

/// Two servers and a small third voter: whichever server fails, the other one leads.
#[test]
fn a_member_that_avoids_leadership_gives_it_away() -> Result<()> {
    const SMALL: usize = 2;
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    cluster.member(SMALL).kill()?;
    cluster.member(SMALL).arguments_mut().push("--avoid-leadership".to_owned());
    cluster.member(SMALL).restart()?;
    let server_that_leads =
        || wait::some("a server leads", || Ok(Some(caller.leader()?).filter(|at| *at != SMALL)));
    // Chance would decide whether an election ever makes the small member the leader.
    let small = cluster.members()[SMALL].client_url();
    let target_id = caller.status(small)?.header.context("no header")?.member_id;
    // The leader refuses until the restarted member has answered it.
    wait::ok("leadership moves", || {
        let leading = cluster.members()[server_that_leads()?].client_url();
        Ok(caller.run(async |client| {
            client.at(leading)?.move_leader(MoveLeaderRequest { target_id }).await
        })?)
    })?;
    for round in 0..4 {
        let leader = server_that_leads()?;
        cluster.member(leader).kill()?;
        caller.put("k", format!("after {round}"))?;
        ensure!(server_that_leads()? != leader, "it is dead");
        cluster.member(leader).restart()?;
    }
    caller.ensure_same_hashes()
}
