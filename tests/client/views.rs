//! Views of the store beyond single calls: namespaces, pages, caches.

#[allow(dead_code, reason = "a test runs what its main runs")]
#[path = "../../client/examples/settings.rs"]
mod settings;

use anyhow::{Context, Result};
use kvd_client::proto::etcdserverpb::{CompactionRequest, RangeRequest, WatchCreateRequest};
use kvd_client::{Change, EtcdError, Update, prefix_end};
use kvd_kit::wait::{self, TIMEOUT};
use tokio::time::timeout;

use crate::client::support::{bounded, connect, start};

fn all(prefix: &'static str) -> RangeRequest {
    RangeRequest {
        key: prefix.into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_namespace_is_all_there_is() -> Result<()> {
    let cluster = start(1)?;
    let whole = connect(cluster.endpoints()).await?;
    let part = whole.within("app/").within("one/");
    whole.put("app/two/k", "other").await?;
    let lease = whole.lease_grant(60, 0).await?.id;
    let mut watch =
        part.watch(WatchCreateRequest { key: "k".into(), ..Default::default() }).await?;
    part.put("k", "mine").await?;
    assert_eq!(whole.get("app/one/k").await?.context("it is there")?.value, "mine");
    let kvs =
        part.range(RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() });
    let kvs = kvs.await?.kvs;
    assert_eq!(kvs.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"k"]);
    let events = next_events(&mut watch).await?;
    assert_eq!(events[0].kv.as_ref().context("an event has a key")?.key, "k");
    let put = kvd_client::proto::etcdserverpb::PutRequest {
        key: "held".into(),
        lease,
        ..Default::default()
    };
    part.put_request(put.clone()).await?;
    whole.put_request(put).await?;
    assert_eq!(part.lease_time_to_live(lease, true).await?.keys, ["held"]);
    assert_eq!(part.put("", "v").await.expect_err("no key").etcd(), Some(EtcdError::EmptyKey));
    assert!(part.delete("k").await?);
    assert!(whole.get("app/two/k").await?.is_some());
    Ok(())
}

#[tokio::test]
async fn pages_show_one_revision() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    for number in 0..25 {
        client.put(format!("p/{number:02}"), "old").await?;
    }
    let mut pages = client.pages(all("p/"), 10);
    let first = pages.next().await?.context("there is a page")?;
    client.put("p/20", "new").await?;
    client.delete("p/24").await?;
    let (rest, revision) = pages.collect().await?;
    assert_eq!((first.len(), rest.len(), revision), (10, 15, 26));
    assert!(first.iter().chain(&rest).all(|kv| kv.value == "old"));
    let mut pages = client.pages(all("p/"), 10);
    pages.next().await?;
    let revision = client.put("other", "1").await?.header.context("a header")?.revision;
    client.compact(CompactionRequest { revision, physical: true }).await?;
    let error = pages.next().await.expect_err("the revision is gone");
    assert_eq!(error.etcd(), Some(EtcdError::Compacted));
    assert_eq!(client.pages(all("none/"), 10).next().await?, None);
    Ok(())
}

#[tokio::test]
async fn a_cache_follows_and_reads_its_own_writes() -> Result<()> {
    let mut cluster = start(3)?;
    let client = connect(cluster.endpoints()).await?;
    client.put("c/0", "before").await?;
    let cache = client.cache("c/").await?;
    assert_eq!(cache.len(), 1);
    let mut changes = cache.changes();
    for round in 0..50 {
        let put = client.put(format!("c/{}", round % 7), round.to_string()).await?;
        timeout(TIMEOUT, cache.at_least(put.header.context("a header")?.revision)).await??;
        let seen = cache.get(format!("c/{}", round % 7).as_bytes()).context("it is there")?;
        assert_eq!(seen.value, round.to_string());
        let change = timeout(TIMEOUT, changes.recv()).await??;
        assert!(matches!(change, Change::Put(kv) if kv.value == round.to_string()));
    }
    // Changes of other keys raise the revision, too.
    let elsewhere = client.put("elsewhere", "1").await?;
    timeout(TIMEOUT, cache.at_least(elsewhere.header.context("a header")?.revision)).await??;
    cluster.member(0).kill()?;
    wait::until_async("the key is deleted", async || Ok(client.delete("c/3").await.is_ok()))
        .await?;
    let read = client.get("c/3").await?;
    assert!(read.is_none());
    while !matches!(timeout(TIMEOUT, changes.recv()).await??, Change::Deleted(kv) if kv.key == "c/3")
    {
    }
    assert_eq!(cache.list(b"c/").len(), 6);
    assert!(cache.get(b"c/3").is_none());
    Ok(())
}

#[tokio::test]
async fn a_prefix_is_read_watched_and_deleted() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(cluster.endpoints()).await?;
    let lease = client.lease_grant(60, 0).await?.id;
    let mut watch = client.watch_prefix("p/").await?;
    client.put("q", "another").await?;
    client.put_with_lease("p/1", "leased", lease).await?;
    client.put("p/2", "two").await?;
    let events = next_events(&mut watch).await?;
    let first = events[0].kv.as_ref().context("an event has a key")?;
    assert_eq!((&first.key[..], first.lease), (&b"p/1"[..], lease));
    let found = client.get_prefix("p/").await?;
    assert_eq!(found.iter().map(|kv| &kv.value[..]).collect::<Vec<_>>(), [&b"leased"[..], b"two"]);
    assert_eq!(client.get_prefix("").await?.len(), 3);
    assert_eq!(client.delete_prefix("p/").await?, 2);
    assert_eq!(client.delete_prefix("").await?, 1);
    Ok(())
}

/// On a slow machine, a report of progress may come first.
async fn next_events(
    watch: &mut kvd_client::Watch,
) -> Result<Vec<kvd_client::proto::mvccpb::Event>> {
    let next = async {
        loop {
            match watch.next().await.context("it goes on")?? {
                Update::Events { events, .. } => return Ok(events),
                other => anyhow::ensure!(matches!(other, Update::Progress { .. }), "{other:?}"),
            }
        }
    };
    timeout(TIMEOUT, next).await?
}

/// The example of the README.
#[tokio::test]
async fn the_example_follows_a_prefix() -> Result<()> {
    let cluster = start(1)?;
    bounded(settings::run(&cluster.endpoints()[0])).await
}
