//! The encoding of quotas and of their changes. Only append new numbers.

use bytes::Bytes;

use super::DecodeError;
use super::wire::{Reader, Writer};
use crate::command::{Limits, QuotaChange, Scope};

/// Version of a quota's row.
const VERSION: u8 = 1;

pub(crate) fn encode_quota(scope: &Scope, limits: Limits) -> Bytes {
    let mut out = Writer::versioned(VERSION);
    write_scope(&mut out, scope);
    for limit in [limits.bytes, limits.keys, limits.rate] {
        out.u64(limit);
    }
    out.finish()
}

pub(crate) fn decode_quota(input: Bytes) -> Result<(Scope, Limits), DecodeError> {
    let mut input = Reader::versioned(input, VERSION)?;
    let scope = read_scope(&mut input)?;
    let limits = Limits { bytes: input.u64()?, keys: input.u64()?, rate: input.u64()? };
    input.finish()?;
    Ok((scope, limits))
}

pub(super) fn write_quota_change(out: &mut Writer, change: &QuotaChange) {
    match change {
        QuotaChange::Set(scope, limits) => {
            out.u8(1);
            write_scope(out, scope);
            for limit in [limits.bytes, limits.keys, limits.rate] {
                out.option(limit, Writer::u64);
            }
        }
        QuotaChange::Remove(scope) => {
            out.u8(2);
            write_scope(out, scope);
        }
    }
}

pub(super) fn read_quota_change(input: &mut Reader) -> Result<QuotaChange, DecodeError> {
    Ok(match input.u8()? {
        1 => {
            let scope = read_scope(input)?;
            let mut limit = || input.option(Reader::u64);
            QuotaChange::Set(scope, Limits { bytes: limit()?, keys: limit()?, rate: limit()? })
        }
        2 => QuotaChange::Remove(read_scope(input)?),
        found => return Err(DecodeError::Tag { what: "change of quotas", found }),
    })
}

fn write_scope(out: &mut Writer, scope: &Scope) {
    out.u8(match scope {
        Scope::Prefix(_) => 1,
        Scope::User(_) => 2,
    });
    out.bytes(scope.name());
}

fn read_scope(input: &mut Reader) -> Result<Scope, DecodeError> {
    Ok(match input.u8()? {
        // The state keeps the prefix, and a slice would keep the whole buffer of the log.
        1 => Scope::Prefix(Bytes::copy_from_slice(&input.bytes()?)),
        2 => Scope::User(input.string()?),
        found => return Err(DecodeError::Tag { what: "scope of a quota", found }),
    })
}
