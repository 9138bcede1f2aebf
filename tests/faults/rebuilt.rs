//! A cluster that is rebuilt host by host, on the same addresses, with empty data and a new token.

use std::fs;

use anyhow::ensure;
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::fault::caller::Caller;

#[test]
fn a_new_member_waits_beside_the_old_cluster() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    Caller::new(&endpoints)?.put("old", "1")?;
    let replace = |cluster: &mut Cluster, at| {
        let member = cluster.member(at);
        member.terminate()?;
        fs::remove_dir_all(member.data_dir())?;
        member.arguments_mut().push("--initial-cluster-token=second".to_owned());
        member.spawn()
    };

    replace(&mut cluster, 0)?;
    cluster.members()[0].wait_log("some run with another --initial-cluster-token")?;
    let old = Caller::new(&endpoints[1..])?;
    old.put("old", "2")?;
    old.ensure_same_hashes()?;
    let alone = Caller::new(&endpoints[..1])?.status(&endpoints[0])?;
    ensure!((alone.leader, alone.raft_applied_index) == (0, 0), "it has joined: {alone:?}");
    // Start scripts delete the data after this error.
    let mismatch = r#""error":"cluster ID mismatch""#;
    let is_told = cluster.members()[1..].iter().any(|old| old.log().concat().contains(mismatch));
    ensure!(!is_told, "one stray member must not disown a member that has a quorum");

    replace(&mut cluster, 1)?;
    cluster.members()[0].wait_ready()?;
    cluster.members()[2].wait_log(mismatch)?;
    replace(&mut cluster, 2)?;
    cluster.members()[2].wait_ready()?;
    let new = Caller::new(&endpoints)?;
    new.put("new", "1")?;
    ensure!(new.get("old")?.is_none(), "the new cluster has the old one's data");
    new.ensure_same_hashes()
}
