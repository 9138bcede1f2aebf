//! Watches that survive failures of members.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use kvd_client::proto::etcdserverpb::{CompactionRequest, WatchCreateRequest};
use kvd_client::proto::mvccpb::Event;
use kvd_client::{Client, Update, Watch, prefix_end};
use kvd_kit::wait::TIMEOUT;
use tokio::time::timeout;

use crate::client::support::{connect, put_surely, start, start_afresh, wary};

fn prefix(prefix: &'static str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: prefix.into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..Default::default()
    }
}

/// The next events; skips progress.
async fn events(watch: &mut Watch) -> Result<Vec<Event>> {
    loop {
        let update = timeout(TIMEOUT, watch.next()).await?.context("the watch goes on")??;
        match update {
            Update::Events { events, .. } => return Ok(events),
            Update::Progress { .. } => {}
            Update::Resync { .. } => anyhow::bail!("nothing was compacted"),
        }
    }
}

/// Collects the values up to this one.
async fn values_until(watch: &mut Watch, last: &str) -> Result<Vec<String>> {
    let mut values: Vec<String> = Vec::new();
    while values.last().is_none_or(|value| value != last) {
        for event in events(watch).await? {
            let kv = event.kv.context("an event has a key")?;
            values.push(String::from_utf8(kv.value.to_vec())?);
        }
    }
    Ok(values)
}

/// Writes `count` numbers, and continues through failures.
async fn write(client: &Client, from: usize, count: usize) -> Result<()> {
    for number in from..from + count {
        put_surely(client, "k", &number.to_string()).await?;
    }
    Ok(())
}

/// Whether every number is there, in order.
fn is_whole(values: &[String], count: usize) -> bool {
    values.iter().map(String::as_str).eq((0..count).map(|number| number.to_string()))
}

#[tokio::test]
async fn a_watch_outlives_the_members_it_is_on() -> Result<()> {
    let mut cluster = start(3)?;
    let client = Client::connect(wary(cluster.endpoints())).await?;
    let mut watch = client.watch(prefix("k")).await?;
    let mut other = client.watch(prefix("")).await?;
    write(&client, 0, 10).await?;
    // One member is paused, then another is killed: one of the two has the watch or receives it.
    let (stopped, killed) = (0, 1);
    cluster.member(stopped).pause()?;
    write(&client, 10, 10).await?;
    cluster.member(stopped).resume()?;
    connect(cluster.endpoints()).await?;
    cluster.member(killed).kill()?;
    write(&client, 20, 10).await?;
    // A put with an unknown outcome may have happened later, or more than once. Each execution is a revision of its
    // own, and nothing else is written.
    let last = client.get("k").await?.context("it was written")?.mod_revision;
    for watch in [&mut watch, &mut other] {
        let (mut next, mut numbers) = (watch.created_at() + 1, BTreeSet::new());
        while next <= last {
            for kv in events(watch).await?.into_iter().filter_map(|event| event.kv) {
                assert_eq!(kv.mod_revision, next);
                next += 1;
                numbers.insert(std::str::from_utf8(&kv.value)?.parse::<usize>()?);
            }
        }
        assert!(numbers.into_iter().eq(0..30));
    }
    Ok(())
}

#[tokio::test]
async fn compaction_is_told() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    write(&client, 0, 5).await?;
    client.compact(CompactionRequest { revision: 4, physical: true }).await?;
    let mut watch = client.watch(WatchCreateRequest { start_revision: 2, ..prefix("k") }).await?;
    let update = timeout(TIMEOUT, watch.next()).await?.context("there is an update")??;
    assert_eq!(update, Update::Resync { compacted: 4 });
    assert!(timeout(TIMEOUT, watch.next()).await?.is_none(), "it is over");
    let mut watch = client.watch(WatchCreateRequest { start_revision: 4, ..prefix("k") }).await?;
    assert_eq!(values_until(&mut watch, "4").await?, ["2", "3", "4"]);
    Ok(())
}

#[tokio::test]
async fn a_slow_reader_loses_nothing_and_delays_nobody() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    let mut slow = client.watch(prefix("k")).await?;
    let mut quick = client.watch(prefix("k")).await?;
    // Far more updates than the buffer of a reader holds.
    for round in 0..10 {
        write(&client, 100 * round, 100).await?;
        let last = (100 * round + 99).to_string();
        assert_eq!(values_until(&mut quick, &last).await?.len(), 100);
    }
    assert!(is_whole(&values_until(&mut slow, "999").await?, 1000));
    Ok(())
}

#[tokio::test]
async fn new_watches_do_not_wait_for_readers_of_others() -> Result<()> {
    let mut cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    // This watch is not read, and it is the only one when the stream ends.
    let slow = client.watch(prefix("k")).await?;
    write(&client, 0, 200).await?;
    start_afresh(&mut cluster)?;
    connect(cluster.endpoints()).await?;
    for _ in 0..100 {
        client.watch(prefix("k")).await?;
    }
    drop(slow);
    Ok(())
}

#[tokio::test]
async fn many_watches_share_a_stream_and_end_when_dropped() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    let mut watches = Vec::new();
    for _ in 0..500 {
        watches.push(client.watch(prefix("k")).await?);
    }
    client.put("k", "1").await?;
    for watch in &mut watches {
        assert_eq!(values_until(watch, "1").await?, ["1"]);
    }
    let mut last = watches.pop().context("there are many")?;
    drop(watches);
    client.put("other", "1").await?;
    last.request_progress();
    let update = timeout(TIMEOUT, last.next()).await?.context("it goes on")??;
    assert_eq!(update, Update::Progress { revision: 3 });
    Ok(())
}
