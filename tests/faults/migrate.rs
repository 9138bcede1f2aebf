//! `kvctl migrate` between two clusters of kvd, while `follow` and the members stall or die.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use kvd_client::{Error, EtcdError, Op, Options, Txn};
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::wait;
use kvd_tests::auth::{guarded, run_all};
use kvd_tests::fault::caller::Caller;
use kvd_tests::http;
use kvd_tests::migration::{Migration, revision, write_backlog};

/// The lease that keeps the others from expiring.
const HOLD: i64 = i64::from_be_bytes(*b"migrate!");

fn grant_with_key(caller: &Caller, id: i64, seconds: i64) -> Result<(), Error> {
    caller.run(|client| async move {
        client.lease_grant(seconds, id).await?;
        let put =
            PutRequest { key: format!("leased/{id}").into(), lease: id, ..Default::default() };
        client.put_request(put).await.map(drop)
    })
}

fn has_lease(caller: &Caller, id: i64) -> anyhow::Result<bool> {
    let listed = caller.run(|client| async move { client.lease_leases().await })?;
    Ok(listed.leases.iter().any(|lease| lease.id == id))
}

/// `follow` dies and the new cluster restarts. The old one ends the lease meanwhile.
#[test]
fn no_lease_ends_in_the_new_cluster_while_follow_is_away() -> anyhow::Result<()> {
    let (kvd, folder) = (Program::kvd()?, memory_folder()?);
    let old = Cluster::start_in_memory(&kvd, 1, &[])?;
    let source = Caller::new(&old.endpoints())?;
    let (migration, places) = Migration::prepare(&old.endpoints(), None, folder.path(), 1, None)?;
    let follow = migration.follow()?;
    let mut new = Cluster::start_at(&kvd, places, &[])?;
    let target = Caller::new(&new.endpoints())?;
    source.put("k", "v")?;
    wait::until("follow copies", || Ok(target.get("k")?.is_some()))?;
    grant_with_key(&source, 7, 5)?;
    wait::until("the key is copied", || Ok(target.get("leased/7")?.is_some()))?;
    drop(follow);
    new.member(0).kill()?;
    new.member(0).spawn()?;
    let copied = revision(&target)?;

    // It is granted later and lives longer, so it expires after the first one would have.
    target.run(|client| async move { client.lease_grant(7, 8).await })?;
    let refused = migration.run(&["switch"]).err().context("follow does not run")?;
    ensure!(refused.to_string().contains("is not running"), "{refused}");
    source.put("k", "the refused switch stopped no write")?;
    wait::let_pass(Duration::from_secs(3));
    wait::until("the old cluster ends the lease", || Ok(source.get("leased/7")?.is_none()))?;
    ensure!(revision(&target)? == copied);
    ensure!(has_lease(&target, 7)? && has_lease(&target, 8)?);

    let _follow = migration.follow()?;
    migration.switch()?;
    for id in [7, 8, HOLD] {
        ensure!(!has_lease(&target, id)?, "the old cluster has no lease {id}");
    }
    grant_with_key(&target, 9, 1).or_else(|error| match error {
        Error::Etcd(EtcdError::LeaseNotFound) => Ok(()),
        error => Err(error),
    })?;
    wait::until("leases expire again", || Ok(!has_lease(&target, 9)?))
}

#[test]
fn a_backlog_is_copied_exactly_while_members_stall_and_die() -> anyhow::Result<()> {
    let (kvd, folder) = (Program::kvd()?, memory_folder()?);
    let old = Cluster::start_in_memory(&kvd, 1, &[])?;
    let source = Caller::new(&old.endpoints())?;
    let (migration, places) = Migration::prepare(&old.endpoints(), None, folder.path(), 3, None)?;
    write_backlog(&source, 4_000)?;
    let mut new = Cluster::start_at(&kvd, places, &[])?;
    let target = Caller::new(&new.endpoints())?;
    let _follow = migration.follow()?;
    wait::until("follow copies", || Ok(revision(&target)? > 300))?;
    let leader = wait::ok("a member leads", || target.leader())?;
    new.member(leader).kill()?;
    new.member(leader).spawn()?;
    wait::until("follow goes on", || Ok(revision(&target)? > 1_500))?;

    // The member that follow uses wakes up with requests that were given up long ago.
    new.member(leader).wait_ready()?;
    new.member(0).pause()?;
    let others = Caller::new(&new.endpoints()[1..])?;
    let last = revision(&source)?;
    wait::until("the backlog is copied", || Ok(revision(&others)? == last))?;
    new.member(0).resume()?;
    let printed = migration.switch()?;
    ensure!(printed.contains(&format!("at revision {last},")), "{printed}");
    ensure!(revision(&target)? == last);
    Ok(())
}

#[test]
fn the_old_cluster_refuses_clients_until_the_switch_is_undone() -> anyhow::Result<()> {
    let (kvd, folder) = (Program::kvd()?, memory_folder()?);
    let old = Cluster::start_in_memory(&kvd, 1, &[])?;
    let (url, source) = (old.endpoints().remove(0), Caller::new(&old.endpoints())?);
    grant_with_key(&source, 7, 600)?;
    let (migration, places) = Migration::prepare(&old.endpoints(), None, folder.path(), 1, None)?;
    let mut follow = migration.follow()?;
    let new = Cluster::start_at(&kvd, places, &[])?;
    let target = Caller::new(&new.endpoints())?;
    let onto_itself = Migration { old: url.clone(), new: url.clone(), user: None };
    ensure!(onto_itself.run(&["switch"]).is_err_and(|it| it.to_string().contains("same member")));
    let watch = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let mut watch = source.run(|client| async move { client.watch(watch).await })?;
    let printed = migration.switch()?;
    ensure!(printed.contains("they refuse reads"), "{printed}");

    let errors = source.run(|client| async move {
        let stale = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
        let ended = loop {
            if let Some(Err(end)) = watch.next().await {
                break end.to_string();
            }
        };
        let refused = [
            client.get("k").await.err(),
            client.range(stale).await.err(),
            client.commit(Txn::new().then(Op::get("k"))).await.err(),
            client.lease_keep_alive_once(7).await.err(),
        ];
        (ended, refused.map(|error| format!("{error:?}")))
    });
    for error in errors.1.iter().chain([&errors.0]) {
        ensure!(error.contains("another cluster has taken over"), "{error}");
    }
    ensure!(http::ask(&url, "GET", "/livez", "")?.status == 200, "a restart would not help");

    // The new cluster has no writes of its own, so the same `follow` goes on.
    migration.run(&["undo"])?;
    source.put("k", "again")?;
    wait::until("follow copies again", || Ok(target.get("k")?.is_some()))?;
    migration.switch()?;
    target.put("k", "only here")?;
    migration.run(&["undo"])?;
    ensure!(!follow.wait()?.success(), "the clusters differ");
    ensure!(!has_lease(&target, HOLD)?, "its leases must expire");
    Ok(())
}

#[test]
fn the_saved_file_holds_leases_and_keeps_what_only_kvd_knows() -> anyhow::Result<()> {
    let (kvd, folder) = (Program::kvd()?, memory_folder()?);
    let old = Cluster::start_in_memory(&kvd, 1, &[])?;
    run_all(&old, &["quota set /a/ --keys=5"])?;
    let (_, places) = Migration::prepare(&old.endpoints(), None, folder.path(), 1, None)?;
    let new = Cluster::start_at(&kvd, places, &[])?;
    let target = Caller::new(&new.endpoints())?;
    ensure!(has_lease(&target, HOLD)? && !has_lease(&Caller::new(&old.endpoints())?, HOLD)?);
    let listed = target.run(|client| async move { client.quota_list(Default::default()).await })?;
    ensure!(listed.quotas.len() == 1, "{listed:?}");
    Ok(())
}

#[test]
fn only_root_keeps_leases_from_expiring() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &["--bcrypt-cost=4".to_owned()])?;
    run_all(&cluster, &["user add nobody:n"])?;
    guarded(&cluster)?;
    let [root, nobody] = [("root", "r"), ("nobody", "n")].map(|(name, password)| {
        Caller::with(Options::new(cluster.endpoints()).user(name, password))
    });
    let (root, nobody) = (root?, nobody?);
    let is_denied = |error: Error| error.etcd() == Some(EtcdError::PermissionDenied);
    ensure!(nobody.run(|it| async move { it.lease_grant(60, HOLD).await }).is_err_and(is_denied));
    root.run(|client| async move { client.lease_grant(600, HOLD).await })?;
    ensure!(nobody.run(|it| async move { it.lease_revoke(HOLD).await }).is_err_and(is_denied));
    Ok(())
}

/// If the member refused the transaction by its own state, each revision would need a round trip.
#[test]
fn the_log_decides_whether_an_ordered_write_is_early() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let (url, caller) = (cluster.endpoints().remove(0), Caller::new(&cluster.endpoints())?);
    let revision = caller.put("k", "v")? + 1;
    let before = caller.status(&url)?.raft_index;
    let order = RangeRequest { key: "k".into(), revision, count_only: true, ..Default::default() };
    let txn = Txn::new().then(order.into()).then(Op::put("k", "early"));
    let early = caller.run(|client| async move { client.commit(txn).await });
    ensure!(early.is_err_and(|error| error.etcd() == Some(EtcdError::FutureRev)));
    ensure!(caller.status(&url)?.raft_index > before);
    ensure!(caller.get("k")?.is_some_and(|kv| kv.value == "v"));
    Ok(())
}
