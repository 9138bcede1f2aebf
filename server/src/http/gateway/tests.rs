//! Calls that fail halfway, and messages that arrive in pieces. `tests/peers/http.rs` compares the rest with a real
//! etcd.

use std::convert::Infallible;
use std::time::Duration;

use axum::routing::post;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use kvd_member::budget::Budgets;
use kvd_member::memory::Memory;
use kvd_proto::etcdserverpb as pb;
use prost::Message;
use tower::ServiceExt;

use super::*;

/// Services that answer every call with one message and then end with this code.
fn failing(code: &'static str) -> Router {
    let answer = move || async move {
        let header = Some(pb::ResponseHeader { revision: 7, ..Default::default() });
        let message = pb::WatchResponse { header, created: true, ..Default::default() };
        let message = call::framed(&message.encode_to_vec()).unwrap();
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", code.parse().unwrap());
        trailers.insert("grpc-message", "lost%20leader".parse().unwrap());
        let frames = [Frame::data(message), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
        Body::new(StreamBody::new(stream::iter(frames)))
    };
    Router::new().route("/{service}/{method}", post(answer))
}

async fn ask(grpc: Router, path: &str, body: &'static str) -> (u16, String) {
    let request = Request::post(path).body(Body::from(body)).unwrap();
    let budgets = Arc::new(Budgets::new(Memory::ample(), Some(1 << 20), Duration::ZERO));
    let intake = Intake { budgets, bytes_max: 100, txn_parts_max: Some(1) };
    let answer = router(grpc, intake).oneshot(request).await.unwrap();
    let status = answer.status().as_u16();
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn a_stream_that_fails_ends_with_an_error() {
    let watch = r#"{"create_request":{}}"#;
    let result = "{\"result\":{\"header\":{\"revision\":\"7\"},\"created\":true}}\n";
    let error = "{\"error\":{\"code\":14,\"message\":\"lost leader\"}}\n";
    let answered = ask(failing("14"), "/v3/watch", watch).await;
    assert_eq!(answered, (200, format!("{result}{error}")));
    assert_eq!(ask(failing("0"), "/v3/watch", watch).await, (200, result.to_owned()));
    let (status, _) = ask(failing("14"), "/v3/kv/put", "{}").await;
    assert_eq!(status, 503, "one answer is told when it is whole");
}

/// The library, which converts whole messages, is the model.
#[tokio::test]
async fn a_large_answer_is_the_same_text_however_it_is_cut() {
    use pb::response_op::Response::{ResponseRange, ResponseTxn};
    let kv = |bytes| kvd_proto::mvccpb::KeyValue {
        key: "k".into(),
        value: (0..=255).cycle().take(bytes).collect(),
        lease: -1,
        ..Default::default()
    };
    let whole = answers::WHOLE_BYTES;
    let kvs = [0, 1, whole - 9, whole, whole + 1, 2 * whole, 3 * whole + 2].map(kv).to_vec();
    let range = pb::RangeResponse { header: Some(Default::default()), kvs, more: true, count: 7 };
    let op = |response| pb::ResponseOp { response: Some(response) };
    let responses = vec![op(ResponseRange(range)), op(ResponseRange(Default::default()))];
    let inner = pb::TxnResponse { header: None, succeeded: true, responses };
    let responses = vec![op(ResponseTxn(inner.clone())), op(ResponseTxn(inner))];
    let message = pb::TxnResponse { responses, ..Default::default() }.encode_to_vec();
    let expected =
        json::write(&targets()["kv/txn"].method.output(), message.clone().into(), "", "");
    let (framed, expected) = (call::framed(&message).unwrap(), expected.unwrap());
    for piece in [997, 256 << 10, framed.len()] {
        let pieces: Vec<Bytes> = framed.chunks(piece).map(|it| framed.slice_ref(it)).collect();
        let answer = move || async move {
            let ok = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
            let frames = pieces.into_iter().map(Frame::data).chain([Frame::trailers(ok)]);
            Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))))
        };
        let grpc = Router::new().route("/{service}/{method}", post(answer));
        let (status, text) = ask(grpc, "/v3/kv/txn", "{}").await;
        assert!(status == 200 && text.as_bytes() == expected, "in pieces of {piece}");
    }
}

#[tokio::test]
async fn a_body_with_too_many_objects_is_not_parsed() {
    let (status, text) =
        ask(failing("0"), "/v3/kv/txn", r#"{"success":[{},{},{},{},{},{},{}]}"#).await;
    assert!(status == 400 && text.contains("too many operations"), "{text}");
}

#[tokio::test]
async fn a_body_has_a_limit() {
    let long = "{\"key\":\"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\
                AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\"}";
    assert_eq!(ask(failing("0"), "/v3/kv/put", long).await.0, 429);
}

/// The library stops at the first error, so the depth of the rest has not been checked.
#[test]
fn a_mistake_before_a_deep_message_is_told() {
    let kind = targets()["kv/txn"].method.input();
    for levels in [2_000, 20_000] {
        let begin = r#"{"requestTxn":{"success":["#.repeat(levels);
        let json = format!(r#"{{"success":5,"success":[{begin}{}]}}"#, "]}}".repeat(levels));
        let status = json::read(&kind, json.as_bytes()).unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
    }
}

#[test]
fn messages_are_found_however_they_come_in() {
    let json = br#" {"key":"}\"{","nested":[{},{}]} {"key":"\\"}
{}x"#;
    let ends = [32, 45, 48, 49];
    for piece in 1..=json.len() {
        let (mut scan, mut begin, mut found) = (json::Scan::default(), 0, Vec::new());
        for seen in (piece..json.len()).step_by(piece).chain([json.len()]) {
            while let Some(end) = scan.end(&json[begin..seen]) {
                (scan, begin) = (json::Scan::default(), begin + end);
                found.push(begin);
            }
        }
        assert_eq!(found, ends, "in pieces of {piece}");
    }
}

/// A route whose method is unknown would answer "Not Found".
#[test]
fn every_route_is_a_call() {
    let targets = targets();
    for (route, path) in ROUTES {
        assert!(targets.contains_key(route), "{path} is no call");
    }
    assert_eq!(ROUTES.len(), 51);
}

#[test]
fn a_syntax_error_names_its_character_and_its_place() {
    let kind = targets()["kv/txn"].method.input();
    let text = |json: &str| json::read(&kind, json.as_bytes()).unwrap_err().message().to_owned();
    for (json, expected) in [
        ("nonsense", None),
        ("{\n 'a':1}", Some("'\\'' looking for beginning of object key string")),
        (r#"{"a":1,}"#, Some("'}' looking for beginning of object key string")),
        (r#"{"a"}"#, Some("'}' after object key")),
        (r#"{"a":ä}"#, Some("'ä' looking for beginning of value")),
        (r#"{"a":1 "b":2}"#, Some("'\"' after object key:value pair")),
        (r#"{"a":[1 2]}"#, Some("'2' after array element")),
        (r#"{"a":-x}"#, Some("'x' in numeric literal")),
        (r#"{"\q":1}"#, Some("'q' in string escape code")),
        (r#"{"\u123g":1}"#, Some("'g' in string escape code")),
        ("{\"\t\":1}", Some("'\\t' in string literal")),
    ] {
        assert_eq!(text(json).strip_prefix("invalid character "), expected, "{json}");
    }
}
