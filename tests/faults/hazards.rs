//! Scenarios that a simpler design would fail, as real runs.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_client::prefix_end;
use kvd_client::proto::etcdserverpb::kv_client::KvClient;
use kvd_client::proto::etcdserverpb::request_op::Request;
use kvd_client::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvd_tests::cluster::process::{Cluster, Program};
use kvd_tests::fault::caller::Caller;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::away::{forget_log, metric, sent_bytes};
use crate::start::damage_states;

/// Time limit for what usually takes a moment.
const PATIENCE: Duration = Duration::from_secs(60);
/// A log that keeps only a few entries.
const FORGETFUL: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];
/// etcd's default election timeout.
const ELECTION: Duration = Duration::from_secs(1);
/// Default limit of puts in a transaction.
const PUTS_PER_TXN: usize = 128;
/// Ten times as long as an idle log waits before it records the committed position.
const IDLE_FOR_SURE: Duration = Duration::from_secs(1);

/// After a power cut in the rack, two of three members find their checkpoints broken. Both need a state before they can
/// take part, so there is no leader; the third member must send its state without one.
#[test]
fn two_broken_states_of_three_heal_without_a_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &FORGETFUL.map(str::to_owned))?;
    let caller = Caller::new(&cluster.endpoints())?;
    for number in 0..50 {
        caller.put(&format!("k{number}"), vec![b'v'; 5_000])?;
    }
    caller.ensure_same_hashes()?;
    for member in 0..3 {
        cluster.member(member).kill()?;
    }
    for broken in [1, 2] {
        damage_states(cluster.members()[broken].data_dir())?;
    }
    for member in [1, 2, 0] {
        cluster.member(member).spawn()?;
    }
    for member in cluster.members() {
        member.wait_ready()?;
    }
    for broken in [1, 2] {
        cluster.members()[broken].wait_log("fetching the state from a peer")?;
        let kv = Caller::new(&cluster.endpoints()[broken..=broken])?.get("k49")?;
        ensure!(kv.is_some_and(|kv| kv.value.len() == 5_000), "m{broken} is not healed");
    }
    caller.put("after", "healing")?;
    caller.ensure_same_hashes()
}

/// A member that lost its disk starts before the others can refuse it. Members that knew its old data directory neither
/// vote for it nor accept its vote. Otherwise it could form a majority that lacks acknowledged writes.
#[test]
fn a_member_without_its_disk_makes_no_majority() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &["--log-level=debug".to_owned()])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    caller.put("k", "acknowledged")?;
    caller.ensure_same_hashes()?;
    for member in 0..3 {
        cluster.member(member).kill()?;
    }
    fs::remove_dir_all(cluster.members()[1].data_dir())?;
    cluster.member(1).spawn()?;
    // Its questions to the peers had no answer, and it campaigns as a founder. This is only logged at debug level.
    cluster.members()[1].wait_log("requesting pre-vote")?;
    cluster.member(2).spawn()?;
    let other = Caller::new(&endpoints[2..])?;
    let deadline = Instant::now() + PATIENCE;
    while other.status(&endpoints[2]).is_err() {
        ensure!(Instant::now() < deadline, "m2: {}", cluster.members()[2].tail());
    }
    // Seven seconds each, long enough for an election.
    for member in [1, 2] {
        let reply = other.raw_put(&endpoints[member], "k", b"two of three".to_vec());
        ensure!(reply.is_err(), "m{member} took a write: {reply:?}");
        ensure!(other.status(&endpoints[2])?.leader == 0, "m2 has a leader");
    }
    cluster.member(0).spawn()?;
    let healthy = Caller::new(&[endpoints[0].clone(), endpoints[2].clone()])?;
    let kv = healthy.get("k")?.context("the write is lost")?;
    ensure!(kv.value == "acknowledged", "the write is lost: {kv:?}");
    healthy.put("k", "m0 and m2")?;
    let reply = healthy.raw_put(&endpoints[1], "k", b"m1".to_vec());
    ensure!(reply.is_err(), "m1 took part again: {reply:?}");
    Ok(())
}

/// One entry takes longer to apply than an election timeout. Heartbeats continue meanwhile, on the leader and its
/// followers: the cluster has a leader all the time, and the term stays the same.
#[test]
fn an_entry_that_applies_for_longer_than_an_election_deposes_nobody() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let before = caller.status(&endpoints[caller.leader()?])?.raft_term;
    let mut keys = 50_000;
    loop {
        fill(&caller, "many/", keys, 1)?;
        let (begun, mut looks) = (Instant::now(), 0);
        let deleting = {
            let endpoints = endpoints.clone();
            std::thread::spawn(move || delete_all(&Caller::new(&endpoints)?, "many/"))
        };
        while !deleting.is_finished() {
            for endpoint in &endpoints {
                let status = caller.status(endpoint)?;
                let after = begun.elapsed();
                ensure!(status.leader != 0, "{endpoint} knows no leader after {after:?}");
                ensure!(status.raft_term == before, "{endpoint} is in another term: {after:?}");
                looks += 1;
            }
        }
        deleting.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
        let took = begun.elapsed();
        eprintln!("{keys} keys deleted by one entry in {took:?}, {looks} looks");
        if took > 2 * ELECTION {
            break;
        }
        keys *= 2;
    }
    caller.ensure_same_hashes()
}

/// Clients continue to write while one entry is applied. The number of entries that wait to be applied is limited:
/// further writes get the error "too many requests", and are never proposed.
#[test]
fn what_waits_to_be_applied_is_bounded() -> anyhow::Result<()> {
    /// Limit for entries that are committed but not applied.
    const GAP: u64 = 5_000;
    const PUTS: usize = 6_000;
    /// Puts that are started before other tasks get their turn.
    const AT_ONCE: usize = 500;
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let mut keys = 100_000;
    loop {
        fill(&caller, "many/", keys, 1)?;
        let deleting = {
            let endpoints = endpoints.clone();
            std::thread::spawn(move || delete_all(&Caller::new(&endpoints)?, "many/"))
        };
        while !deleting.is_finished() && unapplied(&endpoints[0])? == 0 {}
        let putting = {
            let endpoints = endpoints.clone();
            let puts = put_at_once(endpoints[0].clone(), PUTS, AT_ONCE);
            std::thread::spawn(move || Caller::new(&endpoints)?.run(|_| puts))
        };
        // All of these puts may be admitted before the first is committed, so another one follows when they wait.
        while !deleting.is_finished() && unapplied(&endpoints[0])? <= GAP {}
        let late = caller.raw_put(&endpoints[0], "late", Vec::new());
        let is_late_refused = late.is_err_and(|it| it.message() == "etcdserver: too many requests");
        let Puts { accepted, refused, unknown } =
            putting.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
        deleting.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
        eprintln!(
            "{keys} keys deleted by one entry; {accepted} puts accepted, {refused} refused, {unknown} unknown"
        );
        let found = caller.all(&endpoints[0], "put/")?.0.len() as u64;
        let expected = accepted..=accepted + unknown;
        ensure!(expected.contains(&found), "{found} puts are there of {expected:?}");
        if refused > 0 || is_late_refused {
            // Puts that timed out behind the entry were admitted too.
            ensure!(found >= GAP / 2, "refused after {found}");
            let late = caller.get("late")?;
            ensure!(!is_late_refused || late.is_none(), "a refused put was applied");
            return Ok(());
        }
        ensure!(keys < 1_000_000, "{accepted} puts were accepted and none refused");
        delete_all(&caller, "put/")?;
        delete_all(&caller, "late")?;
        keys *= 2;
    }
}

/// At most the number of entries that are committed but not applied.
fn unapplied(endpoint: &str) -> anyhow::Result<u64> {
    let committed =
        metric(endpoint, "etcd_server_proposals_committed_total")?.context("no answer")?;
    let applied = metric(endpoint, "etcd_server_proposals_applied_total")?.context("no answer")?;
    Ok(committed.saturating_sub(applied))
}

/// The outcomes of many puts.
#[derive(Default)]
struct Puts {
    accepted: u64,
    /// Refused as too many requests.
    refused: u64,
    /// On a slow machine, they exceeded the request timeout, and may have been carried out.
    unknown: u64,
}

/// Puts this many keys; starts `at_once` at a time, without waiting for answers.
async fn put_at_once(endpoint: String, keys: usize, at_once: usize) -> anyhow::Result<Puts> {
    // h2 closes a connection if more small answers wait to be read than half of the window, at 256 bytes each.
    let window = u32::try_from(1024 * keys)?;
    let endpoint = Channel::from_shared(endpoint)?.initial_connection_window_size(window);
    let channel = endpoint.connect().await?;
    let mut puts = JoinSet::new();
    for number in 0..keys {
        let mut kv = KvClient::new(channel.clone());
        let key = format!("put/{number}").into();
        puts.spawn(async move { kv.put(PutRequest { key, ..Default::default() }).await });
        if number % at_once == 0 {
            tokio::task::yield_now().await;
        }
    }
    let mut ended = Puts::default();
    while let Some(answer) = puts.join_next().await {
        match answer? {
            Ok(_) => ended.accepted += 1,
            Err(status) => match status.message() {
                "etcdserver: too many requests" => ended.refused += 1,
                "etcdserver: request timed out" => ended.unknown += 1,
                _ => anyhow::bail!("{status}"),
            },
        }
    }
    Ok(ended)
}

/// Deletes all keys with a prefix in one request.
fn delete_all(caller: &Caller, prefix: &'static str) -> anyhow::Result<()> {
    let range_end = prefix_end(prefix.as_bytes());
    let count = RangeRequest {
        key: prefix.into(),
        range_end: range_end.clone(),
        count_only: true,
        ..Default::default()
    };
    let request = DeleteRangeRequest { key: prefix.into(), range_end, ..Default::default() };
    // On a busy machine the entry may take longer than a request may, so the keys say whether it was applied.
    let answer = caller.run(|client| async move { client.delete_range(request).await });
    let deadline = Instant::now() + PATIENCE;
    loop {
        let count = count.clone();
        match caller.run(|client| async move { client.range(count).await }) {
            Ok(left) => {
                ensure!(left.count == 0, "{} keys are left after {answer:?}", left.count);
                return Ok(());
            }
            Err(error) => ensure!(Instant::now() < deadline, "{error} after {answer:?}"),
        }
    }
}

/// A member receives the whole state and builds it. Meanwhile it answers heartbeats. The third member is gone, so the
/// leader needs its answers for a majority, and for reads.
#[test]
fn a_member_that_takes_a_snapshot_keeps_up_the_majority() -> anyhow::Result<()> {
    const VALUE_BYTES: usize = 2_000;
    const KEYS: usize = 12_000;
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &FORGETFUL.map(str::to_owned))?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let leader = caller.leader()?;
    let (away, gone) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.member(away).kill()?;
    let revision = fill(&caller, "k", KEYS, VALUE_BYTES)?;
    // It needs the whole state, because the member is behind the compacted revision.
    let request = CompactionRequest { revision, physical: true };
    caller.run(|client| async move { client.compact(request).await })?;
    forget_log(&endpoints[leader])?;
    let before = sent_bytes(&cluster)?;
    cluster.member(gone).kill()?;
    cluster.member(away).spawn()?;
    let deadline = Instant::now() + PATIENCE;
    while caller.raw_get(&endpoints[leader], "k", false).is_err() {
        ensure!(Instant::now() < deadline, "no majority: {}", cluster.members()[away].tail());
    }
    let (mut reads, mut longest) = (0, Duration::ZERO);
    let caught_up = |caller: &Caller| {
        let reply = caller.raw_get(&endpoints[away], "k", true);
        reply.is_ok_and(|reply| reply.header.is_some_and(|header| header.revision >= revision))
    };
    while !caught_up(&caller) {
        let begun = Instant::now();
        caller.raw_get(&endpoints[leader], "k", false)?;
        (reads, longest) = (reads + 1, longest.max(begun.elapsed()));
        ensure!(Instant::now() < deadline, "no snapshot: {}", cluster.members()[away].tail());
    }
    let sent = sent_bytes(&cluster)? - before;
    eprintln!("{sent} bytes sent, {reads} reads meanwhile, the longest took {longest:?}");
    ensure!(sent > (KEYS * VALUE_BYTES) as u64, "only {sent} bytes were sent");
    ensure!(longest < 3 * ELECTION, "a read waited for {longest:?}");
    Ok(())
}

/// A client requests a large range and stops reading. The member keeps no history for it: if the rest is compacted
/// meanwhile, the stream ends with that error.
#[test]
fn a_stream_that_nobody_reads_keeps_no_history() -> anyhow::Result<()> {
    const VALUE_BYTES: usize = 10_000;
    const KEYS: usize = 5_000;
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let revision = fill(&caller, "r/", KEYS, VALUE_BYTES)?;
    caller.run(|client| async move {
        let request = RangeRequest {
            key: "r/".into(),
            range_end: prefix_end(b"r/"),
            serializable: true,
            ..Default::default()
        };
        let mut stream = client.range_stream(request).await?;
        let mut keys = stream.next().await?.context("no piece")?.kvs.len();
        ensure!(keys > 0 && keys < KEYS, "{keys} keys in the first piece");
        // Changes the keys, and compacts everything that the stream still has to send.
        client
            .delete_range(DeleteRangeRequest {
                key: "r/".into(),
                range_end: prefix_end(b"r/"),
                ..Default::default()
            })
            .await?;
        client.compact(CompactionRequest { revision: revision + 1, physical: true }).await?;
        loop {
            match stream.next().await {
                Ok(Some(piece)) => keys += piece.kvs.len(),
                Ok(None) => anyhow::bail!("all {keys} keys were kept for a client that slept"),
                Err(error) => {
                    let text = error.to_string();
                    ensure!(text.contains("required revision has been compacted"), "{text}");
                    ensure!(keys < KEYS, "refused after the end");
                    return Ok(());
                }
            }
        }
    })
}

/// A member that starts alone must not give older answers than before. No other member can tell it what is committed,
/// so it recorded that while it was idle, and answers only after applying that much.
#[test]
fn a_member_alone_remembers_what_it_answered() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let revision = fill(&caller, "k", 20_000, 10)?;
    caller.raw_get(&endpoints[0], "k", false)?;
    let answered = Instant::now();
    cluster.member(1).kill()?;
    cluster.member(2).kill()?;
    while caller.status(&endpoints[0])?.leader != 0 || answered.elapsed() < IDLE_FOR_SURE {
        ensure!(answered.elapsed() < PATIENCE, "a member alone still names a leader");
    }
    cluster.member(0).kill()?;
    cluster.member(0).spawn()?;
    let deadline = Instant::now() + PATIENCE;
    let first = loop {
        match caller.raw_get(&endpoints[0], "k", true) {
            Ok(reply) => break reply,
            Err(status) => ensure!(Instant::now() < deadline, "no answer: {status:?}"),
        }
    };
    let at = first.header.unwrap_or_default().revision;
    ensure!(at == revision, "answered at {revision} before its restart, at {at} after it");
    Ok(())
}

/// Puts this many keys with a prefix, many per transaction; returns the revision.
fn fill(caller: &Caller, prefix: &str, keys: usize, value_bytes: usize) -> anyhow::Result<i64> {
    let per_txn = PUTS_PER_TXN.min(1_000_000 / value_bytes);
    let mut revision = 0;
    for first in (0..keys).step_by(per_txn) {
        let put = |number: usize| PutRequest {
            key: format!("{prefix}{number:07}").into(),
            value: vec![b'v'; value_bytes].into(),
            ..Default::default()
        };
        let success = (first..keys.min(first + per_txn))
            .map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) })
            .collect();
        let request = TxnRequest { success, ..Default::default() };
        let again = request.clone();
        // The member may just have been killed; repeating the same puts does no harm.
        let reply = caller
            .run(|client| async move { client.txn(request).await })
            .or_else(|_unknown| caller.run(|client| async move { client.txn(again).await }))?;
        revision = reply.header.context("an answer has a header")?.revision;
    }
    Ok(revision)
}
