//! The encoding of commands that change keys, alone or within a transaction. Only append new numbers.

use bytes::Bytes;

use super::DecodeError;
use super::compressed::{read_compressed, write_compressed};
use super::query::{read_query, read_range, write_query, write_range};
use super::wire::{Reader, Writer};
use crate::command::{Compare, CompareOperator, CompareTarget, DeleteRange, Put, Txn, TxnOp};
use crate::ids::LeaseId;
use crate::limits::TXN_DEPTH_MAX;

const PREV_KV: u8 = 1;
const IGNORE_VALUE: u8 = 2;
const IGNORE_LEASE: u8 = 4;
const COMPRESSED: u8 = 8;

pub(super) fn write_put(out: &mut Writer, put: &Put) {
    let flags = u8::from(put.prev_kv) * PREV_KV
        + u8::from(put.ignore_value) * IGNORE_VALUE
        + u8::from(put.ignore_lease) * IGNORE_LEASE
        + u8::from(put.compressed.is_some()) * COMPRESSED;
    out.u8(flags);
    out.bytes(&put.key);
    match &put.compressed {
        Some(compressed) => write_compressed(out, compressed),
        None => out.bytes(&put.value),
    }
    out.i64(put.lease.0);
}

pub(super) fn read_put(input: &mut Reader) -> Result<Put, DecodeError> {
    let flags = input.u8()?;
    let of_value = if flags & COMPRESSED == 0 { IGNORE_VALUE } else { COMPRESSED };
    if flags & !(PREV_KV | IGNORE_LEASE | of_value) != 0 {
        return Err(DecodeError::Tag { what: "put flags", found: flags });
    }
    let key = input.bytes()?;
    let (value, compressed) = match flags & COMPRESSED {
        0 => (input.bytes()?, None),
        _ => (Bytes::new(), Some(Box::new(read_compressed(input)?))),
    };
    Ok(Put {
        prev_kv: flags & PREV_KV != 0,
        ignore_value: flags & IGNORE_VALUE != 0,
        ignore_lease: flags & IGNORE_LEASE != 0,
        key,
        value,
        compressed,
        lease: LeaseId(input.i64()?),
    })
}

pub(super) fn write_delete(out: &mut Writer, delete: &DeleteRange) {
    out.flag(delete.prev_kv);
    write_range(out, &delete.range);
}

pub(super) fn read_delete(input: &mut Reader) -> Result<DeleteRange, DecodeError> {
    Ok(DeleteRange { prev_kv: input.flag("prev_kv")?, range: read_range(input)? })
}

pub(super) fn write_txn(out: &mut Writer, txn: &Txn) {
    out.u64(txn.compares.len() as u64);
    for compare in &txn.compares {
        write_compare(out, compare);
    }
    for branch in [&txn.success, &txn.failure] {
        out.u64(branch.len() as u64);
        for op in branch {
            write_op(out, op);
        }
    }
}

pub(super) fn read_txn(input: &mut Reader, depth: usize) -> Result<Txn, DecodeError> {
    if depth > TXN_DEPTH_MAX {
        return Err(DecodeError::Depth);
    }
    Ok(Txn {
        compares: input.list(read_compare)?,
        success: input.list(|input| read_op(input, depth))?,
        failure: input.list(|input| read_op(input, depth))?,
    })
}

fn write_op(out: &mut Writer, op: &TxnOp) {
    match op {
        TxnOp::Range(query) => {
            out.u8(1);
            write_query(out, query);
        }
        TxnOp::Put(put) => {
            out.u8(2);
            write_put(out, put);
        }
        TxnOp::DeleteRange(delete) => {
            out.u8(3);
            write_delete(out, delete);
        }
        TxnOp::Txn(txn) => {
            out.u8(4);
            write_txn(out, txn);
        }
    }
}

fn read_op(input: &mut Reader, depth: usize) -> Result<TxnOp, DecodeError> {
    match input.u8()? {
        1 => read_query(input).map(TxnOp::Range),
        2 => read_put(input).map(TxnOp::Put),
        3 => read_delete(input).map(TxnOp::DeleteRange),
        4 => read_txn(input, depth + 1).map(TxnOp::Txn),
        found => Err(DecodeError::Tag { what: "operation", found }),
    }
}

fn write_compare(out: &mut Writer, compare: &Compare) {
    write_range(out, &compare.range);
    out.u8(match compare.operator {
        CompareOperator::Equal => 0,
        CompareOperator::Greater => 1,
        CompareOperator::Less => 2,
        CompareOperator::NotEqual => 3,
        CompareOperator::Unknown => 4,
    });
    let (number, given) = match &compare.target {
        CompareTarget::Version(given) => (0, *given),
        CompareTarget::Create(given) => (1, *given),
        CompareTarget::Mod(given) => (2, *given),
        CompareTarget::Lease(given) => (4, *given),
        CompareTarget::Unknown => return out.u8(5),
        CompareTarget::Value(given) => {
            out.u8(3);
            return out.bytes(given);
        }
    };
    out.u8(number);
    out.i64(given);
}

fn read_compare(input: &mut Reader) -> Result<Compare, DecodeError> {
    let range = read_range(input)?;
    let operator = match input.u8()? {
        0 => CompareOperator::Equal,
        1 => CompareOperator::Greater,
        2 => CompareOperator::Less,
        3 => CompareOperator::NotEqual,
        4 => CompareOperator::Unknown,
        found => return Err(DecodeError::Tag { what: "compare operator", found }),
    };
    let target = match input.u8()? {
        0 => CompareTarget::Version(input.i64()?),
        1 => CompareTarget::Create(input.i64()?),
        2 => CompareTarget::Mod(input.i64()?),
        3 => CompareTarget::Value(input.bytes()?),
        4 => CompareTarget::Lease(input.i64()?),
        5 => CompareTarget::Unknown,
        found => return Err(DecodeError::Tag { what: "compare target", found }),
    };
    Ok(Compare { range, operator, target })
}
