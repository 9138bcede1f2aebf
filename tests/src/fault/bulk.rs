//! Writes and deletes many keys with few requests.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use kvd_client::prefix_end;
use kvd_client::proto::etcdserverpb::request_op::Request;
use kvd_client::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvd_kit::wait::TIMEOUT;

use crate::fault::caller::Caller;
use crate::values::noise;

/// Default limit of puts in a transaction.
const PUTS_PER_TXN: usize = 128;

/// Puts this many keys with a prefix, many per transaction; returns the revision.
pub fn fill(caller: &Caller, prefix: &str, keys: usize, value_bytes: usize) -> anyhow::Result<i64> {
    let per_txn = PUTS_PER_TXN.min(1_000_000 / value_bytes);
    let mut revision = 0;
    for first in (0..keys).step_by(per_txn) {
        let put = |number: usize| PutRequest {
            key: format!("{prefix}{number:07}").into(),
            value: noise(value_bytes).into(),
            ..Default::default()
        };
        let success = (first..keys.min(first + per_txn))
            .map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) })
            .collect();
        let request = TxnRequest { success, ..Default::default() };
        let again = request.clone();
        // The member may just have been killed; repeating the same puts does no harm.
        let reply = caller
            .run(|client| async move { client.txn(request).await })
            .or_else(|_unknown| caller.run(|client| async move { client.txn(again).await }))?;
        revision = reply.header.context("an answer has a header")?.revision;
    }
    Ok(revision)
}

/// Deletes all keys with a prefix in one request.
pub fn delete_all(caller: &Caller, prefix: &'static str) -> anyhow::Result<()> {
    let range_end = prefix_end(prefix.as_bytes());
    let count = RangeRequest {
        key: prefix.into(),
        range_end: range_end.clone(),
        count_only: true,
        ..Default::default()
    };
    let request = DeleteRangeRequest { key: prefix.into(), range_end, ..Default::default() };
    // On a busy machine the entry may take longer than a request may, so the keys say whether it was applied.
    let answer = caller.run(|client| async move { client.delete_range(request).await });
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let count = count.clone();
        match caller.run(|client| async move { client.range(count).await }) {
            Ok(left) => {
                ensure!(left.count == 0, "{} keys are left after {answer:?}", left.count);
                return Ok(());
            }
            Err(error) => ensure!(Instant::now() < deadline, "{error} after {answer:?}"),
        }
    }
}
