//! What kube-apiserver does: it changes large objects if their revision is unchanged, and lists and watches them.

use std::sync::Arc;

use kvd_check::{
    DeleteRequest, KeyRange, PutRequest, RangeRequest, Reply, Request, Revision, Target, TxnOp,
    WatchRequest,
};
use rand::RngExt as _;

use super::keys::{Group, KEYS, Lane, scalar};
use super::session::{BACKOFF, Session, guard};
use super::{register, watch};

/// Keys in one page of a list.
const PAGE: i64 = 2;

/// Reads an object, and then creates, updates or deletes it. The history has that as a compare-and-set.
pub(super) async fn operate(session: &mut Session, group: &Group) {
    let name = group.first + session.random.random_range(0..KEYS);
    let Some(before) = register::read(session, group, name).await else { return };
    let (key, id) = (group.key(name), session.shared.unique());
    let (new, ops) = if before.is_some() && session.random.random_ratio(1, 5) {
        let delete = DeleteRequest { keys: KeyRange::one(key.clone()), prev_kv: true };
        // By this put, the checker recognizes a delete whose outcome is unknown.
        let marker = PutRequest::of("marker", id.to_string());
        ("nil".to_owned(), vec![TxnOp::DeleteRange(delete), TxnOp::Put(marker)])
    } else {
        // Most objects are large enough for kvd to compress them, and to store them in files.
        let fields =
            (0..session.random.random_range(50..400)).map(|field| format!("f{field}:{id};"));
        let value = format!("{id} {}", fields.collect::<String>());
        (id.to_string(), vec![TxnOp::Put(PutRequest::of(key.clone(), value))])
    };
    let invoked = session.invoke("cas", format!("[{name} [{} {new}]]", scalar(before.as_ref())));
    let unchanged = guard(key, Target::Mod(before.map_or(0, |kv| kv.mod_revision)));
    let result = session.txn(vec![unchanged], ops).await;
    session.complete(invoked, result);
}

/// Lists all objects and watches them from there, again and again.
pub(super) async fn inform(mut session: Session, lane: Arc<Lane>) {
    let keys = KeyRange::prefix(lane.prefix.as_bytes());
    while session.shared.rest(BACKOFF).await {
        if let Some(revision) = list(&session, keys.clone()).await {
            let request = WatchRequest::of(session.caller().member, keys.clone(), revision + 1);
            watch::follow(&mut session, WatchRequest { prev_kv: true, ..request }).await;
        }
    }
}

/// Reads all pages at the revision of the first one, and returns that revision.
async fn list(session: &Session, keys: KeyRange) -> Option<Revision> {
    let mut page = RangeRequest { limit: PAGE, ..RangeRequest::of(keys) };
    loop {
        let (header, reply) = session.ask(Request::Range(page.clone())).await.ok()?;
        let Reply::Range(reply) = reply else { return None };
        if page.revision == 0 {
            page.revision = header;
        }
        match reply.kvs.last() {
            Some(last) if reply.more => page.keys.key = [&last.key[..], &[0]].concat().into(),
            _ => return Some(page.revision),
        }
    }
}
