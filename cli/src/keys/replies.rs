//! Prints the responses about keys. They share this file, because a transaction contains the others.
//!
//! Each message is described once, as a list of [`Field`]s. etcdctl's JSON, the fields format and kvctl's own JSON are
//! three walks over such a list.

use kvd_client::proto::etcdserverpb::response_op::Response;
use kvd_client::proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
    WatchResponse,
};
use kvd_client::proto::mvccpb::{Event, KeyValue};
use prost::Message as _;
use serde_json::{Map, Value, json};

use crate::output::fields::Fields;
use crate::output::json::{Object, array};
use crate::output::{Format, Printer, REFUSED, Shown, line, own_json};

/// A response about keys.
#[derive(Clone, Copy)]
pub(super) enum Reply<'a> {
    Get { response: &'a RangeResponse, values_only: bool },
    Put(&'a PutResponse),
    Delete(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
}

/// A field's name in both kinds of JSON, its name in the fields format, and its value. For keys, the second name is
/// put before the names of their fields.
struct Field<'a>(&'static str, &'static str, Content<'a>);

enum Content<'a> {
    Number(i64),
    Flag(bool),
    Bytes(&'a [u8]),
    Lease(i64),
    Pair(Option<&'a KeyValue>),
    Pairs(&'a [KeyValue]),
    Responses(&'a [ResponseOp]),
}

impl<'a> Reply<'a> {
    pub(super) fn print(self, printer: Printer) -> Vec<u8> {
        match printer.format {
            Format::Simple => self.simple(printer.shown()),
            Format::Fields => self.fields(&mut Fields::new(printer)).end(),
            Format::Json => self.json().line(),
            Format::Own => {
                let (header, message) = self.message();
                own_json::response(header, own(&message))
            }
            Format::Protobuf => match self {
                Self::Get { response, .. } => response.encode_to_vec(),
                Self::Put(response) => response.encode_to_vec(),
                Self::Delete(response) => response.encode_to_vec(),
                Self::Txn(response) => response.encode_to_vec(),
            },
            Format::Table => REFUSED,
        }
    }

    /// The response to an operation of a transaction, with its names in etcdctl's JSON and in kvctl's own.
    fn of(operation: &'a ResponseOp) -> Option<(Self, &'static str, &'static str)> {
        Some(match operation.response.as_ref()? {
            Response::ResponseRange(response) => {
                (Self::Get { response, values_only: false }, "response_range", "get")
            }
            Response::ResponsePut(it) => (Self::Put(it), "response_put", "put"),
            Response::ResponseDeleteRange(it) => (Self::Delete(it), "response_delete_range", "del"),
            Response::ResponseTxn(it) => (Self::Txn(it), "response_txn", "txn"),
        })
    }

    /// The header, and the other fields in the order of the message.
    fn message(self) -> (Option<ResponseHeader>, Vec<Field<'a>>) {
        match self {
            Self::Get { response, .. } => {
                let kvs = Field("kvs", "", Content::Pairs(&response.kvs));
                let more = Field("more", "More", Content::Flag(response.more));
                let count = Field("count", "Count", Content::Number(response.count));
                (response.header, vec![kvs, more, count])
            }
            Self::Put(response) => {
                let previous = Field("prev_kv", "Prev", Content::Pair(response.prev_kv.as_ref()));
                (response.header, vec![previous])
            }
            Self::Delete(response) => {
                let deleted = Field("deleted", "Deleted", Content::Number(response.deleted));
                let previous = Field("prev_kvs", "Prev", Content::Pairs(&response.prev_kvs));
                (response.header, vec![deleted, previous])
            }
            Self::Txn(response) => {
                let succeeded = Field("succeeded", "Succeeded", Content::Flag(response.succeeded));
                let responses = Field("responses", "", Content::Responses(&response.responses));
                (response.header, vec![succeeded, responses])
            }
        }
    }

    fn simple(self, shown: Shown) -> Vec<u8> {
        match self {
            Self::Get { response, values_only: true } => {
                let values: Vec<_> =
                    response.kvs.iter().map(|kv| line(shown.value(&kv.value))).collect();
                values.concat()
            }
            Self::Get { response, values_only: false } => lines(shown, &response.kvs),
            Self::Put(response) => [line("OK"), lines(shown, &response.prev_kv)].concat(),
            Self::Delete(response) => {
                [line(response.deleted.to_string()), lines(shown, &response.prev_kvs)].concat()
            }
            Self::Txn(response) => {
                let mut text = line(if response.succeeded { "SUCCESS" } else { "FAILURE" });
                for operation in &response.responses {
                    text.push(b'\n');
                    if let Some((reply, ..)) = Self::of(operation) {
                        text.extend(reply.simple(shown));
                    }
                }
                text
            }
        }
    }

    fn json(self) -> Object {
        let (header, message) = self.message();
        json(Object::response(header), &message)
    }

    fn fields(self, out: &mut Fields) -> &mut Fields {
        let (header, message) = self.message();
        fields(out.header(header), "", &message)
    }
}

fn pair(kv: &KeyValue) -> [Field<'_>; 6] {
    [
        Field("key", "Key", Content::Bytes(&kv.key)),
        Field("create_revision", "CreateRevision", Content::Number(kv.create_revision)),
        Field("mod_revision", "ModRevision", Content::Number(kv.mod_revision)),
        Field("version", "Version", Content::Number(kv.version)),
        Field("value", "Value", Content::Bytes(&kv.value)),
        Field("lease", "Lease", Content::Lease(kv.lease)),
    ]
}

/// The key before and after an event, in the order of the simple format and the fields format.
fn states(event: &Event) -> [Field<'_>; 2] {
    [
        Field("prev_kv", "Prev", Content::Pair(event.prev_kv.as_ref())),
        Field("kv", "", Content::Pair(event.kv.as_ref())),
    ]
}

/// Keys in the simple format: a line for each key, and one for its value.
fn lines<'a>(shown: Shown, kvs: impl IntoIterator<Item = &'a KeyValue>) -> Vec<u8> {
    let mut text = Vec::new();
    for part in kvs.into_iter().flat_map(|kv| [shown.key(&kv.key), shown.value(&kv.value)]) {
        text.extend(part);
        text.push(b'\n');
    }
    text
}

fn json(object: Object, message: &[Field<'_>]) -> Object {
    let operation = |operation| {
        let inner =
            Reply::of(operation).map(|(reply, name, _)| Object::new().raw(name, reply.json()));
        Object::new().raw("Response", inner.map_or("null".to_owned(), |inner| inner.to_string()))
    };
    message.iter().fold(object, |object, Field(name, _, content)| match *content {
        Content::Number(number) | Content::Lease(number) => object.int(name, number),
        Content::Flag(flag) => object.flag(name, flag),
        Content::Bytes(bytes) => object.bytes(name, bytes),
        Content::Pair(kv) => object.object(name, kv.map(json_pair)),
        Content::Pairs(kvs) => object.list(name, kvs.iter().map(json_pair)),
        Content::Responses(all) => object.list(name, all.iter().map(operation)),
    })
}

fn json_pair(kv: &KeyValue) -> Object {
    json(Object::new(), &pair(kv))
}

fn fields<'a>(out: &'a mut Fields, prefix: &str, message: &[Field<'_>]) -> &'a mut Fields {
    out.each(message, |out, Field(_, name, content)| {
        let name = &format!("{prefix}{name}");
        match *content {
            Content::Number(number) => out.field(name, number),
            Content::Flag(flag) => out.field(name, flag),
            Content::Bytes(bytes) => out.text(name, bytes),
            Content::Lease(id) => out.lease(name, id),
            Content::Pair(kv) => out.each(kv.as_slice(), |out, kv| fields(out, name, &pair(kv))),
            Content::Pairs(kvs) => out.each(kvs, |out, kv| fields(out, name, &pair(kv))),
            Content::Responses(all) => {
                all.iter().filter_map(Reply::of).fold(out, |out, (reply, ..)| reply.fields(out))
            }
        }
    })
}

fn own(message: &[Field<'_>]) -> Value {
    let operation = |operation| {
        Reply::of(operation).map(|(reply, _, name)| json!({ name: own(&reply.message().1) }))
    };
    let mut object = Map::new();
    for Field(name, _, content) in message {
        let value: Value = match *content {
            Content::Number(number) => number.into(),
            Content::Flag(flag) => flag.into(),
            // The name depends on whether the bytes are text.
            Content::Bytes(bytes) => {
                object.extend(own_json::object([(*name, bytes)]));
                continue;
            }
            Content::Lease(id) => (id != 0).then(|| own_json::lease(id)).into(),
            Content::Pair(kv) => kv.map(|kv| own(&pair(kv))).into(),
            Content::Pairs(kvs) => kvs.iter().map(|kv| own(&pair(kv))).collect(),
            Content::Responses(all) => all.iter().map(operation).collect(),
        };
        object.insert((*name).to_owned(), value);
    }
    object.into()
}

/// The output for a response of a watch.
pub(super) fn watch(printer: Printer, response: &WatchResponse) -> Vec<u8> {
    let events = &response.events;
    match printer.format {
        Format::Simple => {
            let event = |event: &Event| {
                let states = lines(printer.shown(), event.prev_kv.iter().chain(&event.kv));
                [line(event.r#type().as_str_name()), states]
            };
            events.iter().flat_map(event).collect::<Vec<_>>().concat()
        }
        Format::Fields => Fields::new(printer)
            .header(response.header)
            .each(events, |out, event| {
                fields(out.field("Type", event.r#type().as_str_name()), "", &states(event))
            })
            .end(),
        Format::Json => json_watch(response).line(),
        Format::Own => own_watch(response).into_bytes(),
        // etcdctl knows neither the watch's id nor the server's reason.
        Format::Protobuf => WatchResponse {
            header: Some(response.header.unwrap_or_default()),
            watch_id: 0,
            cancel_reason: String::new(),
            fragment: false,
            ..response.clone()
        }
        .encode_to_vec(),
        Format::Table => REFUSED,
    }
}

fn json_watch(response: &WatchResponse) -> Object {
    let event = |event: &Event| {
        let [before, after] = states(event);
        json(Object::new().int("type", event.r#type), &[after, before])
    };
    // A response without a header was not sent by a server.
    let events = match response.header {
        Some(_) => array(response.events.iter().map(event)),
        None => "null".to_owned(),
    };
    Object::new()
        .raw("Header", Object::header(response.header))
        .raw("Events", events)
        .raw("CompactRevision", response.compact_revision)
        .raw("Canceled", response.canceled)
        .raw("Created", response.created)
}

/// One line for each event, so that a reader needs no more than the line.
fn own_watch(response: &WatchResponse) -> String {
    let revision = response.header.unwrap_or_default().revision;
    if response.canceled {
        let compacted = response.compact_revision;
        return own_json::line(&json!({ "type": "CANCELED", "compact_revision": compacted }));
    }
    if response.events.is_empty() {
        return own_json::line(&json!({ "type": "PROGRESS", "revision": revision }));
    }
    response.events.iter().map(own_event).collect()
}

/// A line of kvctl's own JSON for the change of a key. A deletion has a key and a revision only.
pub(super) fn own_event(event: &Event) -> String {
    let mut object = own(&states(event));
    object["type"] = event.r#type().as_str_name().into();
    own_json::line(&object)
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
        assert_eq!(own_json::line(&own(&pair(&kv))), expected);
    }

    #[test]
    fn every_event_has_a_line() {
        let event = Event { kv: Some(KeyValue::default()), ..Event::default() };
        let response = WatchResponse { events: vec![event; 2], ..WatchResponse::default() };
        assert_eq!(own_watch(&response).lines().count(), 2);
        assert_eq!(
            own_watch(&WatchResponse::default()),
            "{\"revision\":0,\"type\":\"PROGRESS\"}\n"
        );
    }

    #[test]
    fn zero_values_are_left_out() {
        let kv = KeyValue { key: "a".into(), mod_revision: 2, ..KeyValue::default() };
        assert_eq!(json_pair(&kv).to_string(), r#"{"key":"YQ==","mod_revision":2}"#);
        assert_eq!(
            Reply::Get { response: &RangeResponse::default(), values_only: false }
                .json()
                .to_string(),
            "{}"
        );
    }
}
