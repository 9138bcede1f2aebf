//! Reads everything back after all faults have ended: within a time limit, every member must answer and have the same
//! content.

use std::sync::Arc;
use std::time::Duration;

use kvd_check::{FinalRead, Outcome, PutRequest, Request};
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::lease_client::LeaseClient;
use kvd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tonic::Status;
use tonic::transport::Channel;

use crate::client::asker::Asker;
use crate::client::{CLIENTS, Scene, member, members};
use crate::convert;
use crate::machine::{CLIENT_PORT, Machine};
use crate::net::channel;

/// Simulated time for which clients continue after the faults.
pub const HEALTHY_MS: u64 = 1_000;

/// Pause between two attempts to reach a member.
const RETRY: Duration = Duration::from_millis(200);

/// Time limit for one attempt.
const TRY: Duration = Duration::from_secs(2);

/// Attempts to write.
const WRITES: u32 = 10;

/// The auditor's number among clients.
const AUDITOR: u64 = 99;

/// How long a witness may take to receive the newest revision.
const WITNESSED: Duration = Duration::from_secs(10);

/// How long clients may wait for answers, and watches for events, after the last new request.
const QUIET: Duration = Duration::from_secs(20);

/// How long leases may last after the last renewal.
const UNLEASED: Duration = Duration::from_secs(20);

/// The result of the audit.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// The keys of each member.
    pub finals: Vec<FinalRead>,
    /// Simulated time until every member answered.
    pub converged_after: Duration,
}

/// Where the audit's result is stored.
pub type AuditSlot = Arc<Mutex<Option<Result<Audit, String>>>>;

/// Audits the cluster once it answers and clients send no more requests.
pub async fn audit(
    scene: Scene,
    members: Vec<usize>,
    doubtful: Option<(usize, Machine)>,
    slot: AuditSlot,
    settle: Duration,
) {
    let mut result = read_back(&scene, &members, settle).await;
    if let (Ok(audit), Some((at, machine))) = (&mut result, doubtful) {
        match stopped_or_read(&scene, at, &machine, audit.finals[0].revision).await {
            Ok(read) => audit.finals.extend(read),
            Err(what) => result = Err(what),
        }
    }
    *slot.lock() = Some(result);
}

async fn read_back(scene: &Scene, members: &[usize], settle: Duration) -> Result<Audit, String> {
    let begin = tokio::time::Instant::now();
    let members = &voting(scene, members).await;
    for at in members {
        newest(scene.members[*at]).await?;
    }
    let converged_after = begin.elapsed();
    for at in members {
        write(scene, *at).await?;
    }
    // Requests that clients gave up on may still be in flight; after this time they have happened or never will.
    let clients_are_done = begin + Duration::from_millis(HEALTHY_MS);
    tokio::time::sleep_until(clients_are_done).await;
    quiet(scene).await?;
    tokio::time::sleep(settle).await;
    without_leases(scene.members[members[0]]).await?;
    while scene.is_probed() {
        tokio::time::sleep(RETRY).await;
    }
    quiet(scene).await?;
    loop {
        let revision = newest(scene.members[members[0]]).await?;
        witnessed(scene, members, revision).await?;
        quiet(scene).await?;
        let mut finals = Vec::new();
        for at in members {
            finals.push(read(*at, scene.members[*at], revision).await.map_err(refused)?);
        }
        // A watch may have ended during the reads.
        if scene.record.is_unquiet(CLIENTS.len()).is_none() {
            scene.record.close();
            return Ok(Audit { finals, converged_after });
        }
    }
}

/// Those of these members that belong to the cluster and vote, or will be promoted as soon as they are ready.
async fn voting(scene: &Scene, places: &[usize]) -> Vec<usize> {
    let is_voting = |all: &[pb::Member], place| {
        members::at(all, place).is_some_and(|member| !member.is_learner)
    };
    for place in places.iter().cycle() {
        let member = scene.connect(*place);
        if let Some(all) = members::belonging(member).await {
            return places.iter().copied().filter(|place| is_voting(&all, *place)).collect();
        }
        tokio::time::sleep(RETRY).await;
    }
    Vec::new()
}

/// A healthy cluster accepts writes through any member; tries a few times, each time with a unique value.
async fn write(scene: &Scene, at: usize) -> Result<(), String> {
    let mut rng = StdRng::seed_from_u64(at as u64);
    let mut asker = Asker::at(scene, AUDITOR, at);
    for attempt in 0..WRITES {
        let put = PutRequest::of(format!("audit/{at}"), format!("{at}.{attempt}"));
        let outcome = asker.ask_here(&mut rng, Request::Put(put)).await;
        if matches!(outcome, Outcome::Answered { .. }) {
            return Ok(());
        }
        tokio::time::sleep(RETRY).await;
    }
    Err(format!("{} takes no writes though all is well", scene.members[at]))
}

/// The newest revision, from a linearizable read at one member; retries until it answers.
async fn newest(name: &str) -> Result<i64, String> {
    let member = KvClient::new(channel(name, CLIENT_PORT));
    loop {
        let range = pb::RangeRequest { count_only: true, ..convert::range(&convert::everything()) };
        let mut member = member.clone();
        if let Ok(Ok(answer)) = tokio::time::timeout(TRY, member.range(range)).await {
            let header = answer.into_inner().header;
            return header.map(|header| header.revision).ok_or_else(|| "no header".to_owned());
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Waits until the last lease has ended, because each deletes its keys.
async fn without_leases(name: &str) -> Result<(), String> {
    let member = LeaseClient::new(channel(name, CLIENT_PORT));
    let deadline = tokio::time::Instant::now() + UNLEASED;
    loop {
        let mut member = member.clone();
        let listed = member.lease_leases(pb::LeaseLeasesRequest {});
        match tokio::time::timeout(TRY, listed).await {
            Ok(Ok(answer)) if answer.get_ref().leases.is_empty() => return Ok(()),
            _ if tokio::time::Instant::now() > deadline => {
                return Err(format!("{name} still has leases that nobody renews"));
            }
            _ => tokio::time::sleep(RETRY).await,
        }
    }
}

/// Waits until every member's witness has received this revision.
async fn witnessed(scene: &Scene, members: &[usize], revision: i64) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + WITNESSED;
    for at in members.iter().copied() {
        while scene.record.witness_next(member(at)) <= revision {
            if tokio::time::Instant::now() > deadline {
                let next = scene.record.witness_next(member(at));
                return Err(format!(
                    "a watch of all of {} is told of nothing beyond {next}, {revision} is newest",
                    scene.members[at]
                ));
            }
            tokio::time::sleep(RETRY).await;
        }
    }
    Ok(())
}

/// Waits until no client waits for an answer, and each client's watches have received everything.
async fn quiet(scene: &Scene) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + QUIET;
    while let Some(why) = scene.record.is_unquiet(CLIENTS.len()) {
        if tokio::time::Instant::now() > deadline {
            return Err(format!("all is well and nobody asks for more, but {why}"));
        }
        tokio::time::sleep(RETRY).await;
    }
    Ok(())
}

/// The keys of a member with a flipped bit, unless it stopped because of it. Any other result is an error.
async fn stopped_or_read(
    scene: &Scene,
    at: usize,
    machine: &Machine,
    revision: i64,
) -> Result<Option<FinalRead>, String> {
    let deadline = tokio::time::Instant::now() + WITNESSED;
    while machine.stopped().is_none() {
        let name = scene.members[at];
        if let Ok(Ok(read)) = tokio::time::timeout(TRY, read(at, name, revision)).await {
            return Ok(Some(read));
        }
        if tokio::time::Instant::now() > deadline {
            return Err(format!("{name}, with bits that may be wrong, neither stops nor answers"));
        }
        tokio::time::sleep(RETRY).await;
    }
    Ok(None)
}

async fn read(at: usize, name: &str, revision: i64) -> Result<FinalRead, Status> {
    let member_channel: Channel = channel(name, CLIENT_PORT);
    let hash = pb::HashKvRequest { revision };
    let hash = MaintenanceClient::new(member_channel.clone()).hash_kv(hash).await?.into_inner();
    let range = convert::range(&convert::everything());
    let answer = KvClient::new(member_channel).range(range).await?.into_inner();
    let revision = answer.header.as_ref().map_or(0, |header| header.revision);
    let kvs = convert::range_reply(&answer).kvs;
    Ok(FinalRead { member: member(at), revision, hash: hash.hash.into(), kvs })
}

fn refused(status: Status) -> String {
    format!("a healthy cluster refused: {status}")
}
