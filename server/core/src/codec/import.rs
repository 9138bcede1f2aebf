//! The encoding of imports. Only append new numbers.

use super::DecodeError;
use super::txn::{read_txn, write_txn};
use super::wire::{Reader, Writer};
use crate::command::{Import, LeaseTimes};
use crate::ids::{LeaseId, Revision};

pub(super) fn write_import(out: &mut Writer, import: &Import) {
    match import {
        Import::Changes(revision, changes) => {
            out.u8(1);
            out.i64(revision.0);
            write_txn(out, changes);
        }
        Import::LeaseEnd(revision, id) => {
            out.u8(2);
            out.i64(revision.0);
            out.i64(id.0);
        }
        Import::Leases(leases) => {
            out.u8(3);
            out.u64(leases.len() as u64);
            for lease in leases {
                out.i64(lease.id.0);
                out.i64(lease.ttl_seconds);
                out.i64(lease.left_seconds);
            }
        }
    }
}

pub(super) fn read_import(input: &mut Reader) -> Result<Import, DecodeError> {
    Ok(match input.u8()? {
        1 => Import::Changes(Revision(input.i64()?), read_txn(input, 1)?),
        2 => Import::LeaseEnd(Revision(input.i64()?), LeaseId(input.i64()?)),
        3 => Import::Leases(input.list(|input| {
            let id = LeaseId(input.i64()?);
            Ok(LeaseTimes { id, ttl_seconds: input.i64()?, left_seconds: input.i64()? })
        })?),
        found => return Err(DecodeError::Tag { what: "import", found }),
    })
}
