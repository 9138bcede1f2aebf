//! Plain HTTP and JSON: kvd and a real etcd get the same requests in the same order, and must answer the same.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use futures_util::{SinkExt as _, StreamExt as _};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::http;
use kvd_tests::http::Answer;

/// Method, path and body. Later requests depend on earlier ones.
const REQUESTS: &[(&str, &str, &str)] = &[
    ("POST", "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
    ("POST", "/v3/kv/put", r#"{"key":"Zm9v","value":"YmF6","prevKv":true}"#),
    ("POST", "/v3/kv/put", r#"{"key":"","value":"YmFy"}"#),
    ("POST", "/v3/kv/put", r#"{"key":"Zm9v","lease":"77"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v"}"#),
    (
        "POST",
        "/v3/kv/range",
        r#"{"key":"Zg==","range_end":"AA","sort_order":"DESCEND","limit":"1"}"#,
    ),
    (
        "POST",
        "/v3/kv/range",
        r#"{"key":"Zg","rangeEnd":"AA","sort_order":1,"limit":1,"nobody":[1]}"#,
    ),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","sort_order":"NOPE"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","revision":"99"}"#),
    ("POST", "/v3beta/kv/range", r#"{"key":"Zm9v","count_only":true}"#),
    (
        "POST",
        "/v3/kv/txn",
        r#"{"compare":[{"target":"VALUE","key":"Zm9v","value":"YmF6"}],
            "success":[{"request_range":{"key":"Zm9v"}},{"requestPut":{"key":"YQ==","value":"MQ=="}}]}"#,
    ),
    ("POST", "/v3/kv/deleterange", r#"{"key":"YQ==","prev_kv":true}"#),
    ("POST", "/v3/kv/compaction", r#"{"revision":"3"}"#),
    ("POST", "/v3/kv/compaction", r#"{"revision":"3"}"#),
    ("POST", "/v3/lease/grant", r#"{"ID":"1234","TTL":"600"}"#),
    ("POST", "/v3/lease/grant", r#"{"ID":"1234","TTL":"600"}"#),
    ("POST", "/v3/lease/leases", ""),
    ("POST", "/v3/kv/lease/leases", "{}"),
    ("POST", "/v3/lease/keepalive", r#"{"ID":"1234"}"#),
    ("POST", "/v3/lease/keepalive", r#"{"ID":"1234"} {"ID":"5"}"#),
    ("POST", "/v3/lease/timetolive", r#"{"ID":"5"}"#),
    ("POST", "/v3/lease/revoke", r#"{"ID":"1234"}"#),
    ("POST", "/v3/kv/lease/revoke", r#"{"ID":"1234"}"#),
    ("POST", "/v3/cluster/member/list", ""),
    ("POST", "/v3/cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    ("POST", "/v3/cluster/member/remove", r#"{"ID":"7"}"#),
    ("POST", "/v3/maintenance/alarm", r#"{"action":"GET"}"#),
    ("POST", "/v3/maintenance/hashkv", "{}"),
    ("POST", "/v3/maintenance/transfer-leadership", r#"{"targetID":"7"}"#),
    ("POST", "/v3/lock/unlock", r#"{"key":"YS8x"}"#),
    ("POST", "/v3/election/leader", r#"{"name":"YQ=="}"#),
    // Errors have the same text.
    ("POST", "/v3/kv/range", ""),
    ("POST", "/v3/kv/range", "x"),
    ("POST", "/v3/kv/range", "[]"),
    ("POST", "/v3/kv/range", r#"{"key"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v""#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v" "limit":1}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v",}"#),
    ("POST", "/v3/kv/range", r#"{'key':"Zm9v"}"#),
    ("POST", "/v3/kv/range", r#"{"key":5}"#),
    ("POST", "/v3/kv/range", r#"{"key":"***"}"#),
    ("POST", "/v3/kv/range", "{\n \"key\": \"Zm9v\",\n \"range_end\": \"*\"}"),
    ("POST", "/v3/kv/range", r#"{"limit":"abc"}"#),
    ("POST", "/v3/kv/range", r#"{"limit":1.5}"#),
    ("POST", "/v3/kv/range", r#"{"serializable":"yes"}"#),
    // Numbers with and without quotes, and repeated fields.
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","limit":"01"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","limit":"1e2"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","limit":1E+2}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","limit":"1.5"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","limit":" 1"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","limit":"+1"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","limit":""}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","limit":"1\u0030"}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","sort_order":1.0}"#),
    ("POST", "/v3/kv/range", r#"{"key":"Zm9v","key":"Zm9v"}"#),
    ("POST", "/v3/kv/range", r#"{"key":null,"key":"Zm9v"}"#),
    ("POST", "/v3/kv/range", r#"{"sort_order":"ASCEND","sortOrder":1}"#),
    ("POST", "/v3/kv/txn", r#"{"success":[{"request_put":{"key":"Zg==","lease":"00"}}]}"#),
    ("POST", "/v3/kv/txn", r#"{"success":{}}"#),
    ("POST", "/v3/kv/txn", r#"{"success":[{"request_put":{"key":"*"}}]}"#),
    ("GET", "/v3/kv/range", ""),
    ("POST", "/v3/kv/nope", ""),
    ("GET", "/v3/", ""),
    // Paths outside the gateway.
    ("GET", "/health", ""),
    ("GET", "/health?serializable=true", ""),
    ("POST", "/health", ""),
    ("GET", "/livez", ""),
    ("GET", "/livez?verbose", ""),
    ("GET", "/livez/nope", ""),
    ("GET", "/readyz", ""),
    ("GET", "/readyz/linearizable_read?verbose", ""),
    ("OPTIONS", "/anywhere", ""),
    ("GET", "/anywhere", ""),
];

/// Headers that clients use.
const HEADERS: [&str; 7] = [
    "content-type",
    "allow",
    "x-content-type-options",
    "access-control-allow-origin",
    "access-control-allow-methods",
    "access-control-allow-headers",
    "grpc-metadata-content-type",
];

struct Pair {
    kvd: Cluster,
    etcd: Cluster,
}

fn start() -> anyhow::Result<Pair> {
    let kvd = Cluster::start(&Program::kvd()?, 1, &[])?;
    let etcd = Cluster::start(&Program::etcd()?, 1, &[])?;
    Ok(Pair { kvd, etcd })
}

#[test]
fn requests_in_json_are_answered_as_etcd_does() -> anyhow::Result<()> {
    let pair = start()?;
    let urls = [&pair.etcd, &pair.kvd].map(|cluster| cluster.members()[0].client_url().to_owned());
    let mut wrong = Vec::new();
    for (method, path, body) in REQUESTS {
        let [theirs, ours] = urls.each_ref().map(|url| http::ask(url, method, path, body));
        let (theirs, ours) = (shown(&theirs?), shown(&ours?));
        if theirs != ours {
            wrong.push(format!("{method} {path} {body}\n  etcd: {theirs}\n  kvd:  {ours}"));
        }
    }
    if !wrong.is_empty() {
        bail!("{} of {} differ:\n{}", wrong.len(), REQUESTS.len(), wrong.join("\n"));
    }
    Ok(())
}

/// A stream has one JSON object per line, without spaces.
#[test]
fn watches_in_json_are_lines() -> anyhow::Result<()> {
    let pair = start()?;
    let lines = [&pair.etcd, &pair.kvd].map(|cluster| {
        let url = cluster.members()[0].client_url();
        http::ask(url, "POST", "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#)?;
        let watch = r#"{"create_request":{"key":"Zm9v","start_revision":"1"}}"#;
        let lines = http::ask_lines(url, "/v3/watch", watch, 2)?;
        anyhow::Ok(lines.iter().map(|line| masked(line)).collect::<Vec<_>>())
    });
    let [theirs, ours] = lines;
    assert_eq!(ours?, theirs?);
    Ok(())
}

/// A metric with etcd's name has etcd's type.
#[test]
fn metrics_are_what_etcd_calls_so() -> anyhow::Result<()> {
    let pair = start()?;
    let types = |cluster: &Cluster| -> anyhow::Result<BTreeMap<String, String>> {
        let text = http::ask(cluster.members()[0].client_url(), "GET", "/metrics", "")?.body;
        let lines = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
        Ok(lines.map(|(name, kind)| (name.to_owned(), kind.to_owned())).collect())
    };
    // etcd determines this one a moment after it starts to serve.
    wait::until("etcd has a version", || {
        Ok(types(&pair.etcd)?.contains_key("etcd_cluster_version"))
    })?;
    let (theirs, ours) = (types(&pair.etcd)?, types(&pair.kvd)?);
    let names = ours.iter().filter(|(name, _)| !name.starts_with("kvd_"));
    let wrong: Vec<_> = names.filter(|(name, kind)| theirs.get(*name) != Some(*kind)).collect();
    assert!(wrong.is_empty(), "{wrong:?}");
    Ok(())
}

/// A watch over a WebSocket sends one message per line.
#[test]
fn watches_over_a_websocket_are_messages() -> anyhow::Result<()> {
    let pair = start()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let messages = [&pair.etcd, &pair.kvd].map(|cluster| {
        let url = cluster.members()[0].client_url();
        http::ask(url, "POST", "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#)?;
        let socket = format!("{}/v3/watch", url.replace("http://", "ws://"));
        runtime.block_on(async {
            let (mut socket, _) = tokio_tungstenite::connect_async(socket).await?;
            let watch = r#"{"create_request":{"key":"Zm9v","start_revision":"1"}}"#;
            socket.send(watch.into()).await?;
            let mut texts = Vec::new();
            while texts.len() < 2 {
                let message = socket.next().await.context("the socket was closed")??;
                texts.push(masked(message.to_text()?.trim_end()));
            }
            anyhow::Ok(texts)
        })
    });
    let [theirs, ours] = messages;
    assert_eq!(ours?, theirs?);
    Ok(())
}

/// The compared parts of an answer.
fn shown(answer: &Answer) -> String {
    let headers: Vec<String> = HEADERS
        .iter()
        .filter_map(|name| answer.header(name).map(|value| format!("{name}: {value}")))
        .collect();
    format!("{} [{}] {}", answer.status, headers.join(", "), masked(&answer.body))
}

/// Without values that differ between members, and without spaces after commas, because etcd's builds differ in these.
fn masked(body: &str) -> String {
    // Depending on the build, Go's protobuf library writes one of two kinds of space here, so that programs do not rely
    // on either.
    let mut text = body.replace("proto:\u{a0}", "proto: ");
    text = text.replace(", \"", ",\"").replace("}, {", "},{");
    // Since etcd 3.6.
    text = text.replace(",\"hash_revision\":\"5\"", "");
    for name in [
        "cluster_id",
        "member_id",
        "raft_term",
        "ID",
        "peerURLs",
        "clientURLs",
        "name",
        "hash",
        "compact_revision",
    ] {
        text = without(&text, name);
    }
    text
}

/// Removes the value of each field with this name, which is a text, a number or a list.
fn without(text: &str, name: &str) -> String {
    let field = format!("\"{name}\":");
    let mut parts = text.split(&field);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let list_end = part.starts_with('[').then(|| part.find(']').map(|end| end + 1)).flatten();
        let end = list_end.or_else(|| part.find([',', '}'])).unwrap_or(part.len());
        masked.push_str(&field);
        masked.push_str(&part[end..]);
    }
    masked
}
