//! RangeStream: a range in pieces of growing size, all as of one revision.
//!
//! Together, the pieces are the answer of Range. Only the last one has the header, `more` and `count`. Only the first
//! one needs the leader. If the revision is compacted meanwhile, the stream ends with that error.
//!
//! A sorted range cannot be continued from a key. So it is read once, as Range reads it and within the same limits, and
//! only its answer is cut into pieces.
//!
//! Each piece of a range in key order is read anew, so the stream pins no View.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body::Frame;
use http_body_util::StreamBody;
use kvd_core::command::{RangeQuery, RevisionFilter, SortOrder, SortTarget};
use kvd_core::ids::Revision;
use kvd_core::outcome::Rejection;
use kvd_core::query::{EncodedKeys, Keys, MoreKeys};
use kvd_core::range::{KeyRange, key_after};
use kvd_core::view::{EncodedKvs, EncodedRange};
use kvd_member::Caller;
use kvd_member::error::{RequestError, Unavailable};
use kvd_member::node::Node;
use kvd_member::request::{Consistency, Part};
use kvd_proto::etcdserverpb as pb;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::convert::{header, kv as convert};
use crate::grpc::account::Account;
use crate::grpc::limits::{STREAM_KEYS_FIRST, STREAM_KEYS_MAX};
use crate::grpc::{messages, one_message, status};

/// Checks a request and answers it piece by piece.
pub(super) fn open(
    node: Arc<Node>,
    caller: Caller,
    account: Arc<Account>,
    request: pb::RangeRequest,
) -> Result<Body, Status> {
    let consistency = convert::consistency(request.serializable);
    // Each chunk is admitted again, but this error comes before those of the request.
    let _admitted = node.reader().admit(&caller, consistency).map_err(status::status)?;
    let query = convert::range_query(request).map_err(status::rejected)?;
    if query.filter != RevisionFilter::default() {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    let (frames, body) = mpsc::channel(1);
    // A task reads the next piece while this one is being sent. Unlike a body, it also runs while the client takes
    // nothing, so it never keeps its place in the queue of a budget.
    tokio::spawn(async move {
        let sent = pin!(send(&node, &caller, consistency, query, &frames));
        let ended = tokio::select! {
            biased;
            () = frames.closed() => return,
            ended = account.follow(sent) => ended,
        };
        let status = ended.map_or_else(status::status, |()| Status::ok(""));
        let _client_gone = frames.send(Frame::trailers(messages::trailers(&status))).await;
    });
    Ok(Body::new(StreamBody::new(ReceiverStream::new(body).map(Ok::<_, Infallible>))))
}

/// Sends all pieces.
async fn send(
    node: &Node,
    caller: &Caller,
    consistency: Consistency,
    query: RangeQuery,
    frames: &mpsc::Sender<Frame<Bytes>>,
) -> Result<(), RequestError> {
    if query.sort_target != SortTarget::Key || query.sort_order == SortOrder::Descend {
        return Box::pin(send_sorted(node, caller, consistency, query, frames)).await;
    }
    let query = RangeQuery { revision: query.revision.filter(|revision| revision.0 > 0), ..query };
    let mut next = Some(Cursor { query, consistency, keys: STREAM_KEYS_FIRST, pinned: None });
    while let Some(cursor) = next
        && let Ok(place) = frames.reserve().await
    {
        next = match piece(node, caller, &cursor).await {
            // The keys before these were much smaller.
            Err(RequestError::Rejected(Rejection::AnswerTooLarge)) if cursor.keys > 1 => {
                Some(Cursor { keys: cursor.keys.div_ceil(16), ..cursor })
            }
            read => {
                let (piece, rest) = read?;
                place.send(Frame::data(piece));
                rest
            }
        };
    }
    Ok(())
}

/// Sends the keys that Range would answer, and then a piece with the header and the counts.
async fn send_sorted(
    node: &Node,
    caller: &Caller,
    consistency: Consistency,
    query: RangeQuery,
    frames: &mpsc::Sender<Frame<Bytes>>,
) -> Result<(), RequestError> {
    let read = node.reader().admit(caller, consistency)?.read(EncodedKeys(query)).await;
    let (EncodedRange { kvs, more, count }, revision, share) = read?;
    match kvs {
        EncodedKvs::Whole(kvs) => {
            send_keys(frames, share.attach(Bytes::from(kvs).slice(EncodedKvs::ROOM..))).await;
        }
        EncodedKvs::InPieces(keys) => {
            let mut left = keys.left_bytes();
            let mut pieces =
                node.large_answers().read_pieces(caller, vec![Part::Keys(keys)], share).await?;
            while left > 0 {
                let piece = pieces.recv().await.ok_or(Unavailable::Stopped)??;
                left = left.saturating_sub(piece.len() as u64);
                send_keys(frames, piece).await;
            }
        }
    }
    let header = header(node.header(), revision);
    let last = encoded(pb::RangeResponse { header, more, count, kvs: Vec::new() })?;
    let _client_gone = frames.send(Frame::data(last)).await;
    Ok(())
}

/// Sends the encoded keys of a RangeResponse as one piece, without copying them.
async fn send_keys(frames: &mpsc::Sender<Frame<Bytes>>, keys: Bytes) {
    // The response is the only field of a piece.
    let mut field = Vec::new();
    encode_key(1, WireType::LengthDelimited, &mut field);
    encode_varint(keys.len() as u64, &mut field);
    let head = [&messages::prefix((field.len() + keys.len()) as u64)[..], &field].concat();
    for frame in [head.into(), keys] {
        let _client_gone = frames.send(Frame::data(frame)).await;
    }
}

/// Where the next piece begins.
struct Cursor {
    /// The part that is left to read. `limit` is the rest of the request's limit.
    query: RangeQuery,
    /// The consistency of the next read. After the first piece, it is always serializable.
    consistency: Consistency,
    /// Number of keys in the next piece.
    keys: u64,
    /// Known after the first piece.
    pinned: Option<Pinned>,
}

/// Values that later pieces take from the earlier ones.
#[derive(Clone, Copy)]
struct Pinned {
    /// The store's revision when the first piece was read. The header of the last piece states it.
    revision: Revision,
    /// Number of keys in the whole range.
    count: i64,
    /// Number of keys sent so far.
    sent: i64,
}

/// Reads one piece. Also returns where the next piece begins, if there is one.
async fn piece(
    node: &Node,
    caller: &Caller,
    cursor: &Cursor,
) -> Result<(Bytes, Option<Cursor>), RequestError> {
    let Cursor { consistency, keys, pinned, .. } = *cursor;
    let query = cursor.query.clone();
    let limit = query.limit.map_or(keys, |left| left.min(keys));
    let asked = RangeQuery { limit: Some(limit), ..query.clone() };
    let admitted = node.reader().admit(caller, consistency)?;
    let read = match pinned {
        None => admitted.read(Keys(asked)).await,
        Some(_) => admitted.read(MoreKeys(asked)).await,
    };
    let (answer, revision, share) = read?;
    let before = pinned.unwrap_or(Pinned { revision, count: answer.count, sent: 0 });
    let read_keys = answer.kvs.len();
    let pinned = Pinned { sent: before.sent + i64::try_from(read_keys).unwrap_or(0), ..before };
    let left = query.limit.map(|left| left.saturating_sub(read_keys as u64));
    let next_key = answer.kvs.last().map(|kv| key_after(&kv.key));
    let ended = query.count_only || left == Some(0) || pinned.sent >= pinned.count;
    let response = convert::range_response(answer);
    match next_key {
        Some(key) if !ended => {
            let keys = next_keys(keys, response.encoded_len(), node.limits().request_bytes_max);
            let query = RangeQuery {
                range: rest(query.range, key),
                revision: query.revision.or(Some(pinned.revision)),
                limit: left,
                ..query
            };
            let consistency = Consistency::Serializable;
            let next = Cursor { query, consistency, keys, pinned: Some(pinned) };
            let response = pb::RangeResponse { more: false, count: 0, ..response };
            Ok((share.attach(encoded(response)?), Some(next)))
        }
        _ => {
            let header = header(node.header(), pinned.revision);
            let more = !query.count_only && pinned.sent < pinned.count;
            let response = pb::RangeResponse { header, more, count: pinned.count, ..response };
            Ok((share.attach(encoded(response)?), None))
        }
    }
}

fn encoded(response: pb::RangeResponse) -> Result<Bytes, Rejection> {
    let response = pb::RangeStreamResponse { range_response: Some(response) };
    one_message::encode(&response).ok_or(Rejection::AnswerTooLarge)
}

/// The number of keys in the next piece: doubled after a small piece, halved after a large one.
fn next_keys(keys: u64, encoded_bytes: usize, request_bytes_max: usize) -> u64 {
    if encoded_bytes < request_bytes_max / 2 {
        (keys * 2).min(STREAM_KEYS_MAX)
    } else if encoded_bytes > request_bytes_max.saturating_mul(2) {
        (keys / 2).max(1)
    } else {
        keys
    }
}

/// The part of a range that begins at a key.
fn rest(range: KeyRange, from: Bytes) -> KeyRange {
    match range {
        // A single key has no rest.
        KeyRange::Key(key) => KeyRange::Between { start: key.clone(), end: key },
        KeyRange::Between { end, .. } => KeyRange::Between { start: from, end },
        KeyRange::From(_) => KeyRange::From(from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_grow_and_shrink() {
        assert_eq!(next_keys(10, 100, 1000), 20);
        assert_eq!(next_keys(10, 500, 1000), 10);
        assert_eq!(next_keys(10, 2000, 1000), 10);
        assert_eq!(next_keys(10, 2001, 1000), 5);
        assert_eq!(next_keys(1, 2001, 1000), 1);
        assert_eq!(next_keys(STREAM_KEYS_MAX, 0, 1000), STREAM_KEYS_MAX);
    }

    #[test]
    fn the_rest_begins_after_the_last_key() {
        let key = key_after(b"a");
        assert_eq!(key.as_ref(), b"a\0");
        let range = KeyRange::new(Bytes::from_static(b"a"), Bytes::from_static(b"c"));
        let rest_of = rest(range, key);
        assert!(!rest_of.contains(b"a") && rest_of.contains(b"a\0") && !rest_of.contains(b"c"));
        assert!(rest(KeyRange::Key(Bytes::from_static(b"a")), Bytes::new()).is_empty());
    }
}
