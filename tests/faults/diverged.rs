//! A member's state is changed behind its back, with valid checksums. The others must find and name it, it must stop
//! serving, and then recover the others' state by itself.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use kvd_client::proto::etcdserverpb::{PutRequest, PutResponse};
use kvd_core::checkpoint::CheckpointStore as _;
use kvd_core::codec::encode_proposal;
use kvd_core::command::{Command, Entry, Proposal, Put};
use kvd_core::ids::{LeaseId, LogId};
use kvd_core::state::{Options, State};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_storage::datadir::DataDir;
use kvd_storage::fs::RealDisk;
use kvd_storage::sled_store::{SledStore, StoreOptions};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::metric;
use kvd_tests::fault::steady;
use kvd_tests::http;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

/// Logged by the member itself.
const FOUND: &str = "the state of this member differs from the majority's";

/// Logged by the others.
const NAMED: &str = "the state of another member differs from the majority's";

/// A cluster in which one former follower has a wrong value under `k`, or will have when it is started.
fn forged(count: usize) -> anyhow::Result<(Cluster, usize)> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, count, &steady())?;
    // The leader writes the cluster version in the background; that entry must not take the forged put's index.
    wait::until("the cluster has a version", || {
        Ok(!http::ask(&cluster.endpoints()[0], "GET", "/version", "")?.body.contains("not_decided"))
    })?;
    // Nor must a new leader's first entry. Of two members, the leader has no quorum while the other one restarts.
    let victim = wait::some("one leader stays throughout", || kill_after_put(&mut cluster))?;
    forge(cluster.members()[victim].data_dir())?;
    Ok((cluster, victim))
}

/// Kills a follower whose checkpoint is followed by one put in its log, and returns it; `None` if the leader has changed.
fn kill_after_put(cluster: &mut Cluster) -> anyhow::Result<Option<usize>> {
    let (caller, count) = (Caller::new(&cluster.endpoints())?, cluster.members().len());
    let term = caller.status(&cluster.endpoints()[caller.leader()?])?.raft_term;
    caller.put("k", "before")?;
    let leader = caller.leader()?;
    let victim = (leader + 1) % count;
    caller.all(&cluster.endpoints()[victim], "k")?;
    // Leaves a checkpoint, after which its log continues with this put.
    cluster.member(victim).terminate()?;
    cluster.member(victim).restart()?;
    // A write that needs the victim is in the victim's log when it is acknowledged; the others could do without.
    let bystanders: Vec<usize> = (0..count).filter(|at| ![leader, victim].contains(at)).collect();
    bystanders.iter().try_for_each(|at| cluster.members()[*at].pause())?;
    Caller::new(&cluster.endpoints()[leader..=leader])?.put("k", "right")?;
    bystanders.iter().try_for_each(|at| cluster.members()[*at].resume())?;
    let reply = caller.raw_get(&cluster.endpoints()[victim], "k", false)?;
    ensure!(reply.kvs[0].value == "right", "the victim did not follow: {reply:?}");
    if caller.status(&cluster.endpoints()[victim])?.raft_term != term {
        return Ok(None);
    }
    cluster.member(victim).kill()?;
    Ok(Some(victim))
}

/// Writes a checkpoint with another put than the log's, at the same index.
fn forge(data_dir: &Path) -> anyhow::Result<()> {
    let dir = DataDir::open(Arc::new(RealDisk::new(data_dir)), data_dir)?;
    let path = dir.state().context("the member has a state")?;
    let store = Arc::new(SledStore::open(&path, StoreOptions::alone(Arc::clone(dir.disk()))?)?);
    let mut state = State::open(Arc::clone(&store) as _, Options::DEFAULT)?;
    let log_id = LogId { index: state.applied().index.next(), ..state.applied() };
    let put = Put {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"wrong"),
        lease: LeaseId(0),
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
        compressed: None,
    };
    let proposal = Some(encode_proposal(&Proposal::internal(Command::Put(put))));
    let applied = state.apply(&Entry { log_id, proposal, membership: None }, false)?;
    ensure!(applied.outcome.is_ok(), "{:?}", applied.outcome);
    state.publish();
    let checkpoint = state.checkpoint();
    store.commit(&checkpoint).map_err(|error| anyhow!("{error}"))
}

/// Whether one member reports that another's state differs.
fn differs(caller: &Caller, says: &str, of: &str) -> anyhow::Result<Option<u64>> {
    let id = caller.status(of)?.header.unwrap_or_default().member_id;
    metric(says, &format!("kvd_state_hash_diverged{{member=\"{id:x}\"}}"))
}

/// Starts a put whose message never comes, so that a member that stops waits for it for a while.
fn begin_put(endpoint: &str) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let channel = Channel::from_shared(endpoint.to_owned())?;
    std::thread::spawn(move || {
        runtime.block_on(async {
            let mut put = Grpc::new(channel.connect_lazy());
            put.ready().await?;
            let codec = ProstCodec::<PutRequest, PutResponse>::default();
            let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
            let message = futures_util::stream::pending();
            anyhow::Ok(put.client_streaming(Request::new(message), path, codec).await?)
        })
    });
    Ok(())
}

/// While the member stops in order to restart with another state, an operator may tell it to stop for good.
#[test]
fn who_is_told_to_stop_does_not_start_itself_again() -> anyhow::Result<()> {
    let (mut cluster, victim) = forged(3)?;
    cluster.member(victim).spawn()?;
    cluster.members()[victim].wait_log("serving client traffic")?;
    begin_put(&cluster.endpoints()[victim])?;
    let says = |cluster: &Cluster, text: &str| {
        cluster.members()[victim].log().iter().any(|line| line.contains(text))
    };
    cluster.members()[victim].wait_log(FOUND)?;
    cluster.members()[victim].wait_log("stopping: handing over leadership")?;
    let ended = cluster.member(victim).terminate()?;
    ensure!(ended.success(), "{ended}");
    ensure!(!says(&cluster, "set aside"), "it started again: {}", cluster.members()[victim].tail());
    cluster.member(victim).restart()?;
    cluster.members()[victim].wait_log("the state is the majority's")
}

#[test]
fn a_wrong_state_is_found_and_replaced_without_help() -> anyhow::Result<()> {
    let (mut cluster, victim) = forged(3)?;
    let endpoints = cluster.endpoints();
    cluster.member(victim).spawn()?;
    let (caller, pid) = (Caller::new(&endpoints)?, cluster.members()[victim].pid());
    // Nothing is written meanwhile.
    let first =
        wait::ok("the member serves", || Ok(caller.raw_get(&endpoints[victim], "k", false)?))?;
    ensure!(first.kvs[0].value == "right", "the wrong state was served: {first:?}");
    cluster.members()[victim].wait_log(FOUND)?;
    for member in (0..endpoints.len()).filter(|member| *member != victim) {
        cluster.members()[member].wait_log(NAMED)?;
        let named = cluster.members()[member].log();
        let named = named.iter().filter(|line| line.contains(NAMED)).count();
        ensure!(named == 1, "named {named} times");
    }
    cluster.members()[victim].wait_log("set aside")?;
    cluster.members()[victim].wait_log("the state is the majority's")?;
    ensure!(cluster.members()[victim].pid() == pid, "somebody else started it again");

    Caller::new(&endpoints)?.ensure_same_hashes()?;
    for endpoint in &endpoints {
        let trusts = || Ok(differs(&caller, endpoint, &endpoints[victim])? == Some(0));
        wait::until(&format!("{endpoint} trusts the member again"), trusts)?;
    }
    Ok(())
}

/// With one member against one, writes stop. The remedy in the log works.
#[test]
fn one_against_one_stops_writes_until_somebody_decides() -> anyhow::Result<()> {
    let (mut cluster, victim) = forged(2)?;
    cluster.member(victim).restart()?;
    let caller = Caller::new(&cluster.endpoints())?;
    let right = cluster.endpoints()[1 - victim].clone();
    // The member has waited for the alarm before it became ready. On a busy machine, there may be no leader for a moment.
    let refused = wait::some("a put has an outcome", || {
        match caller.raw_put(&right, "other", b"v".to_vec()) {
            Ok(_) => bail!("writes went on"),
            Err(status) => Ok(Some(status).filter(|it| it.code() != Code::Unavailable)),
        }
    })?;
    ensure!(refused.code() == Code::DataLoss, "{refused:?}");
    ensure!(refused.message() == "etcdserver: corrupt cluster", "{refused:?}");
    let leader = caller.leader()?;
    cluster.members()[leader].wait_log("no majority says which one is right")?;
    // After the repair, the leader may clear the alarm by itself at any time.
    let caller = Caller::new(std::slice::from_ref(&right))?;
    let alarms = caller.run(|client| async move { client.alarm_list().await })?.alarms;
    ensure!(alarms.len() == 1 && alarms[0].member_id == 0, "{alarms:?}");

    cluster.member(victim).kill()?;
    let member = cluster.members()[victim].data_dir().join("member");
    std::fs::rename(member.join("CURRENT"), member.join("CURRENT.wrong"))?;
    cluster.member(victim).restart()?;
    let caller = Caller::new(&cluster.endpoints())?;
    let reply = caller.raw_get(&cluster.endpoints()[victim], "k", false)?;
    ensure!(reply.kvs[0].value == "right", "not healed: {reply:?}");
    caller.ensure_same_hashes()?;
    wait::ok("the alarm is cleared", || caller.put("k", "goes on")).map(drop)
}
