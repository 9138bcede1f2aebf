//! A set whose elements are keys below one prefix.

use kvd_check::{KeyRange, PutRequest, Request};
use rand::RngExt as _;

use super::keys::{Group, joined, numbers};
use super::session::Session;

/// Adds an element, or reads all.
pub(super) async fn operate(session: &mut Session, group: &Group) {
    if session.random.random() {
        return read(session, group).await;
    }
    let element = session.shared.unique();
    let invoked = session.invoke("add", format!("[{} {element}]", group.first));
    let put = PutRequest::of(group.key(element), element.to_string());
    let result = session.ask(Request::Put(put)).await;
    session.complete(invoked, result);
}

/// Reads the elements in all values of the group.
pub(super) async fn read(session: &mut Session, group: &Group) {
    let invoked = session.invoke("read", format!("[{} nil]", group.first));
    let result = session.get(session.read_of(KeyRange::prefix(group.prefix.as_bytes()))).await;
    let result = result.map(|kvs| {
        let elements: Vec<i64> = kvs.iter().flat_map(|kv| numbers(&kv.value)).collect();
        format!("[{} #{{{}}}]", group.first, joined(&elements, " "))
    });
    session.complete_with(invoked, result);
}
