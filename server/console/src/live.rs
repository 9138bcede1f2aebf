//! The changes under a prefix while they happen: a watch of the viewer, as lines of JSON for the script.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use kvd_proto::etcdserverpb::watch_client::WatchClient;
use kvd_proto::etcdserverpb::watch_request::RequestUnion;
use kvd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kvd_proto::mvccpb::event::EventType;
use serde_json::{Value, json};
use tonic::Status;

use crate::api::RESPONSE_BYTES_MAX;
use crate::link::{Query, link};
use crate::page::Console;
use crate::trouble::{Trouble, in_time};
use crate::{units, value};

/// The events of one response that become rows; the page keeps no more. Earlier ones are only counted.
const ROWS_MAX: usize = 100;

/// Answers with one line for each response of the watch.
pub(crate) async fn changes(State(console): State<Arc<Console>>, request: Parts) -> Response {
    let query = Query::parse(request.uri.query().unwrap_or_default());
    let (key, range_end) = range(&query.bytes("prefix"));
    let start_revision = query.text("from").parse().unwrap_or(0);
    let create =
        WatchCreateRequest { key, range_end, start_revision, fragment: true, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let watch = in_time(async {
        let client = WatchClient::new(console.viewer(&request)?);
        let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
        Ok(client.watch(stream::iter([create])).await?.into_inner())
    });
    match watch.await {
        Ok(responses) => {
            let lines = responses.map(|it| Ok::<_, Infallible>(format!("{}\n", line(it))));
            ([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response()
        }
        Err(trouble) => (trouble.status(), trouble.text().to_owned()).into_response(),
    }
}

/// The keys with a prefix, in etcd's notation.
pub(crate) fn range(prefix: &Bytes) -> (Bytes, Bytes) {
    let all = Bytes::from_static(b"\0");
    let end = prefix
        .iter()
        .rposition(|byte| *byte < 0xff)
        .map(|last| [&prefix[..last], &[prefix[last] + 1]].concat().into());
    (if prefix.is_empty() { all.clone() } else { prefix.clone() }, end.unwrap_or(all))
}

fn line(response: Result<WatchResponse, Status>) -> Value {
    let response = match response {
        Ok(response) if response.compact_revision > 0 => {
            return json!({ "end": "The changes that were missed are compacted.", "is_compacted": true });
        }
        Ok(response) if response.canceled => return json!({ "end": response.cancel_reason }),
        Ok(response) if response.created => {
            let first = response.header.unwrap_or_default().revision + 1;
            return json!({ "first": first.to_string() });
        }
        Ok(response) => response,
        Err(status) => return json!({ "end": Trouble::from(status).text() }),
    };
    let shown = &response.events[response.events.len().saturating_sub(ROWS_MAX)..];
    let rows = shown.iter().filter_map(|event| {
        let (kv, is_put) = (event.kv.as_ref()?, event.r#type() == EventType::Put);
        Some(json!({
            "revision": kv.mod_revision.to_string(),
            "kind": if is_put { "put" } else { "delete" },
            "key": units::key(&kv.key),
            "link": link("key", &[("key", &kv.key), ("at", kv.mod_revision.to_string().as_bytes())]),
            "value": value::preview(&kv.key, &kv.value),
        }))
    });
    // After a break between two fragments, their revision is shown again instead of in part.
    let last = shown.last().and_then(|event| event.kv.as_ref());
    let next = last.map(|kv| (kv.mod_revision + i64::from(!response.fragment)).to_string());
    json!({ "count": response.events.len(), "rows": rows.collect::<Vec<_>>(), "next": next })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_a_range() {
        let of = |prefix: &'static [u8]| <[Bytes; 2]>::from(range(&Bytes::from_static(prefix)));
        assert_eq!(of(b"a/"), [&b"a/"[..], b"a0"]);
        assert_eq!(of(b"a\xff"), [&b"a\xff"[..], b"b"]);
        assert_eq!(of(b"\xff"), [&b"\xff"[..], b"\0"]);
        assert_eq!(of(b""), [&b"\0"[..], b"\0"]);
    }
}
