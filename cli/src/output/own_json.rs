//! kvctl's own JSON, `-o json`. Unlike in etcd's JSON, keys and values are text, ids are hexadecimal strings, and every
//! field is present. Numbers that can exceed 2^53 are strings, because most JSON parsers would change them.

use kvd_client::proto::authpb::Permission;
use kvd_client::proto::etcdserverpb::response_op::Response;
use kvd_client::proto::etcdserverpb::{
    DeleteRangeResponse, Member, PutResponse, RangeResponse, ResponseHeader, ResponseOp,
    TxnResponse, WatchResponse,
};
use kvd_client::proto::mvccpb::{Event, KeyValue};
use serde_json::{Map, Value, json};

use super::{AuthReply, EndpointHash, EndpointStatus, Reply, terminal};
use crate::compat::quote::base64;

pub(super) fn print(reply: &Reply) -> String {
    let (header, fields) = match reply {
        Reply::Get { response, .. } => (response.header, range(response)),
        Reply::Put(response) => (response.header, put(response)),
        Reply::Delete(response) => (response.header, delete(response)),
        Reply::Txn(response) => (response.header, txn(response)),
        Reply::LeaseGrant(it) => (it.header, json!({ "id": lease(it.id), "ttl": it.ttl })),
        Reply::LeaseRevoke { id, response } => (response.header, json!({ "id": lease(*id) })),
        Reply::LeaseTimeToLive { response: it, .. } => {
            let keys: Vec<_> = it.keys.iter().map(|key| object([("key", key)])).collect();
            let (id, ttl) = (lease(it.id), it.ttl);
            (
                it.header,
                json!({ "id": id, "ttl": ttl, "granted_ttl": it.granted_ttl, "keys": keys }),
            )
        }
        Reply::LeaseList(it) => {
            let leases: Vec<_> = it.leases.iter().map(|it| lease(it.id)).collect();
            (it.header, json!({ "leases": leases }))
        }
        Reply::LeaseKeepAlive(it) => (it.header, json!({ "id": lease(it.id), "ttl": it.ttl })),
        Reply::Watch(response) => return watch(response),
        Reply::Members(list) | Reply::MemberChange { members: list, .. } => {
            (list.header, json!({ "members": members(&list.members) }))
        }
        Reply::MemberAdd { response: it, .. } => {
            let added = it.member.as_ref().map(member);
            (it.header, json!({ "member": added, "members": members(&it.members) }))
        }
        Reply::Leader { from, to, response } => {
            (response.header, json!({ "from": id(*from), "to": id(*to) }))
        }
        Reply::Alarms(it) => {
            let alarms = it.alarms.iter().map(|alarm| {
                json!({ "member_id": id(alarm.member_id), "alarm": alarm.alarm().as_str_name() })
            });
            (it.header, json!({ "alarms": alarms.collect::<Vec<_>>() }))
        }
        Reply::Auth(reply) => (reply.header, auth(reply)),
        Reply::Downgrade { response, .. } => {
            (response.header, json!({ "version": response.version }))
        }
        Reply::Statuses(list) => return line(&list.iter().map(status).collect()),
        Reply::Hashes(list) => return line(&list.iter().map(hash).collect()),
        // These have neither keys nor numeric ids.
        Reply::Healths(_)
        | Reply::Progress(_)
        | Reply::Backups(_)
        | Reply::Verified(_)
        | Reply::Snapshot { .. }
        | Reply::FileHash(_) => {
            return super::json::print(reply, false);
        }
    };
    line(&with_header(header, fields))
}

/// A line with a JSON value. Control characters that JSON allows in strings are escaped too, because a terminal may
/// obey them.
pub(crate) fn line(value: &Value) -> String {
    terminal::json(terminal::escape_json(&format!("{value}\n"), char::is_control))
}

/// An object of bytes: a field `name` with text, or `name_b64` if the bytes are not UTF-8.
pub(crate) fn object<'a, B: AsRef<[u8]> + 'a>(
    fields: impl IntoIterator<Item = (&'a str, B)>,
) -> Map<String, Value> {
    let field = |(name, bytes): (&str, B)| match str::from_utf8(bytes.as_ref()) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_b64"), base64(bytes.as_ref()).into()),
    };
    fields.into_iter().map(field).collect()
}

/// A key with its value.
pub(crate) fn pair(kv: &KeyValue) -> Value {
    let mut pair = object([("key", &kv.key), ("value", &kv.value)]);
    pair.insert("create_revision".to_owned(), kv.create_revision.into());
    pair.insert("mod_revision".to_owned(), kv.mod_revision.into());
    pair.insert("version".to_owned(), kv.version.into());
    pair.insert("lease".to_owned(), (kv.lease != 0).then(|| lease(kv.lease)).into());
    pair.into()
}

/// A change of a key. A deletion has a key and a revision only.
pub(crate) fn event(event: &Event) -> Value {
    json!({
        "type": event.r#type().as_str_name(),
        "kv": event.kv.as_ref().map(pair),
        "prev_kv": event.prev_kv.as_ref().map(pair),
    })
}

/// One line for each event, so that a reader needs no more than the line.
fn watch(response: &WatchResponse) -> String {
    let revision = response.header.unwrap_or_default().revision;
    if response.canceled {
        let compacted = response.compact_revision;
        return line(&json!({ "type": "CANCELED", "compact_revision": compacted }));
    }
    if response.events.is_empty() {
        return line(&json!({ "type": "PROGRESS", "revision": revision }));
    }
    response.events.iter().map(|it| line(&event(it))).collect()
}

fn range(response: &RangeResponse) -> Value {
    let kvs: Vec<_> = response.kvs.iter().map(pair).collect();
    json!({ "kvs": kvs, "more": response.more, "count": response.count })
}

fn put(response: &PutResponse) -> Value {
    json!({ "prev_kv": response.prev_kv.as_ref().map(pair) })
}

fn delete(response: &DeleteRangeResponse) -> Value {
    let prev_kvs: Vec<_> = response.prev_kvs.iter().map(pair).collect();
    json!({ "deleted": response.deleted, "prev_kvs": prev_kvs })
}

fn txn(response: &TxnResponse) -> Value {
    let operation = |operation: &ResponseOp| match &operation.response {
        Some(Response::ResponseRange(it)) => json!({ "get": range(it) }),
        Some(Response::ResponsePut(it)) => json!({ "put": put(it) }),
        Some(Response::ResponseDeleteRange(it)) => json!({ "del": delete(it) }),
        Some(Response::ResponseTxn(it)) => json!({ "txn": txn(it) }),
        None => Value::Null,
    };
    let responses: Vec<_> = response.responses.iter().map(operation).collect();
    json!({ "succeeded": response.succeeded, "responses": responses })
}

fn auth(reply: &AuthReply) -> Value {
    let permission = |permission: &Permission| {
        let mut object = object([("key", &permission.key), ("range_end", &permission.range_end)]);
        object.insert("type".to_owned(), permission.perm_type().as_str_name().into());
        Value::from(object)
    };
    let fields = reply.fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
    let mut fields: Map<_, _> = fields.collect();
    if !reply.permissions.is_empty() {
        fields.insert("perm".to_owned(), reply.permissions.iter().map(permission).collect());
    }
    fields.into()
}

fn members(members: &[Member]) -> Vec<Value> {
    members.iter().map(member).collect()
}

fn member(member: &Member) -> Value {
    json!({
        "id": id(member.id),
        "name": member.name,
        "peer_urls": member.peer_ur_ls,
        "client_urls": member.client_ur_ls,
        "is_learner": member.is_learner,
    })
}

fn status(EndpointStatus { endpoint, status, topology }: &EndpointStatus) -> Value {
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let fields = json!({
        "endpoint": endpoint,
        "version": status.version,
        "storage_version": status.storage_version,
        "db_size": status.db_size,
        "db_size_in_use": status.db_size_in_use,
        // Operators set it to the greatest number for "no limit".
        "db_size_quota": status.db_size_quota.to_string(),
        "leader": id(status.leader),
        "is_learner": status.is_learner,
        "raft_term": status.raft_term,
        "raft_index": status.raft_index,
        "raft_applied_index": status.raft_applied_index,
        "errors": status.errors,
        "downgrade_enabled": downgrade.enabled,
        "downgrade_target_version": downgrade.target_version,
        "topology": topology,
    });
    with_header(status.header, fields)
}

fn hash(EndpointHash { endpoint, hash }: &EndpointHash) -> Value {
    let fields = json!({
        "endpoint": endpoint,
        "hash": hash.hash,
        "hash_revision": hash.hash_revision,
        "compact_revision": hash.compact_revision,
    });
    with_header(hash.header, fields)
}

fn with_header(header: Option<ResponseHeader>, mut fields: Value) -> Value {
    let header = header.unwrap_or_default();
    fields["header"] = json!({
        "cluster_id": id(header.cluster_id),
        "member_id": id(header.member_id),
        "revision": header.revision,
        "raft_term": header.raft_term,
    });
    fields
}

/// The id of a member or a cluster, as other commands take it.
fn id(id: u64) -> String {
    format!("{id:x}")
}

/// The id of a lease, as other commands take it.
fn lease(id: i64) -> String {
    format!("{id:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_text_if_they_can_be() {
        let kv = KeyValue {
            key: "é\u{9b}".into(),
            value: vec![0xff, 0].into(),
            lease: i64::MAX,
            ..KeyValue::default()
        };
        let expected = concat!(
            r#"{"create_revision":0,"key":"é\u009b","lease":"7fffffffffffffff","#,
            r#""mod_revision":0,"value_b64":"/wA=","version":0}"#,
            "\n"
        );
        assert_eq!(line(&pair(&kv)), expected);
    }

    #[test]
    fn every_event_has_a_line() {
        let event = Event { kv: Some(KeyValue::default()), ..Event::default() };
        let response = WatchResponse { events: vec![event; 2], ..WatchResponse::default() };
        assert_eq!(watch(&response).lines().count(), 2);
        assert_eq!(watch(&WatchResponse::default()), "{\"revision\":0,\"type\":\"PROGRESS\"}\n");
    }
}
