//! Operators raise an alert for each log line of the level `error`, so a clean stop must have none.

use anyhow::ensure;
use kvd_client::proto::etcdserverpb::WatchCreateRequest;
use kvd_kit::cluster::{Cluster, Member, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Load, Shape};
use kvd_tests::pki::Encrypted;

fn stop(member: &mut Member) -> anyhow::Result<()> {
    let ended = member.terminate()?;
    let is_error = |line: &String| {
        !["info", "warn"].iter().any(|level| line.starts_with(&format!(r#"{{"level":"{level}""#)))
    };
    let errors: Vec<String> = member.log().into_iter().filter(is_error).collect();
    ensure!(ended.success() && errors.is_empty(), "{}: {ended}: {errors:#?}", member.name());
    Ok(())
}

/// An idle leader stops so soon after its handover that the successor's first entry often still waits for the disk.
#[test]
fn a_leader_that_stops_logs_no_error() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    for _ in 0..10 {
        let leader = cluster.member(caller.leader()?);
        stop(leader)?;
        leader.restart()?;
    }
    Ok(())
}

#[test]
fn a_stop_under_load_logs_no_error() -> anyhow::Result<()> {
    let mut site = Encrypted::start(&Program::kvd()?, 3, &[])?;
    let endpoints = site.cluster.endpoints();
    let caller = Caller::with(site.pki.options(&endpoints))?;
    let shape = Shape { prefix: "k".to_owned(), writers: 8, value_bytes: 100 };
    let load = Load::with(site.pki.options(&endpoints), shape)?;
    for after_leader in [0, 1, 0, 2] {
        let at = (caller.leader()? + after_leader) % 3;
        let all =
            WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let _open = caller.run(async |client| client.at(&endpoints[at])?.watch(all).await)?;
        load.wait_acknowledged(50)?;
        stop(site.cluster.member(at))?;
        site.cluster.member(at).restart()?;
    }
    // The last ones have no quorum.
    (0..3).try_for_each(|at| stop(site.cluster.member(at)))
}
