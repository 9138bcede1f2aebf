//! Disk space is given back while members serve: no write is lost, and a member that is killed meanwhile leaves nothing
//! incomplete.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::request_op::Request;
use kvd_client::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::settings::{runs, seed};
use kvd_kit::wait;
use kvd_storage::fs::{Disk as _, RealDisk};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Load, Shape};
use kvd_tests::values::{file_bytes, noise, value_files};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// The copy of the head of a member's first store.
const COPY: &str = "member/state-1/copy";
/// Operations of one transaction.
const BATCH: usize = 100;
/// Size of a small value in bytes: a dozen of them fit into a block, so deleting most leaves one in each.
const SMALL: usize = 400;
/// Bytes of a value that just stays in sled.
const MEDIUM: usize = 1900;
/// Bytes of a value that goes into a file of values.
const LARGE: usize = 8000;
/// How long the test asks a member to free space that is about to be killed.
const ASKED: Duration = Duration::from_secs(3);
/// Time limit for freeing a few megabytes: it has the lowest priority, and other tests keep the machine busy.
const PATIENCE: Duration = Duration::from_secs(240);

/// Writes keys, deletes nine of ten, and compacts, so that the remaining data is scattered over all blocks.
fn leave_gaps(caller: &Caller, round: u64, keys: usize, value_bytes: usize) -> anyhow::Result<()> {
    let key = |number: usize| format!("gaps/{round}/{number:06}");
    let all: Vec<usize> = (0..keys).collect();
    let gone: Vec<usize> = (0..keys).filter(|number| number % 10 != 0).collect();
    let put = |number: &usize| {
        let value = noise(value_bytes).into();
        Request::RequestPut(PutRequest { key: key(*number).into(), value, ..Default::default() })
    };
    let delete = |number: &usize| {
        let key = key(*number).into();
        Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
    };
    let puts = all.chunks(BATCH).map(|batch| batch.iter().map(put).collect::<Vec<_>>());
    let deletes = gone.chunks(BATCH).map(|batch| batch.iter().map(delete).collect::<Vec<_>>());
    let mut revision = 0;
    for operations in puts.chain(deletes) {
        let success = operations.into_iter().map(|one| RequestOp { request: Some(one) }).collect();
        let txn = TxnRequest { success, ..Default::default() };
        // Repeating the same writes or deletes does not change the checked result.
        let reply = loop {
            let txn = txn.clone();
            match caller.run(|client| async move { client.txn(txn).await }) {
                Err(error) if error.outcome_is_unknown() => {}
                reply => break reply?,
            }
        };
        revision = reply.header.context("an answer has a header")?.revision;
    }
    let compact = CompactionRequest { revision, physical: true };
    caller.run(|client| async move { client.with_timeout(PATIENCE).compact(compact).await })?;
    Ok(())
}

/// Waits until the head of a member's store is being copied, or until `over` says that it will not be.
fn wait_for_copy(data_dir: &Path, over: impl Fn() -> bool) -> anyhow::Result<()> {
    let begin = Instant::now();
    while !data_dir.join(COPY).exists() && !over() {
        ensure!(begin.elapsed() < PATIENCE, "no copy is written");
        wait::let_pass(Duration::from_millis(1));
    }
    Ok(())
}

fn defragment(endpoint: &str, limit: Duration) -> anyhow::Result<()> {
    let endpoints = [endpoint.to_owned()];
    let caller = Caller::new(&endpoints)?;
    caller
        .run(|client| async move { client.with_timeout(limit).defragment(&endpoints[0]).await })?;
    Ok(())
}

/// Half of the kills happen while the copy is written, half at a random time.
#[test]
fn kill_9_while_room_is_given_back_loses_nothing() -> anyhow::Result<()> {
    let mut random = StdRng::seed_from_u64(seed());
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let (endpoints, data_dir) = (cluster.endpoints(), cluster.members()[0].data_dir().to_owned());
    let caller = Caller::new(&endpoints)?;
    let shape = Shape { prefix: "w".to_owned(), writers: 4, value_bytes: 300 };
    let load = Load::start(&endpoints, shape)?;
    let rounds = runs(6);
    for round in 0..rounds {
        leave_gaps(&caller, round, 5_000, SMALL)?;
        let endpoint = endpoints[0].clone();
        let asked = thread::spawn(move || defragment(&endpoint, ASKED));
        if round % 2 == 0 {
            wait_for_copy(&data_dir, || asked.is_finished())?;
        }
        load.wait_acknowledged(random.random_range(1..60))?;
        cluster.member(0).kill()?;
        // It does not matter whether it had finished.
        let _answer = asked.join();
        cluster.member(0).restart()?;
        wait::until("the unfinished copy is deleted", || Ok(!data_dir.join(COPY).exists()))?;
    }
    let ledger = load.stop()?;
    defragment(&endpoints[0], PATIENCE)?;
    ledger.ensure_kept(&caller.all(&endpoints[0], "w")?.0)?;
    let (gaps, _) = caller.all(&endpoints[0], "gaps/")?;
    let expected = usize::try_from(rounds)? * 500;
    ensure!(gaps.len() == expected, "{} of {expected} keys", gaps.len());
    cluster.member(0).kill()?;
    cluster.member(0).restart()?;
    let (again, _) = caller.all(&endpoints[0], "gaps/")?;
    ensure!(again == gaps, "the state that was written last is another one");
    Ok(())
}

/// Values that do not compress leave sled by themselves. Their files then shrink, and survive a copy of the head.
#[test]
fn files_of_values_follow_their_live_data() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let (endpoints, data_dir) = (cluster.endpoints(), cluster.members()[0].data_dir().to_owned());
    let caller = Caller::new(&endpoints)?;
    let hold = |values: usize| {
        wait::ok("the files have the live values and little else", || {
            let (bytes, live) = (file_bytes(&value_files(&data_dir)?)?, (values * LARGE) as u64);
            ensure!((live..live * 3 / 2).contains(&bytes), "{bytes} bytes for {live}");
            Ok(())
        })
    };
    leave_gaps(&caller, 0, 200, LARGE)?;
    hold(20)?;
    leave_gaps(&caller, 1, 3000, LARGE)?;
    hold(320)?;

    let (expected, _) = caller.all(&endpoints[0], "gaps/")?;
    defragment(&endpoints[0], PATIENCE)?;
    leave_gaps(&caller, 2, 200, LARGE)?;
    cluster.member(0).kill()?;
    cluster.member(0).restart()?;
    let (found, _) = caller.all(&endpoints[0], "gaps/")?;
    ensure!(found.len() == 340 && found.starts_with(&expected), "values have changed");
    hold(340)
}

/// Members free space without a request, while clients write.
#[test]
fn room_comes_back_on_every_member_by_itself() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let shape = Shape { prefix: "w".to_owned(), writers: 4, value_bytes: 300 };
    let load = Load::start(&endpoints, shape)?;
    leave_gaps(&caller, 0, 30_000, MEDIUM)?;
    for member in cluster.members() {
        wait::ok("the space is free", || {
            let state = RealDisk::new(member.data_dir()).used_bytes(Path::new("member/state-1"))?;
            let alive = caller.status(member.client_url())?.db_size_in_use.unsigned_abs();
            ensure!(state < alive * 3 / 2 + (8 << 20), "{state} bytes for {alive}");
            Ok(())
        })?;
        member.wait_log_for("freed disk space", PATIENCE)?;
    }
    load.wait_acknowledged(200)?;
    let ledger = load.stop()?;
    // Writes that timed out may still be in the log; they are applied before this one.
    caller.put("last", "write")?;
    caller.ensure_same_hashes()?;
    for endpoint in &endpoints {
        ledger.ensure_kept(&caller.all(endpoint, "w")?.0).with_context(|| endpoint.clone())?;
    }
    let alarming = cluster.unexpected_log_lines(&[]);
    ensure!(alarming.is_empty(), "{alarming:#?}");
    Ok(())
}
