//! Decodes the requests of the KV service, and encodes its answers.
//!
//! Almost all calls are for this service. The generated server would copy each message and allocate a dozen times for
//! each call, and it would encode the keys of a range again. So it is written by hand, with the same paths and messages.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use kvd_core::outcome::Rejection;
use kvd_member::Caller;
use kvd_member::budget::Share;
use kvd_proto::etcdserverpb as pb;
use prost::Message;
use tonic::Status;

use super::convert::kv::is_read_only;
use super::kv::KvService;
use crate::grpc::one_message::OneMessage;
use crate::grpc::{request_id, status};

/// The service's name.
pub(super) const NAME: &str = "etcdserverpb.KV";

/// Answers a call of one method. Each has one request.
pub(super) async fn answer(
    kv: &KvService,
    method: &str,
    mut caller: Caller,
    headers: &HeaderMap,
    message: Bytes,
) -> Result<Response, Status> {
    match method {
        "Range" => {
            let keys = kv.range(&caller, decode(message)?).await?;
            Ok(respond(HeaderMap::new(), keys.into_body(kv.node(), &caller).await?))
        }
        "Put" => {
            caller.request_id = request_id::of(headers)?;
            kv.put(&caller, decode(message)?).await.and_then(encode)
        }
        "Txn" => {
            let txn: pb::TxnRequest = decode(message)?;
            if !is_read_only(&txn) {
                caller.request_id = request_id::of(headers)?;
            }
            kv.txn(&caller, txn).await.and_then(encode)
        }
        "DeleteRange" => {
            caller.request_id = request_id::of(headers)?;
            kv.delete_range(&caller, decode(message)?).await.and_then(encode)
        }
        "Compact" => {
            caller.request_id = request_id::of(headers)?;
            // Boxed, so that the future of each call stays small.
            Box::pin(kv.compact(&caller, decode(message)?)).await.and_then(encode)
        }
        "RangeStream" => Ok(respond(HeaderMap::new(), kv.range_stream(caller, decode(message)?)?)),
        _ => Err(Status::unimplemented(format!("unknown method {method} for service {NAME}"))),
    }
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

fn encode((answer, share): (tonic::Response<impl Message>, Share)) -> Result<Response, Status> {
    let (metadata, message, _extensions) = answer.into_parts();
    let too_large = || status::rejected(Rejection::AnswerTooLarge);
    let body = OneMessage::of(&message).ok_or_else(too_large)?;
    Ok(respond(metadata.into_headers(), Body::new(body.counted(share))))
}

fn respond(mut headers: HeaderMap, body: Body) -> Response {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut response = Response::new(body);
    *response.headers_mut() = headers;
    response
}
