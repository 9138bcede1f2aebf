//! Puts that happen only if a condition on the key holds.

use kvd_client::proto::etcdserverpb::response_op::Response;
use kvd_client::proto::etcdserverpb::{PutRequest, PutResponse, TxnRequest};
use kvd_client::proto::mvccpb::KeyValue;
use kvd_client::{Compare, Op, Txn};
use prost::Message as _;

use crate::failure::Failure;
use crate::global::Global;

/// The result of a guarded put.
pub(super) enum Guarded {
    Written(PutResponse),
    /// The condition did not hold, so nothing was written. Contains the key as it is, if it exists.
    Refused(Option<KeyValue>),
}

/// Writes the key if the condition holds.
pub(super) async fn put(
    global: &Global,
    condition: Compare,
    request: PutRequest,
) -> Result<Guarded, Failure> {
    let key = request.key.clone();
    let txn = Txn::new().when(condition).then(request.into()).otherwise(Op::get(key));
    let txn = TxnRequest::from(txn);
    let (writer, size) = (global.writer().await?, txn.encoded_len());
    let answer = writer.txn(txn).await;
    let mut answer = answer.map_err(|error| Failure::of_write(error, size))?;
    let header = answer.header;
    let response = answer.responses.pop().and_then(|op| op.response);
    Ok(match response {
        Some(Response::ResponsePut(put)) => Guarded::Written(PutResponse { header, ..put }),
        Some(Response::ResponseRange(mut found)) => Guarded::Refused(found.kvs.pop()),
        _ => return Err(Failure::error("the server's answer does not fit the request")),
    })
}
