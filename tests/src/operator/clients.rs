//! The clients during the operator's steps: writers, leases that are renewed, a lock that several clients want, and a
//! witness of each member's whole log.

use std::sync::Arc;
use std::time::Duration;

use kvd_chaos::wire;
use kvd_check::{
    Acquisition, Caller, Compare, DeleteRequest, KeyRange, Outcome, PutRequest, RangeRequest,
    Relation, Reply, Request, Target, TxnOp, TxnRequest, WatchRequest,
};
use kvd_client::{Client, Options};
use tokio::time::{sleep, timeout};

use super::asker::Asker;
use super::convert;
use super::history::History;
use super::pulse::Pulse;

/// Keys that writers write to.
const KEYS: u64 = 400;
/// Pause between two writes of a writer. It limits the precision of measured gaps, and leaves most of the machine to
/// the members.
const PACE: Duration = Duration::from_millis(15);
/// Time between two renewals, and between two checks of a lock.
const RENEW_EVERY: Duration = Duration::from_millis(700);
/// Time to live in seconds; above the minimum of all servers.
const TTL_SECONDS: i64 = 6;
/// A stream without a response for this time is opened again, because its member may be gone for good.
const SILENCE: Duration = Duration::from_secs(3);
/// Pause before a stream is opened again.
const PAUSE: Duration = Duration::from_millis(100);
/// The prefix of the lock's key.
const LOCK: &str = "lock/";

/// Writes, and sometimes reads its writes.
pub(super) async fn write(asker: Asker, pulse: Arc<Pulse>) {
    for count in 0_u64.. {
        let key = format!("w/{}", (count * 31 + asker.number * 97) % KEYS);
        let value = format!("{}.{count}.{}", asker.number, "v".repeat(60));
        let put = Request::Put(PutRequest::of(key.clone(), value));
        if matches!(asker.ask(put).await, Outcome::Answered { .. }) {
            pulse.beat();
        }
        if count % 8 == 0 {
            asker.ask(Request::Range(RangeRequest::of(KeyRange::one(key)))).await;
        }
        sleep(PACE).await;
    }
}

/// Grants leases one after the other, each with a key, and keeps each alive for a while.
pub(super) async fn hold_leases(asker: Asker) {
    for life in 1_i64.. {
        let epoch = asker.history.epoch();
        let id = id_of(&asker, life);
        let grant = Request::LeaseGrant { id, ttl_seconds: TTL_SECONDS };
        if matches!(asker.ask_since(epoch, grant).await, Outcome::Answered { .. }) {
            let key = PutRequest::of(format!("lease/{id}"), format!("{id}"));
            asker.ask_since(epoch, Request::Put(PutRequest { lease: id, ..key })).await;
            let renewals = 3 + life % 5 * 6;
            for _ in 0..renewals {
                sleep(RENEW_EVERY).await;
                if asker.history.epoch() != epoch || is_gone(&renew(&asker, epoch, id).await) {
                    break;
                }
            }
        }
        sleep(PACE).await;
    }
}

/// Takes the lock when it is free, writes under it, and gives it back.
pub(super) async fn hold_lock(asker: Asker) {
    for life in 1_i64.. {
        let epoch = asker.history.epoch();
        let lease = id_of(&asker, life);
        let grant = Request::LeaseGrant { id: lease, ttl_seconds: TTL_SECONDS };
        let mut goes_on = matches!(asker.ask_since(epoch, grant).await, Outcome::Answered { .. });
        for turn in 0.. {
            sleep(RENEW_EVERY / 4).await;
            if !goes_on || asker.history.epoch() != epoch {
                break;
            }
            goes_on = !is_gone(&renew(&asker, epoch, lease).await);
            if let Some(token) = acquire(&asker, epoch, lease, turn).await {
                goes_on &= use_lock(&asker, epoch, token, &format!("{lease}.{turn}")).await;
            }
        }
    }
}

/// Waits for the lock; returns the revision that created this client's key.
async fn acquire(asker: &Asker, epoch: u64, lease: i64, turn: u64) -> Option<i64> {
    let key = format!("{LOCK}held");
    let put = PutRequest { lease, ..PutRequest::of(key.clone(), format!("{lease}.{turn}")) };
    let request = guarded(0, vec![TxnOp::Put(put)]);
    let outcome = asker.ask_since(epoch, Request::Txn(request)).await;
    let Outcome::Answered { revision, reply: Reply::Txn { succeeded: true, .. } } = outcome else {
        return None;
    };
    asker.history.acquired(Acquisition {
        caller: Caller { client: asker.number, member: 0 },
        prefix: LOCK.into(),
        key: key.into(),
        create_revision: revision,
        revision,
    });
    Some(revision)
}

/// Writes under the lock and releases it; returns whether the release is certain.
async fn use_lock(asker: &Asker, epoch: u64, token: i64, name: &str) -> bool {
    for write in 0..3 {
        let put = PutRequest::of("guarded", format!("{name}.{write}"));
        asker.ask_since(epoch, Request::Txn(guarded(token, vec![TxnOp::Put(put)]))).await;
    }
    let keys = KeyRange::one(format!("{LOCK}held"));
    let delete = TxnOp::DeleteRange(DeleteRequest { keys, prev_kv: false });
    let mark = TxnOp::Put(PutRequest::of("released", name));
    let released = asker.ask_since(epoch, Request::Txn(guarded(token, vec![delete, mark]))).await;
    matches!(released, Outcome::Answered { .. })
}

/// Runs if the lock's key was created at this revision; 0: if there is none.
fn guarded(token: i64, success: Vec<TxnOp>) -> TxnRequest {
    let keys = KeyRange::one(format!("{LOCK}held"));
    let held = Compare { keys, target: Target::Create(token), result: Relation::Equal };
    TxnRequest { compares: vec![held], success, failure: Vec::new() }
}

async fn renew(asker: &Asker, epoch: u64, id: i64) -> Outcome {
    asker.ask_since(epoch, Request::LeaseKeepAlive { id }).await
}

fn is_gone(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(kvd_check::Refusal::LeaseNotFound))
}

/// A unique lease id.
fn id_of(asker: &Asker, life: i64) -> i64 {
    i64::try_from(asker.number).unwrap_or(0) * 1_000_000 + life
}

/// Follows one member's whole log, and resumes where it broke off.
pub(super) async fn witness(history: Arc<History>, member: u64, endpoint: String) {
    let Ok(client) = Client::lazy(Options::new([endpoint])) else { return };
    loop {
        let (epoch, next) = history.witness_next(member);
        let request = WatchRequest::of(member, KeyRange::all(), next);
        if let Ok(mut stream) = client.watch_stream(convert::watch(&request)).await {
            while let Ok(Ok(Some(answer))) = timeout(SILENCE, stream.next()).await {
                let (response, is_last) = wire::watch_response(answer);
                response.into_iter().for_each(|response| history.witness(epoch, member, response));
                // After a cut, it must receive everything again.
                if is_last || history.epoch() != epoch {
                    break;
                }
            }
        }
        sleep(PAUSE).await;
    }
}
