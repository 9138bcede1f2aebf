//! A set in one key, which clients read and write back under a lock of the Lock service.
//!
//! Some holders pause until their lease has ended. With fencing, their write then fails. Without it, their write drops
//! the elements that later holders added: no store can prevent that.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kvd_check::{
    Acquisition, Bytes, DeleteRequest, KeyRange, Outcome, PutRequest, RangeRequest, Refusal,
    Request, Revision, Target, TxnOp,
};
use kvd_proto::etcdserverpb::AuthenticateRequest;
use kvd_proto::v3lockpb::LockRequest;
use kvd_proto::v3lockpb::lock_client::LockClient;
use tonic::IntoRequest as _;

use super::keys::{Group, joined, numbers};
use super::lease::TTL_SECONDS;
use super::session::{Failure, Session, guard};
use super::set;
use crate::cluster::tenancy::{PASSWORD, USER};

/// How long a holder pauses; its lease ends meanwhile.
const PAUSE: Duration = Duration::from_secs(5);

/// This holder of each group pauses.
const PAUSING_HOLDER: u32 = 5;

/// Whether a write names the lock's key and fails without it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fencing {
    On,
    Off,
}

/// Adds an element under the lock, and then reads the set.
pub(super) async fn operate(session: &mut Session, group: &Group, fencing: Fencing) {
    // The number names both the element and the lease.
    let id = session.shared.unique();
    let invoked = session.invoke("add", format!("[{} {id}]", group.first));
    let result = add(session, group, id, fencing).await;
    session.complete(invoked, result);
    // If this fails, the lease's end releases the lock.
    let _released = session.ask(Request::LeaseRevoke { id }).await;
    set::read(session, group).await;
}

async fn add(session: &Session, group: &Group, id: i64, fencing: Fencing) -> Result<(), Failure> {
    let grant = Request::LeaseGrant { id, ttl_seconds: TTL_SECONDS };
    session.ask(grant).await.map_err(Failure::harmless)?;
    let name = if fencing == Fencing::On { "lock/fenced" } else { "lock/unfenced" };
    let (lock, token) = acquire(session, name, id).await?;
    let key = group.key(group.first);
    let before = session.get(RangeRequest::of(KeyRange::one(key.clone()))).await?;
    if group.acquisitions.fetch_add(1, Ordering::Relaxed) + 1 == PAUSING_HOLDER {
        session.shared.rest(PAUSE).await;
    }
    let elements: Vec<i64> = before.iter().flat_map(|kv| numbers(&kv.value)).chain([id]).collect();
    let guards = (fencing == Fencing::On).then(|| guard(lock, Target::Create(token)));
    let put = TxnOp::Put(PutRequest::of(key, joined(&elements, ",")));
    session.txn(guards.into_iter().collect(), vec![put]).await.map(drop)
}

/// Waits for the lock; returns its key and the revision that created the key.
async fn acquire(session: &Session, name: &str, lease: i64) -> Result<(Bytes, Revision), Failure> {
    let (recorder, caller) = (&session.shared.recorder, session.caller());
    let key = Bytes::from(format!("{name}/{lease:x}"));
    let mut request = LockRequest { name: name.to_owned().into(), lease }.into_request();
    if session.shared.orders.settings.users {
        let login = AuthenticateRequest { name: USER.to_owned(), password: PASSWORD.to_owned() };
        let token =
            session.client.authenticate(login).await.ok().and_then(|it| it.token.parse().ok());
        let token = token.ok_or_else(|| Failure::Failed("the login failed".to_owned()))?;
        request.metadata_mut().insert("token", token);
    }
    // The checker must expect what the service does: it puts the key, and may delete it if the call fails.
    let put = PutRequest { lease, ..PutRequest::of(key.clone(), "") };
    let delete = DeleteRequest { keys: KeyRange::one(key.clone()), prev_kv: false };
    let [put, delete] = [Request::Put(put), Request::DeleteRange(delete)]
        .map(|request| recorder.with(|it| it.checker.begin(it.now, caller, request)));
    // The client library might repeat the call, which would put the key twice.
    let mut service = LockClient::new(session.client.channel());
    let call = service.lock(request);
    let held = match tokio::time::timeout(session.shared.orders.settings.timeout, call).await {
        Ok(Ok(held)) => Ok(held.into_inner()),
        Ok(Err(status)) => Err(Failure::Failed(status.message().to_owned())),
        Err(_) => Err(Failure::Failed("the lock was not free in time".to_owned())),
    };
    recorder.with(|it| {
        it.checker.end(it.now, put, Outcome::Unknown);
        let kept = Outcome::Refused(Refusal::NotProposed);
        it.checker.end(it.now, delete, if held.is_ok() { kept } else { Outcome::Unknown });
    });
    let revision = held?.header.unwrap_or_default().revision;
    let own = session.get(RangeRequest::of(KeyRange::one(key.clone()))).await?.pop();
    let token =
        own.ok_or_else(|| Failure::Failed("the lease has ended".to_owned()))?.create_revision;
    let prefix = format!("{name}/").into();
    let held = Acquisition { caller, prefix, key: key.clone(), create_revision: token, revision };
    recorder.with(|it| it.checker.acquired(it.now, held));
    Ok((key, token))
}
