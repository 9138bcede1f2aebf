//! Finds out whether the new cluster accepts every request that the old one does. No call tells a server's limits, so this
//! sends transactions that only compare, until one is refused.

use kvd_client::proto::etcdserverpb::TxnRequest;
use kvd_client::{Compare, Error, EtcdError, Txn};

use super::change::OPS_MAX;
use super::condense::FIRST_KEY;
use super::round::message_limit;
use super::side::Side;
use crate::failure::Failure;

/// The sizes of the messages that are tried. A server refuses one by its length, before it reads it.
const TRIED_BYTES: [usize; 3] = [4 << 20, 16 << 20, 64 << 20];

/// Bytes by which a message may exceed `--max-request-bytes`.
const OVERHEAD_BYTES: usize = 512 << 10;

/// The most operations that are tried.
const TRIED_OPS_MAX: usize = 1 << 16;

/// Fails if clients can make a revision in the old cluster that no transaction can repeat in the new one. Returns advice
/// if only the very largest requests may not fit.
pub(super) async fn check(old: &Side, new: &Side) -> Result<Option<String>, Failure> {
    let (ours, theirs) = tokio::try_join!(request_bytes(old), request_bytes(new))?;
    let mut flags = Vec::from_iter((theirs < ours).then(|| format!("--max-request-bytes={ours}")));
    let needed = operations(old).await?.max(OPS_MAX);
    if !takes(new, needed).await? {
        flags.push(format!("--max-txn-ops={needed}"));
    }
    if flags.is_empty() {
        // Servers encode a request differently, and count the user's name.
        let ample = ours + OVERHEAD_BYTES;
        return Ok((theirs < ample).then(|| {
            format!("A request near the old cluster's limit may not fit into the new one, unless that has --max-request-bytes={ample}.")
        }));
    }
    Err(new.error(&format!(
        "it refuses requests that the old one accepts: restart its members with at least {}",
        flags.join(" and ")
    )))
}

/// The value of `--max-request-bytes`, unless it is larger than all that are tried.
async fn request_bytes(side: &Side) -> Result<usize, Failure> {
    for bytes in TRIED_BYTES {
        let txn = Txn::new().when(Compare::value(FIRST_KEY).equals(vec![0; bytes]));
        if let Err(error) = send(side, txn).await {
            let limit = message_limit(&error).ok_or_else(|| side.failure(error))?;
            return Ok(limit.saturating_sub(OVERHEAD_BYTES));
        }
    }
    Ok(TRIED_BYTES[TRIED_BYTES.len() - 1])
}

/// The value of `--max-txn-ops`, unless it is larger than all that are tried.
async fn operations(side: &Side) -> Result<usize, Failure> {
    let (mut taken, mut refused) = (0, TRIED_OPS_MAX + 1);
    while taken + 1 < refused {
        let tried = taken.midpoint(refused).min(2 * taken + OPS_MAX);
        match takes(side, tried).await? {
            true => taken = tried,
            false => refused = tried,
        }
    }
    Ok(taken)
}

async fn takes(side: &Side, operations: usize) -> Result<bool, Failure> {
    let never = Compare::version(FIRST_KEY).is_less_than(0);
    match send(side, vec![never; operations].into_iter().fold(Txn::new(), Txn::when)).await {
        Ok(()) => Ok(true),
        Err(error) if error.etcd() == Some(EtcdError::TooManyOps) => Ok(false),
        Err(error) if message_limit(&error).is_some() => Ok(false),
        Err(error) => Err(side.failure(error)),
    }
}

async fn send(side: &Side, txn: Txn) -> Result<(), Error> {
    let request = &TxnRequest::from(txn);
    side.ask(|client| async move { client.txn(request.clone()).await }).await.map(drop)
}
