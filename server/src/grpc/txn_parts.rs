//! Looks into a transaction before it is decoded: for its first key, and to count its comparisons and operations. Each of
//! these can have two bytes in the message, and takes hundreds in memory.

use kvd_core::limits::TXN_DEPTH_MAX;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The field of a `TxnRequest` with comparisons. Its other two have operations.
const COMPARE: u32 = 1;

/// The field of a `RequestOp` with a nested transaction.
const NESTED: u32 = 4;

/// The field with the key, in the requests of all other operations.
const KEY: u32 = 1;

/// The key of an encoded request, or of the first operation of a `TxnRequest`.
pub(crate) fn first_key(message: &[u8], is_txn: bool) -> Option<&[u8]> {
    let mut request = message;
    if is_txn {
        let (_, operation) = messages(message).find(|(number, _)| *number != COMPARE)?;
        (_, request) = messages(operation).find(|(number, _)| *number != NESTED)?;
    }
    messages(request).find_map(|(number, key)| (number == KEY).then_some(key))
}

/// The parts of an encoded `TxnRequest`, at any depth; `None` if there are more than `max`. Counting ends at malformed
/// bytes, where the decoder ends too.
pub(super) fn count(txn: &[u8], max: usize) -> Option<usize> {
    let mut left = max;
    take_parts(txn, &mut left, 0)?;
    Some(max - left)
}

fn take_parts(txn: &[u8], left: &mut usize, depth: usize) -> Option<()> {
    for (number, part) in messages(txn) {
        *left = left.checked_sub(1)?;
        // The decoder refuses what is deeper.
        if number != COMPARE && depth < TXN_DEPTH_MAX {
            for (_, nested) in messages(part).filter(|(number, _)| *number == NESTED) {
                take_parts(nested, left, depth + 1)?;
            }
        }
    }
    Some(())
}

/// The fields of a message that have a length, with their numbers.
fn messages(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (number, kind) = decode_key(&mut rest).ok()?;
            if kind == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                return Some((number, rest.split_off(..length)?));
            }
            skip_field(kind, number, &mut rest, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use kvd_proto::etcdserverpb::request_op::Request;
    use kvd_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
    use prost::Message as _;

    use super::*;

    #[test]
    fn parts_are_counted_at_any_depth_and_behind_unknown_fields() {
        let op = |request| RequestOp { request: Some(request) };
        let put = op(Request::RequestPut(PutRequest { key: "k".into(), ..Default::default() }));
        let compare = vec![Compare::default(); 2];
        let inner = TxnRequest { compare, failure: vec![put.clone()], ..Default::default() };
        let success = vec![put, op(Request::RequestTxn(inner)), RequestOp::default()];
        let txn = TxnRequest { success, ..Default::default() }.encode_to_vec();
        assert_eq!((count(&txn, 6), count(&txn, 5)), (Some(6), None));
        // A number and an empty group, both in field 9.
        let padded = [&[9 << 3, 1, 9 << 3 | 3, 9 << 3 | 4][..], &txn].concat();
        assert!(TxnRequest::decode(&padded[..]).is_ok());
        assert_eq!(count(&padded, 100), Some(6));
        assert_eq!(first_key(&padded, true), Some(&b"k"[..]));
        assert_eq!(count(&txn[..txn.len() - 1], 100), Some(5));
    }
}
