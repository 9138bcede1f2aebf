//! Requests that ask for more memory or work than a member has. `tests/lab/floods.rs` sends such requests from a thousand
//! connections.

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use h2::RecvStream;
use kvd_client::proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use kvd_client::proto::etcdserverpb::kv_client::KvClient;
use kvd_client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvd_client::proto::etcdserverpb::request_op::Request as Op;
use kvd_client::proto::etcdserverpb::response_op::Response as OpResponse;
use kvd_client::proto::etcdserverpb::watch_client::WatchClient;
use kvd_client::proto::etcdserverpb::watch_request::RequestUnion;
use kvd_client::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest,
    RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use kvd_client::proto::mvccpb::Event;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::bulk::{delete_all, fill};
use kvd_tests::fault::caller::Caller;
use kvd_tests::http;
use kvd_tests::process::peak_resident_bytes;
use kvd_tests::raw::{Call, Connection, finish, prefix, put, txn};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

/// A request waits for memory for two election timeouts and 5 s. With this flag, a busy machine cannot end that wait.
const LONG_DEADLINE: &str = "--election-timeout=50000";

fn ask(caller: &Caller, url: &str, call: &Call) -> anyhow::Result<Result<usize, Status>> {
    caller.run(|_| async { Connection::open(url).await?.call(call).await })
}

fn ensure_refused(answer: Result<usize, Status>, text: &str) -> anyhow::Result<()> {
    ensure!(answer.as_ref().is_err_and(|it| it.message().contains(text)), "{answer:?}");
    Ok(())
}

#[test]
fn a_transaction_that_asks_for_too_much_is_refused_and_changes_nothing() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    fill(&caller, "key", 300, 10_000)?;
    let ranges = |count| vec![Op::RequestRange(prefix("key")); count];
    let writing = |ops: Vec<Op>| txn([Op::RequestPut(put("written", 1))].into_iter().chain(ops));
    let compare = Compare {
        key: "key".into(),
        range_end: "kez".into(),
        target: CompareTarget::Value.into(),
        result: CompareResult::Greater.into(),
        target_union: None,
    };
    let tree =
        (0..4).fold(Op::RequestRange(prefix("x")), |op, _| Op::RequestTxn(txn(vec![op; 16])));
    for url in cluster.endpoints() {
        for (request, text) in [
            (txn(vec![Op::RequestTxn(txn(ranges(60))); 60]), "2 GiB"),
            (writing(vec![Op::RequestTxn(txn(ranges(60))); 60]), "2 GiB"),
            (TxnRequest { compare: vec![compare.clone(); 127], ..writing(vec![]) }, "split it"),
            (writing(vec![tree.clone()]), "too many operations"),
        ] {
            ensure_refused(ask(&caller, &url, &Call::new("KV/Txn", &request))?, text)?;
        }
    }
    ensure!(caller.get("written")?.is_none());
    for url in cluster.endpoints() {
        let request = TxnRequest { compare: vec![compare.clone()], ..writing(ranges(3)) };
        ensure!(ask(&caller, &url, &Call::new("KV/Txn", &request))?? > 9_000_000);
    }
    for member in cluster.members() {
        let peak = peak_resident_bytes(member.pid())?;
        ensure!(peak < 250 << 20, "{} took {peak} bytes", member.name());
    }
    caller.ensure_same_hashes()
}

/// Each member answers, whether it leads or not. The answers are larger than any share of its memory.
#[test]
fn transactions_and_deletes_have_large_answers() -> anyhow::Result<()> {
    const KEYS: usize = 300;
    let flags = ["--memory-limit-bytes=67108864", "--max-response-bytes=1000000"];
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &flags.map(str::to_owned))?;
    let caller = Caller::new(&cluster.endpoints())?;
    for (name, url) in ["a/", "b/", "c/"].into_iter().zip(cluster.endpoints()) {
        let revision = fill(&caller, name, KEYS, 10_000)?;
        let all = prefix(name);
        let delete = DeleteRangeRequest {
            key: all.key.clone(),
            range_end: all.range_end.clone(),
            prev_kv: true,
        };
        let range = || Op::RequestRange(all.clone());
        let added = Op::RequestPut(put(format!("{name}added"), 7));
        let (read, written, deleted) = caller.run(|_| async {
            let channel = Channel::from_shared(url.clone())?.connect().await?;
            let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
            let read = kv.txn(txn([range(), Op::RequestTxn(txn([range()]))])).await?;
            let written = kv.txn(txn([range(), added.clone(), range()])).await?;
            anyhow::Ok((
                read.into_inner(),
                written.into_inner(),
                kv.delete_range(delete.clone()).await?.into_inner(),
            ))
        })?;
        let (read, written) = (ranges_of(read), ranges_of(written));
        let ([first, second], [before, after]) = (&read[..], &written[..]) else {
            anyhow::bail!("each transaction has two ranges");
        };
        ensure!(first.kvs.len() == KEYS && first.kvs.iter().all(|kv| kv.value.len() == 10_000));
        ensure!(first == second && first == before, "a range does not see the put after it");
        ensure!(after.kvs[..KEYS] == first.kvs && after.kvs[KEYS].mod_revision == revision + 1);
        ensure!(after.header.is_some_and(|header| header.revision == revision + 1));
        ensure!(deleted.prev_kvs == after.kvs && deleted.deleted == after.count);
    }
    Ok(())
}

fn ranges_of(response: TxnResponse) -> Vec<RangeResponse> {
    let responses = response.responses.into_iter().filter_map(|op| op.response);
    let ranges = responses.flat_map(|response| match response {
        OpResponse::ResponseRange(range) => vec![range],
        OpResponse::ResponseTxn(nested) => ranges_of(nested),
        _ => Vec::new(),
    });
    ranges.collect()
}

#[test]
fn ranges_that_are_sent_in_pieces_need_no_memory_of_their_size() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(
        &Program::kvd()?,
        1,
        &["--max-response-bytes=2000000".to_owned()],
    )?;
    let (caller, url) = (Caller::new(&cluster.endpoints())?, &cluster.endpoints()[0]);
    fill(&caller, "key", 300, 10_000)?;
    let sorted = |target: SortTarget, limit| RangeRequest {
        sort_target: target.into(),
        sort_order: SortOrder::Descend.into(),
        limit,
        ..prefix("key")
    };
    for (method, request, bytes_min) in [
        ("KV/Range", prefix("key"), 3_000_000),
        ("KV/RangeStream", prefix("key"), 3_000_000),
        ("KV/Range", sorted(SortTarget::Mod, 0), 3_000_000),
        ("KV/Range", sorted(SortTarget::Value, 10), 100_000),
        ("KV/RangeStream", sorted(SortTarget::Mod, 0), 3_000_000),
    ] {
        let answer = ask(&caller, url, &Call::new(method, &request))?;
        ensure!(answer.as_ref().is_ok_and(|bytes| *bytes > bytes_min), "{request:?}: {answer:?}");
    }
    for method in ["KV/Range", "KV/RangeStream"] {
        let by_value = Call::new(method, &sorted(SortTarget::Value, 0));
        ensure_refused(ask(&caller, url, &by_value)?, "--max-response-bytes")?;
    }
    let json = http::ask(url, "POST", "/v3/kv/range", r#"{"key":"a2V5","range_end":"a2V6"}"#)?.body;
    let json: serde_json::Value = serde_json::from_str(&json)?;
    ensure!(json["kvs"].as_array().map(Vec::len) == Some(300) && json["count"] == "300");
    Ok(())
}

#[test]
fn a_client_that_takes_no_answers_keeps_others_waiting_only_for_a_while() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(
        &Program::kvd()?,
        1,
        &["--memory-limit-bytes=67108864".to_owned()],
    )?;
    let (caller, url) = (Caller::new(&cluster.endpoints())?, &cluster.endpoints()[0]);
    fill(&caller, "key", 62, 10_000)?;
    let large = Call::new("KV/Txn", &txn([Op::RequestRange(prefix("key"))]));
    // Two such answers take the whole budget.
    let stalled = caller.run(|_| async {
        let connection = Connection::open(url).await?;
        anyhow::Ok([connection.begin(&large).await?.await?, connection.begin(&large).await?.await?])
    })?;
    ensure!(caller.get("key0000001")?.is_some(), "a small answer does not wait");
    wait::until("the large answer is sent", || Ok(ask(&caller, url, &large)?.is_ok()))?;
    cluster.members()[0].wait_log("closed the connection of a client that stalls")?;
    drop(stalled);
    Ok(())
}

#[test]
fn a_watcher_gets_a_large_revision_whole() -> anyhow::Result<()> {
    const KEYS: usize = 9_000;
    let flags = ["--memory-limit-bytes=67108864", "--max-response-bytes=1000000"];
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags.map(str::to_owned))?;
    let (caller, url) = (Caller::new(&cluster.endpoints())?, &cluster.endpoints()[0]);
    let start_revision = fill(&caller, "key", KEYS, 900)? + 1;
    let watch = |(prev_kv, fragment)| {
        let RangeRequest { key, range_end, .. } = prefix("key");
        let watch = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv,
            fragment,
            ..Default::default()
        };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch)) }
    };
    let responses = caller.run(|client| async move {
        let channel = Channel::from_shared(url.clone())?.connect().await?;
        let requests = tokio_stream::iter([(true, false), (true, true), (false, false)].map(watch));
        let mut watches = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let mut stream = watches.watch(requests).await?.into_inner();
        let RangeRequest { key, range_end, .. } = prefix("key");
        client.delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }).await?;
        Connection::open(url).await?.call(&Call::new("KV/Put", &put("key-later", 1))).await??;
        let (mut responses, mut later) = ([(); 3].map(|()| Vec::new()), 0);
        while later < 3 {
            let response =
                timeout(wait::TIMEOUT, stream.message()).await??.context("the stream goes on")?;
            ensure!(!response.canceled, "{}", response.cancel_reason);
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            later += usize::from(last.is_some_and(|kv| kv.mod_revision > start_revision));
            responses[usize::try_from(response.watch_id)?]
                .extend((!response.created).then_some(response));
        }
        anyhow::Ok(responses)
    })?;
    let [whole, fragments, plain] = &responses;
    let events =
        |all: &[WatchResponse]| Vec::from_iter(all.iter().flat_map(|it| it.events.clone()));
    let has_previous =
        |event: &Event| event.prev_kv.as_ref().is_some_and(|kv| kv.value.len() == 900);
    ensure!(whole[0].events.len() == KEYS && whole[0].events.iter().all(has_previous));
    ensure!(events(fragments) == events(whole) && events(plain).len() == KEYS + 1);
    let ends = fragments.iter().filter(|it| !it.fragment).count();
    ensure!(fragments.len() > 4 && ends == 2, "{} responses", fragments.len());
    Ok(())
}

#[test]
fn the_keys_of_a_lease_are_a_response_like_any_other() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(
        &Program::kvd()?,
        1,
        &["--max-response-bytes=2000000".to_owned()],
    )?;
    let (caller, url) = (Caller::new(&cluster.endpoints())?, &cluster.endpoints()[0]);
    ask(&caller, url, &Call::new("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 9_999, id: 7 }))??;
    let attach = |byte, lease| {
        let request = PutRequest { lease, ..put(vec![byte; 600_000], 0) };
        anyhow::Ok(ask(&caller, url, &Call::new("KV/Put", &request))??)
    };
    let keys = Call::new("Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id: 7, keys: true });
    attach(b'a', 7)?;
    attach(b'b', 7)?;
    ensure_refused(ask(&caller, url, &keys)?, "--max-response-bytes")?;
    attach(b'b', 0)?;
    ensure!(ask(&caller, url, &keys)?? > 600_000);
    Ok(())
}

#[test]
fn watchers_that_take_no_events_give_way_once_they_fill_the_budget() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(
        &Program::kvd()?,
        1,
        &["--memory-limit-bytes=67108864".to_owned()],
    )?;
    let (caller, url) = (Caller::new(&cluster.endpoints())?, &cluster.endpoints()[0]);
    let start_revision = fill(&caller, "key", 2_000, 5_000)? + 1;
    delete_all(&caller, "key")?;
    let RangeRequest { key, range_end, .. } = prefix("key");
    let watch =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let request_union = Some(RequestUnion::CreateRequest(watch));
    let watch = Call::new("Watch/Watch", &WatchRequest { request_union });
    let open = || {
        caller.run(|_| async {
            anyhow::Ok(Connection::open(url).await?.begin(&watch).await?.await?.into_body())
        })
    };
    let receive = |answers: &mut RecvStream| {
        let events = async {
            // The first response only says that the watch was created.
            while answers.data().await.context("the watch goes on")??.len() < 1_000 {}
            anyhow::Ok(())
        };
        caller.run(|_| async { timeout(wait::TIMEOUT, events).await }).ok().transpose()
    };
    let mut unread = Vec::new();
    // The budget has room for eight chunks, and each watcher keeps at least one.
    for _ in 0..8 {
        let mut answers = open()?;
        ensure!(receive(&mut answers)?.is_some());
        unread.push(answers);
    }
    ensure!(receive(&mut open()?)?.is_some());
    cluster.members()[0].wait_log("closed the connection of a client that stalls")
}

/// Together they have many times the memory that the member takes. Those that are not compressed must also get through
/// the flow control of one connection while most of them wait.
#[test]
fn many_large_requests_at_once_take_turns() -> anyhow::Result<()> {
    let limit = ["--memory-limit-bytes=1073741824", LONG_DEADLINE].map(str::to_owned);
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &limit)?;
    let (caller, url) = (Caller::new(&cluster.endpoints())?, &cluster.endpoints()[0]);
    let plain = Call::new(
        "KV/Range",
        &RangeRequest { key: vec![b'k'; 1_500_000].into(), ..Default::default() },
    );
    for call in [plain.clone().gzip(usize::MAX)?, plain] {
        let answers = caller.run(|_| async {
            let connection = Connection::open(url).await?;
            let begun = try_join_all((0..250).map(|_| connection.begin(&call))).await?;
            try_join_all(begun.into_iter().map(finish)).await
        })?;
        // On a busy machine the member takes the client for a distant one and widens its window. Then only 64 calls can wait.
        ensure!(answers.iter().filter(|answer| answer.is_ok()).count() > 50, "{answers:?}");
        for refused in answers.into_iter().filter(Result::is_err) {
            ensure_refused(refused, "etcdserver: too many requests")?;
        }
    }
    let peak = peak_resident_bytes(cluster.members()[0].pid())?;
    ensure!(peak < 300 << 20, "{peak} bytes");
    Ok(())
}

#[test]
fn an_ordinary_burst_is_served_by_a_small_member() -> anyhow::Result<()> {
    for (limit_mib, calls, bytes) in [(128_u64, 200, 100_000), (256, 32, 1_400_000)] {
        let limit = [format!("--memory-limit-bytes={}", limit_mib << 20), LONG_DEADLINE.to_owned()];
        let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &limit)?;
        let (caller, url) = (Caller::new(&cluster.endpoints())?, &cluster.endpoints()[0]);
        // A read, so that a slow disk cannot make the last ones wait too long.
        let range = RangeRequest { key: vec![b'k'; bytes].into(), ..Default::default() };
        let call = Call::new("KV/Range", &range);
        let answers = caller.run(|_| async {
            let connection = Connection::open(url).await?;
            try_join_all((0..calls).map(|_| connection.call(&call))).await
        })?;
        ensure!(answers.iter().all(Result::is_ok), "{limit_mib} MiB: {answers:?}");
    }
    Ok(())
}

#[test]
fn a_message_of_several_gzip_members_is_read_whole() -> anyhow::Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let (caller, url) = (Caller::new(&cluster.endpoints())?, &cluster.endpoints()[0]);
    // The first member of each is a valid message by itself.
    ask(&caller, url, &Call::new("KV/Put", &put("k", 9)).gzip(3)?)??;
    ensure!(caller.get("k")?.is_some_and(|kv| kv.value.len() == 9));
    let grant = Call::new("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 99, id: 7 }).gzip(2)?;
    ask(&caller, url, &grant)??;
    ensure_refused(ask(&caller, url, &grant)?, "lease already exists")
}
