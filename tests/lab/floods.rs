//! A member with a limit on its memory and a store of 200 MB gets each kind of expensive request from a thousand
//! connections at once. It lives, and answers another client within a second.
//!
//! The second holds for a release build. `KVD_ONLY` selects floods by their names.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use kvd_client::proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use kvd_client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvd_client::proto::etcdserverpb::request_op::Request as Op;
use kvd_client::proto::etcdserverpb::watch_request::RequestUnion;
use kvd_client::proto::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::{programs, settings};
use kvd_tests::fault::bulk::fill;
use kvd_tests::fault::caller::Caller;
use kvd_tests::process::peak_resident_bytes;
use kvd_tests::raw::{Call, Connection, prefix, put, txn};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::memory_limit::MemoryLimit;

const CONNECTIONS: usize = 1_000;
const LEASE: i64 = 7;
/// How long each flood lasts. Requests that wait for the budget are refused before its end.
const FLOOD: Duration = Duration::from_secs(9);

/// What each connection sends.
enum Flood {
    /// This many calls at once, whose answers are read.
    Calls(Call, usize),
    /// The same, but nothing is read.
    Stalled(Call, usize),
    /// A request of HTTP/1.1, and whether its answer is read.
    Json(Bytes, bool),
}

#[test]
fn a_member_with_256_mib_lives_and_answers() -> anyhow::Result<()> {
    // The limit comes after the start, when two caches already have their size.
    lives_and_answers(256 << 20, true)
}

#[test]
fn a_member_with_4_gib_lives_and_answers() -> anyhow::Result<()> {
    lives_and_answers(4 << 30, false)
}

fn lives_and_answers(limit_bytes: u64, by_flag: bool) -> anyhow::Result<()> {
    programs::ensure_root()?;
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })?;
    let limit = MemoryLimit::new(limit_bytes)?;
    let told = format!("--memory-limit-bytes={}", if by_flag { limit_bytes } else { 0 });
    let mut cluster =
        Cluster::start(&Program::kvd()?, 1, &["--quota-backend-bytes=-1".to_owned(), told])?;
    let (pid, url) = (cluster.members()[0].pid(), cluster.endpoints().remove(0));
    limit.hold(pid)?;
    if !by_flag {
        cluster.members()[0].wait_log("the memory limit has changed")?;
    }
    let other = Caller::new(&cluster.endpoints())?;
    fill_store(&other, &url)?;
    let (mut table, mut slowest) = (String::new(), Duration::ZERO);
    for (name, flood) in writes()?.into_iter().chain(reads()).chain(json()) {
        if settings::only().is_some_and(|only| !name.contains(&only)) {
            continue;
        }
        // The kernel forgets the peak.
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        let (answered, took) =
            beside(&other, &url, &flood).with_context(|| format!("{name}\n{table}"))?;
        let peak = peak_resident_bytes(pid)? / 1_000_000;
        writeln!(
            table,
            "{name}: {answered} succeeded, peak {peak} MB, the other client waited {took:.0?}"
        )?;
        slowest = slowest.max(took);
    }
    eprint!("{table}");
    ensure!(
        limit.kills()? == 0 && !table.is_empty() && slowest < Duration::from_secs(1),
        "{table}"
    );
    cluster.member(0).kill()
}

/// 180 MB in large values, and 20 MB in 200,000 small keys that share a lease.
fn fill_store(caller: &Caller, url: &str) -> anyhow::Result<()> {
    fill(caller, "key", 18_000, 10_000)?;
    caller.run(|_| async {
        let connection = Connection::open(url).await?;
        connection
            .call(&Call::new("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 9_999, id: LEASE }))
            .await??;
        for first in (0..200_000).step_by(125) {
            let one = |number| {
                Op::RequestPut(PutRequest { lease: LEASE, ..put(format!("small{number:06}"), 70) })
            };
            connection.call(&Call::new("KV/Txn", &txn((first..first + 125).map(one)))).await??;
        }
        Ok(())
    })
}

/// Runs a flood. Returns how many of its requests succeeded, and the longest time of another client's request.
fn beside(other: &Caller, url: &str, flood: &Flood) -> anyhow::Result<(usize, Duration)> {
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let all = async { try_join_all((0..CONNECTIONS).map(|_| send(url, flood))).await };
            anyhow::Ok(runtime.block_on(all)?.into_iter().sum())
        });
        let (mut slowest, mut number) = (Duration::ZERO, 0);
        while !sender.is_finished() {
            number = (number + 997) % 18_000;
            let begun = Instant::now();
            other.raw_put(url, "other", vec![0; 2_000])?;
            let written = Instant::now();
            other.get(&format!("key{number:07}"))?.context("the key exists")?;
            slowest = slowest.max(written - begun).max(written.elapsed());
            kvd_kit::wait::let_pass(Duration::from_millis(20));
        }
        Ok((sender.join().ok().context("the flood ends")??, slowest))
    })
}

/// One connection's part of a flood.
async fn send(url: &str, flood: &Flood) -> anyhow::Result<usize> {
    match flood {
        Flood::Calls(call, count) => {
            let connection = Connection::open(url).await?;
            let answers =
                join_all((0..*count).map(|_| timeout(FLOOD, connection.call(call)))).await;
            Ok(answers.iter().filter(|answer| matches!(answer, Ok(Ok(Ok(_))))).count())
        }
        Flood::Stalled(call, count) => {
            let connection = Connection::open(url).await?;
            let _unread = try_join_all((0..*count).map(|_| connection.begin(call))).await?;
            tokio::time::sleep(FLOOD).await;
            Ok(0)
        }
        Flood::Json(request, reads) => {
            let mut socket = TcpStream::connect(url.trim_start_matches("http://")).await?;
            let exchange = async {
                socket.write_all(request).await?;
                if !reads {
                    std::future::pending::<()>().await;
                }
                let mut status = [0; 12];
                socket.read_exact(&mut status).await?;
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
                anyhow::Ok(status.ends_with(b"200"))
            };
            Ok(usize::from(matches!(timeout(FLOOD, exchange).await, Ok(Ok(true)))))
        }
    }
}

/// The first keys of the large values.
fn first(keys: i64) -> RangeRequest {
    RangeRequest { limit: keys, ..prefix("key") }
}

fn writes() -> anyhow::Result<Vec<(&'static str, Flood)>> {
    let write = |ops: Vec<Op>| txn([Op::RequestPut(put("written", 1))].into_iter().chain(ops));
    let once = |request: TxnRequest| Flood::Calls(Call::new("KV/Txn", &request), 1);
    let compares = |key: &'static str, end: &'static str, target: CompareTarget, count| {
        let (key, range_end, result) = (key.into(), end.into(), CompareResult::Greater.into());
        let compare = Compare { key, range_end, target: target.into(), result, target_union: None };
        once(TxnRequest { compare: vec![compare; count], ..write(vec![]) })
    };
    let tree =
        (0..3).fold(Op::RequestRange(prefix("x")), |op, _| Op::RequestTxn(txn(vec![op; 31])));
    let attach =
        |number| Op::RequestPut(PutRequest { lease: LEASE, ..put(format!("leased{number}"), 1) });
    let large = Call::new("KV/Put", &put("large", 1_500_000));
    let mut unfinished = large.clone();
    unfinished.body.truncate(1_400_000);
    let watch = WatchCreateRequest { key: vec![b'k'; 1_900_000].into(), ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch)) };
    Ok(vec![
        ("puts of 1.5 MB", Flood::Calls(large.clone(), 1)),
        ("puts of 1.5 MB, 10 per connection", Flood::Calls(large.clone(), 10)),
        ("gzip puts of 1.5 MB, 10 per connection", Flood::Calls(large.gzip(usize::MAX)?, 10)),
        ("puts that end too early", Flood::Calls(unfinished, 1)),
        (
            "puts of 15 kB, 20 per connection",
            Flood::Calls(Call::new("KV/Put", &put("medium", 15_000)), 20),
        ),
        ("watches of a key of 1.9 MB", Flood::Stalled(Call::new("Watch/Watch", &watch), 1)),
        (
            "writes with 127 ranges of 180 MB",
            once(write(vec![Op::RequestRange(prefix("key")); 127])),
        ),
        ("writes with an answer of 60 MB", once(write(vec![Op::RequestRange(first(6_000))]))),
        ("writes that compare 60 MB", compares("key", "key0006000", CompareTarget::Value, 1)),
        (
            "writes that compare 4 million keys",
            compares("small", "smalm", CompareTarget::Version, 20),
        ),
        ("writes with 30,000 operations", once(write(vec![tree]))),
        ("writes with a lease of 200,000 keys", once(txn((0..128).map(attach)))),
    ])
}

fn reads() -> Vec<(&'static str, Flood)> {
    let range = |request: RangeRequest| Call::new("KV/Range", &request);
    let sorted = |target: SortTarget, request| {
        let (sort_target, sort_order) = (target.into(), SortOrder::Descend.into());
        range(RangeRequest { sort_target, sort_order, ..request })
    };
    let in_txn = |request| Call::new("KV/Txn", &txn([Op::RequestRange(request)]));
    let lease = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let history = |start_revision| {
        let RangeRequest { key, range_end, .. } = prefix("key");
        let watch = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv: true,
            ..Default::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(watch));
        Call::new("Watch/Watch", &WatchRequest { request_union })
    };
    vec![
        ("watches from the first revision, unread", Flood::Stalled(history(1), 3)),
        ("ranges of 180 MB", Flood::Calls(range(prefix("key")), 1)),
        ("ranges of 180 MB, unread", Flood::Stalled(range(prefix("key")), 1)),
        ("ranges of 1 MB, unread", Flood::Stalled(range(first(100)), 10)),
        (
            "ranges of 200,000 keys only",
            Flood::Calls(range(RangeRequest { keys_only: true, ..prefix("small") }), 1),
        ),
        (
            "streamed ranges of 180 MB, unread",
            Flood::Stalled(Call::new("KV/RangeStream", &prefix("key")), 1),
        ),
        (
            "ranges of 180 MB sorted by value",
            Flood::Calls(sorted(SortTarget::Value, prefix("key")), 1),
        ),
        (
            "ranges of 200,000 sorted keys, unread",
            Flood::Stalled(sorted(SortTarget::Mod, prefix("small")), 1),
        ),
        ("transactions that read 60 MB", Flood::Calls(in_txn(first(6_000)), 1)),
        ("transactions that read 60 MB, unread", Flood::Stalled(in_txn(first(6_000)), 1)),
        (
            "the 200,000 keys of a lease, unread",
            Flood::Stalled(Call::new("Lease/LeaseTimeToLive", &lease), 1),
        ),
    ]
}

fn json() -> Vec<(&'static str, Flood)> {
    let post = |route: &str, body: &str| {
        let head =
            format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
        Bytes::from(format!("POST /v3/kv/{route} HTTP/1.1\r\n{head}\r\n\r\n{body}"))
    };
    let all = r#"{"key":"a2V5","range_end":"a2V6"}"#;
    let put = format!(r#"{{"key":"anNvbg==","value":"{}"}}"#, STANDARD.encode(vec![0; 1_500_000]));
    let put_op = format!(r#"{{"request_put":{put}}}"#);
    let deep = (0..31).fold(put_op, |op, _| format!(r#"{{"request_txn":{{"success":[{op}]}}}}"#));
    let many = vec![r#"{"request_put":{"key":"YQ=="}}"#; 55_000].join(",");
    vec![
        ("JSON: ranges of 180 MB", Flood::Json(post("range", all), true)),
        ("JSON: ranges of 180 MB, unread", Flood::Json(post("range", all), false)),
        ("JSON: puts of 1.5 MB", Flood::Json(post("put", &put), true)),
        (
            "JSON: deeply nested puts of 1.5 MB",
            Flood::Json(post("txn", &format!(r#"{{"success":[{deep}]}}"#)), true),
        ),
        (
            "JSON: 55,000 operations",
            Flood::Json(post("txn", &format!(r#"{{"success":[{many}]}}"#)), true),
        ),
    ]
}
