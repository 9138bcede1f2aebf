//! kvctl's own JSON, `-o json`. Unlike in etcd's JSON, keys and values are text, ids are hexadecimal strings, and every
//! field is present. Numbers that can exceed 2^53 are strings, because most JSON parsers would change them.

use kvd_client::proto::etcdserverpb::ResponseHeader;
use serde_json::{Map, Value, json};

use super::terminal;
use crate::compat::quote::base64;

/// The output for a response with these fields.
pub(crate) fn response(header: Option<ResponseHeader>, fields: Value) -> Vec<u8> {
    line(&with_header(header, fields)).into_bytes()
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

pub(crate) fn with_header(header: Option<ResponseHeader>, mut fields: Value) -> Value {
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
pub(crate) fn id(id: u64) -> String {
    format!("{id:x}")
}

/// The id of a lease, as other commands take it.
pub(crate) fn lease(id: i64) -> String {
    format!("{id:016x}")
}
