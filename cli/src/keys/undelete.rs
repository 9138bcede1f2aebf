//! `undelete`: puts back keys that existed at a revision and do not exist any more.

use std::collections::BTreeSet;
use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use kvd_client::proto::etcdserverpb::response_op::Response;
use kvd_client::proto::etcdserverpb::{RangeRequest, ResponseOp};
use kvd_client::proto::mvccpb::KeyValue;
use kvd_client::{Client, Compare, Error, EtcdError, Op, Txn};
use serde_json::Value;

use super::changes::{Change, Changes, explained};
use super::get;
use super::moment::{self, Moment};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Format, Outcome, own_json};

const EXAMPLES: &str = "\
Example:
  REV=$(kvctl get / -o json | jq .header.revision)
  kvctl del --prefix /config/
  kvctl undelete /config/ --at $REV --dry-run
  kvctl undelete /config/ --at $REV";

/// Number of keys in a transaction. Servers accept 128 operations, and count inner ones too.
const KEYS: usize = 64;
/// Maximum bytes of keys and values in a transaction, unless it has one key. Servers accept 1.5 MiB.
const BYTES: usize = 1 << 20;

/// Restore keys that were deleted after a revision
///
/// Keys that exist are never overwritten. A key gets its lease back if the lease still lives; otherwise the key is not
/// restored, because it would stay forever. `kvctl diff` and `kvctl history` show at which revision keys were deleted.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Undelete {
    /// The key, or with a slash at the end, a prefix
    #[arg(value_name = "KEY|PREFIX/")]
    key: OsString,
    /// Restore all keys with this prefix, even if it does not end with a slash
    #[arg(long)]
    prefix: bool,
    /// A revision at which the keys still existed, or on kvd, a time such as '10m ago'
    #[arg(long, value_name = moment::NAME)]
    at: Moment,
}

/// The result for a deleted key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Restored,
    /// It can be restored, but this is a dry run.
    Restorable,
    /// Another client has created it meanwhile.
    Exists,
    LeaseEnded,
}

/// A restoration in progress.
struct Restorer {
    reader: Client,
    writer: Client,
    /// The revision whose keys are restored.
    at: i64,
    is_dry_run: bool,
    /// The leases that live, if a key needed one.
    leases: Option<BTreeSet<i64>>,
}

impl Run for Undelete {
    const NEEDS: Needs = Needs::Answer;
    // The same search lists the keys, and `Restorer` then writes none.
    const DRY_RUN: DryRun<Self> = DryRun::Own(|it, global| Box::pin(it.run(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Own])?;
        let is_prefix = self.prefix || self.key.as_encoded_bytes().ends_with(b"/");
        let range = get::range(&[self.key], is_prefix, false, "")?;
        let reader = global.client()?;
        let writer = if global.dry_run { reader.clone() } else { global.writer().await? };
        let at = self.at.revision(&reader).await?;
        let mut changes = Changes::new(global.called, &reader, &range, at, 0);
        let mut restorer =
            Restorer { reader, writer, at, is_dry_run: global.dry_run, leases: None };
        let (mut restored, mut skipped) = (0, 0);
        let end = loop {
            let fates = match restorer.next(&mut changes).await {
                Ok(fates) if fates.is_empty() => break Ok(()),
                Ok(fates) => fates,
                Err(failure) => break Err(failure),
            };
            for (key, fate) in fates {
                let is_restored = matches!(fate, Fate::Restored | Fate::Restorable);
                *(if is_restored { &mut restored } else { &mut skipped }) += 1;
                // A closed pipe must not end the work halfway.
                output::offer(global.called, &shown(global, &key, fate))?;
            }
        };
        let sum = match global.printer.format {
            Format::Own => String::new(),
            _ if global.dry_run => format!("would restore {restored} keys, skipped {skipped}\n"),
            _ => format!("restored {restored} keys, skipped {skipped}\n"),
        };
        match end {
            Ok(()) => Ok(Outcome::printed(sum)),
            Err(failure) if restored == 0 => Err(failure),
            // The sum says what was done before the failure.
            Err(failure) => Ok(Outcome::failed(sum.into(), failure)),
        }
    }
}

/// The next deleted keys, without values.
async fn deleted(changes: &mut Changes) -> Result<Vec<KeyValue>, Failure> {
    let (mut deleted, mut bytes) = (Vec::new(), 0);
    // One transaction reads them, and must have room for the last key.
    while deleted.len() < KEYS
        && bytes < BYTES / 2
        && let Some(change) = changes.next().await?
    {
        if let Change { before: Some(kv), after: None } = change {
            bytes += kv.key.len();
            deleted.push(kv);
        }
    }
    Ok(deleted)
}

impl Restorer {
    /// Restores the next deleted keys. Returns none at the end.
    async fn next(&mut self, changes: &mut Changes) -> Result<Vec<(Bytes, Fate)>, Failure> {
        let deleted = deleted(changes).await?;
        if deleted.is_empty() { Ok(Vec::new()) } else { self.restore(deleted).await }
    }

    /// Restores keys if they do not exist.
    async fn restore(&mut self, keys: Vec<KeyValue>) -> Result<Vec<(Bytes, Fate)>, Failure> {
        let keys = self.read(keys).await?;
        if self.leases.is_none() && keys.iter().any(|kv| kv.lease != 0) {
            let leases = self.reader.lease_leases().await?.leases;
            self.leases = Some(leases.into_iter().map(|lease| lease.id).collect());
        }
        let lives = |lease| self.leases.as_ref().is_some_and(|leases| leases.contains(&lease));
        let (keys, leaseless): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|kv| kv.lease == 0 || lives(kv.lease));
        let mut fates: Vec<_> =
            leaseless.into_iter().map(|kv| (kv.key, Fate::LeaseEnded)).collect();
        if self.is_dry_run {
            fates.extend(keys.into_iter().map(|kv| (kv.key, Fate::Restorable)));
            return Ok(fates);
        }
        for part in parts(keys) {
            fates.extend(self.write(part).await?);
        }
        Ok(fates)
    }

    /// Reads the keys with their values and leases. etcd 3.7 leaves out both if only keys are asked for.
    async fn read(&self, keys: Vec<KeyValue>) -> Result<Vec<KeyValue>, Failure> {
        let count = keys.len();
        let txn = keys.into_iter().fold(Txn::new(), |txn, kv| {
            let at = RangeRequest { key: kv.key, revision: self.at, ..Default::default() };
            txn.then(at.into())
        });
        match self.reader.commit(txn).await {
            Ok(read) => Ok((0..count).flat_map(|at| read.kvs(at).to_vec()).collect()),
            Err(error) => Err(explained(&self.reader, self.at, error).await),
        }
    }

    /// Writes the keys in one transaction, each under the condition that it does not exist.
    async fn write(&self, kvs: Vec<KeyValue>) -> Result<Vec<(Bytes, Fate)>, Failure> {
        let keys: Vec<Bytes> = kvs.iter().map(|kv| kv.key.clone()).collect();
        let txn = kvs.into_iter().fold(Txn::new(), |txn, kv| {
            let absent = Compare::absent(kv.key.clone());
            let put = Op::put_with_lease(kv.key, kv.value, kv.lease);
            txn.then(Txn::new().when(absent).then(put).into())
        });
        let written = self.writer.commit(txn).await;
        let written = written.map_err(|error| match error {
            Error::Etcd(EtcdError::LeaseNotFound) => {
                Failure::error("a lease has just ended: repeat the command for the remaining keys")
            }
            error => error.into(),
        })?;
        let fate = |response: &ResponseOp| match &response.response {
            Some(Response::ResponseTxn(inner)) if inner.succeeded => Fate::Restored,
            _ => Fate::Exists,
        };
        Ok(keys.into_iter().zip(written.responses.iter().map(fate)).collect())
    }
}

/// Divides keys so that each part fits into a transaction.
fn parts(kvs: Vec<KeyValue>) -> Vec<Vec<KeyValue>> {
    let mut parts: Vec<Vec<KeyValue>> = Vec::new();
    let mut bytes = 0;
    for kv in kvs {
        let size = kv.key.len() * 2 + kv.value.len();
        match parts.last_mut() {
            Some(part) if bytes + size <= BYTES => part.push(kv),
            _ => {
                parts.push(vec![kv]);
                bytes = 0;
            }
        }
        bytes += size;
    }
    parts
}

/// A line for a key. Restored keys are only counted in the simple format.
fn shown(global: &Global, key: &[u8], fate: Fate) -> Vec<u8> {
    let (json, before, after) = match fate {
        Fate::Restored => ("restored", "", ""),
        Fate::Restorable => ("restorable", "would restore ", ""),
        Fate::Exists => ("exists", "skipped ", ": it exists again"),
        Fate::LeaseEnded => ("lease ended", "skipped ", ": its lease has ended"),
    };
    if global.printer.format == Format::Own {
        let mut object = own_json::object([("key", key)]);
        object.insert("result".to_owned(), json.into());
        return own_json::line(&Value::from(object)).into_bytes();
    }
    if before.is_empty() {
        return Vec::new();
    }
    [before.as_bytes(), &global.printer.shown().key(key), after.as_bytes(), b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_fits_into_a_transaction() {
        let kv = |bytes: usize| KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() };
        let sizes = |kvs: Vec<KeyValue>| parts(kvs).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(vec![]), [0; 0]);
        assert_eq!(sizes(vec![kv(1), kv(2), kv(BYTES), kv(BYTES + 1), kv(1)]), [2, 1, 1, 1]);
        assert_eq!(sizes(vec![kv(BYTES / 2), kv(BYTES / 2), kv(1)]), [2, 1]);
    }
}
