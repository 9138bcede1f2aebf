//! Requests of web pages stay active only while their connection is open.

use anyhow::{Context as _, ensure};
use futures_util::{SinkExt as _, StreamExt as _};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::http;
use tokio::runtime;
use tokio_tungstenite::tungstenite::Message;

/// A watch on a key that never changes.
const WATCH: &str = r#"{"create_request":{"key":"Zm9v"}}"#;

/// Number of keys and ranges that the member watches for clients.
fn watched(url: &str) -> anyhow::Result<u32> {
    let metrics = http::ask(url, "GET", "/metrics", "")?.body;
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    Ok(count.context("no such metric")?.parse()?)
}

#[test]
fn who_closes_a_socket_waits_for_nothing() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let url = cluster.members()[0].client_url();
    let lock = r#"{"name":"YQ=="}"#;
    ensure!(http::ask(url, "POST", "/v3/lock/lock", lock)?.status == 200, "the lock was free");
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let calls = [("watch", WATCH), ("election/observe", r#"{"name":"Yg=="}"#), ("lock/lock", lock)];
    for (path, request) in calls {
        for politely in [false, true] {
            let address = format!("{}/v3/{path}", url.replace("http://", "ws://"));
            let mut socket = runtime.block_on(async {
                let (mut socket, _) = tokio_tungstenite::connect_async(address).await?;
                // Some calls take one message and do not read the others.
                for _ in 0..3 {
                    socket.send(request.into()).await?;
                }
                anyhow::Ok(socket)
            })?;
            wait::until(&format!("{path} begins"), || Ok(watched(url)? > 0))?;
            if politely {
                runtime.block_on(socket.close(None))?;
            } else {
                drop(socket);
            }
            wait::until(&format!("{path} ends"), || Ok(watched(url)? == 0))?;
        }
    }
    Ok(())
}

/// The member does not even read it to its end.
#[test]
fn a_message_is_no_longer_than_a_body() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let url = cluster.members()[0].client_url().replace("http://", "ws://");
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let answer = runtime.block_on(async {
        let (mut socket, _) =
            tokio_tungstenite::connect_async(format!("{url}/v3/kv/range")).await?;
        socket.send(" ".repeat(8 << 20).into()).await?;
        socket.next().await.transpose()
    });
    ensure!(!matches!(answer, Ok(Some(Message::Text(_)))), "{answer:?}");
    Ok(())
}

/// The end of a request's body does not end the watch.
#[test]
fn a_watch_by_post_ends_with_its_connection() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let url = cluster.members()[0].client_url();
    let watching = http::ask_lines(url, "/v3/watch", WATCH, 1)?;
    ensure!(watching[0].contains("created"), "{watching:?}");
    wait::until("the watch ends", || Ok(watched(url)? == 0))
}
