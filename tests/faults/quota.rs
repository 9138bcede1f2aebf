//! The quota: when it is reached, writes are refused; after a cleanup they work again, without an operator.

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::CompactionRequest;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use tonic::Code;

/// Quota in bytes, for a few dozen values.
const QUOTA: &str = "--quota-backend-bytes=1000000";

/// Writes until the quota is reached, then deletes everything and compacts.
fn fill_and_empty(cluster: &Cluster, caller: &Caller) -> anyhow::Result<()> {
    let endpoint = cluster.members()[0].client_url();
    let refused = (0..200).find_map(|number| {
        caller.raw_put(endpoint, &format!("k{number:03}"), vec![b'v'; 10_000]).err()
    });
    let refused = refused.context("two megabytes went into one")?;
    ensure!(refused.code() == Code::ResourceExhausted, "{refused}");
    cluster.members()[0].wait_log("more than 80 % of the quota is used")?;
    for number in 0..200 {
        caller.raw_delete(endpoint, &format!("k{number:03}"))?;
    }
    let status = caller.status(endpoint)?;
    ensure!(status.errors.iter().any(|error| error.contains("NOSPACE")), "{:?}", status.errors);
    let revision = status.header.context("an answer has a header")?.revision;
    let compact = CompactionRequest { revision, physical: true };
    caller.run(|client| async move { client.compact(compact).await })?;
    Ok(())
}

#[test]
fn a_full_store_is_written_to_again_once_there_is_room() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[QUOTA.to_owned()])?;
    let caller = Caller::new(&cluster.endpoints())?;
    fill_and_empty(&cluster, &caller)?;
    cluster.members()[0].wait_log("alarm NOSPACE cleared")?;
    caller.put("after", "all")?;
    ensure!(caller.status(&cluster.endpoints()[0])?.errors.is_empty(), "an alarm is left");
    Ok(())
}

#[test]
fn as_etcd_does_it_the_alarm_stays_until_it_is_disarmed() -> anyhow::Result<()> {
    let flags = [QUOTA, "--clear-space-alarm=false"].map(str::to_owned);
    let cluster = Cluster::start(&Program::kvd()?, 1, &flags)?;
    let (endpoints, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
    fill_and_empty(&cluster, &caller)?;
    // Otherwise the freed space would show by now: the size is measured when it is read.
    wait::until("compaction has freed space", || {
        Ok(caller.status(&endpoints[0])?.db_size_in_use <= 100_000)
    })?;
    let refused = caller.raw_put(&endpoints[0], "after", b"all".to_vec()).err();
    ensure!(refused.is_some_and(|refused| refused.code() == Code::ResourceExhausted), "no alarm");
    Ok(())
}

#[test]
fn leases_without_keys_fill_it_too() -> anyhow::Result<()> {
    let quota = "--quota-backend-bytes=50000".to_owned();
    let cluster = Cluster::start(&Program::kvd()?, 1, &[quota])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let grant = |_| caller.run(|client| async move { client.lease_grant(600, 0).await }).err();
    let refused = (0..1000).find_map(grant).context("a thousand leases went into 50 kB")?;
    ensure!(refused.to_string().contains("database space exceeded"), "{refused}");
    Ok(())
}
