//! The messages of a gRPC call.
//!
//! - However the bytes are split, the reader gives what a plain parser of the whole body gives.
//! - No message is longer than the limit, before or after decompression.
//! - No transaction passes with more comparisons and operations than the limit.

use std::convert::Infallible;
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use futures_util::stream;
use http::{HeaderMap, HeaderValue};
use kvd::grpc::request_message::{Incoming, Intake};
use kvd_member::budget::Budgets;
use kvd_member::memory::Memory;
use kvd_proto::etcdserverpb::request_op::Request;
use kvd_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use prost::Message as _;
use tonic::Code;

use crate::input::{Input, chunks, seed};

/// Bits of the mode. With `PARTS`, each part is a message for [`frame`]; otherwise the input is the body.
const PARTS: u8 = 1;
const GZIP: u8 = 2;
const TXN: u8 = 4;

/// A little more than the size up to which the reader takes a shorter way.
const BYTES_MAX: usize = 20 << 10;
const TXN_PARTS_MAX: usize = 7;

/// The next message; `None` at the end of the body.
type Next = Result<Option<Bytes>, Code>;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let op = |request| RequestOp { request: Some(request) };
    let put = op(Request::RequestPut(PutRequest { key: "k".into(), ..Default::default() }));
    let compare = vec![Compare::default(); 2];
    let inner = TxnRequest { compare, failure: vec![put.clone()], ..Default::default() };
    let success = vec![put, op(Request::RequestTxn(inner)), RequestOp::default()];
    let txn = TxnRequest { success, ..Default::default() }.encode_to_vec();
    let plain = [vec![0, 0], [&[0, 0], &*txn].concat()];
    let packed = [[&[1, 0], &*txn].concat(), [&[2, 0], &*txn].concat()];
    let large = [0, 2].map(|members| [&[members, 18][..], b"a"].concat());
    let mut seeds = Vec::new();
    for (mode, parts) in [(TXN, plain), (GZIP | TXN, packed), (GZIP, large)] {
        seeds.push(seed(mode | PARTS, &parts));
        seeds.push(seed(mode, [frame(&parts[1])]));
    }
    seeds
}

pub(crate) fn check(input: Input<'_>) -> bool {
    let body: Vec<u8> = match input.mode & PARTS {
        0 => input.bytes.to_vec(),
        _ => input.parts().take(4).flat_map(frame).collect(),
    };
    let (is_gzip, is_txn) = (input.mode & GZIP != 0, input.mode & TXN != 0);
    let mut headers = HeaderMap::new();
    if is_gzip {
        headers.insert("grpc-encoding", HeaderValue::from_static("gzip"));
    }
    let budgets = Arc::new(Budgets::new(Memory::ample(), Some(1 << 20), Duration::ZERO));
    let intake =
        Intake { budgets, bytes_max: BYTES_MAX, txn_parts_max: is_txn.then_some(TXN_PARTS_MAX) };
    let chunks: Vec<Result<Bytes, Infallible>> =
        chunks(&body, input.chunking).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
    let chunks = axum::body::Body::from_stream(stream::iter(chunks));
    let mut incoming = Incoming::new(intake, &kvd_member::Caller::OWN, &headers, chunks)
        .expect("gzip is supported");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let (runtime, mut rest) = (runtime.expect("a runtime starts"), &body[..]);
    loop {
        let found = runtime.block_on(incoming.next()).map_err(|status| status.code());
        let found = found.map(|next| next.map(|(message, _share)| message));
        let expected = parse(&mut rest, is_gzip);
        // The count includes unknown fields, so it may be higher than the decoder's.
        if is_txn && found == Err(Code::InvalidArgument) && matches!(expected, Ok(Some(_))) {
            return false;
        }
        assert_eq!(found, expected);
        let Ok(Some(message)) = found else { return found.is_ok() };
        if is_txn && let Ok(txn) = TxnRequest::decode(message) {
            assert!(txn_parts(&txn) <= TXN_PARTS_MAX, "{txn:?}");
        }
    }
}

fn parse(body: &mut &[u8], is_gzip: bool) -> Next {
    let Ok(flag) = body.try_get_u8() else { return Ok(None) };
    let length = body.try_get_u32().ok().filter(|_| flag == 0 || flag == 1 && is_gzip);
    let length = length.ok_or(Code::Internal)? as usize;
    if length > BYTES_MAX {
        return Err(Code::ResourceExhausted);
    }
    let sent = body.split_off(..length).ok_or(Code::Internal)?;
    if flag == 0 {
        return Ok(Some(Bytes::copy_from_slice(sent)));
    }
    let mut message = Vec::new();
    match MultiGzDecoder::new(sent).take(BYTES_MAX as u64 + 1).read_to_end(&mut message) {
        Ok(0..=BYTES_MAX) => Ok(Some(message.into())),
        Ok(_) => Err(Code::ResourceExhausted),
        Err(_) => Err(Code::Internal),
    }
}

fn txn_parts(txn: &TxnRequest) -> usize {
    let ops = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::RequestTxn(inner)) => 1 + txn_parts(inner),
        _ => 1,
    });
    txn.compare.len() + ops.sum::<usize>()
}

/// Frames a part: `number of gzip members, or 0 | KiB of padding | message`.
fn frame(part: &[u8]) -> Vec<u8> {
    let Some((&[members, padding], message)) = part.split_first_chunk() else { return Vec::new() };
    let mut message = [message, &vec![0; usize::from(padding % 24) << 10]].concat();
    let members = usize::from(members % 4);
    if let Some(share) = message.len().checked_div(members) {
        let pack = |member: &[u8]| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(member).and_then(|()| encoder.finish()).expect("a vector grows")
        };
        message = message.chunks(1 + share).flat_map(pack).collect();
    }
    let length = u32::try_from(message.len()).expect("inputs are small");
    [&[u8::from(members > 0)][..], &length.to_be_bytes(), &message].concat()
}
