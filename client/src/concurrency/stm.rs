//! Optimistic transactions: read and write without locks, and start again after a conflict.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_proto::etcdserverpb::RangeRequest;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::error::Error;
use crate::client::Client;
use crate::etcd_error::EtcdError;
use crate::txn::{Compare, Op, Txn};

/// After this many conflicts, the transaction is abandoned; a lock would serve better.
const ATTEMPTS_MAX: u32 = 100;

/// Longest pause after the first conflict; doubled at each further one.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
/// Longest pause after many conflicts.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The view of the store inside a transaction. Clones belong to the same transaction.
#[derive(Clone, Debug)]
pub struct Stm {
    client: Client,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Debug, Default)]
struct Seen {
    /// The revision of all reads; known after the first read.
    snapshot: Option<i64>,
    /// The values that were read, and the revisions that wrote them; 0 for a key that does not exist.
    reads: BTreeMap<Bytes, (i64, Option<Bytes>)>,
    /// The pending writes; `None` deletes the key.
    writes: BTreeMap<Bytes, Option<Bytes>>,
    /// The revision was compacted: the transaction must start again.
    is_stale: bool,
}

/// Runs `body` as if no other client used the store: all its reads see one revision, and its writes are applied
/// together. If anything that it read has changed meanwhile, nothing is written and `body` runs again, up to a hundred
/// times, with pauses between the attempts.
///
/// So `body` may run several times and must have no other side effects. If `body` returns an error, nothing is written.
/// If the outcome of the commit is unknown, that error is returned and the transaction is not retried.
///
/// ```no_run
/// # async fn example(client: kvd_client::Client) -> Result<(), kvd_client::concurrency::Error> {
/// use kvd_client::concurrency::{Error, stm};
///
/// let count = stm(&client, |keys| async move {
///     let old = keys.get("visits").await?;
///     let old: u64 = old.and_then(|value| String::from_utf8(value.to_vec()).ok()?.parse().ok()).unwrap_or(0);
///     keys.put("visits", (old + 1).to_string());
///     Ok::<_, Error>(old + 1)
/// })
/// .await?;
/// # let _: u64 = count;
/// # Ok(())
/// # }
/// ```
pub async fn stm<T, E, F>(client: &Client, body: impl Fn(Stm) -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
    E: From<Error>,
{
    for attempt in 0..ATTEMPTS_MAX {
        let stm = Stm { client: client.clone(), seen: Arc::default() };
        let ended = body(stm.clone()).await;
        if !stm.seen().is_stale {
            let value = ended?;
            if stm.commit().await? {
                return Ok(value);
            }
        }
        let longest = PAUSE_FIRST.saturating_mul(2_u32.saturating_pow(attempt)).min(PAUSE_MAX);
        let part: f64 = rand::make_rng::<StdRng>().random();
        sleep(longest.mul_f64(part)).await;
    }
    Err(Error::Conflict { attempts: ATTEMPTS_MAX }.into())
}

impl Stm {
    /// Reads a key: the value that this transaction has written, otherwise the value at the revision of all its reads.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, Error> {
        let key = key.into();
        loop {
            let (known, snapshot) = {
                let seen = self.seen();
                (seen.known(&key), seen.snapshot)
            };
            if let Some(value) = known {
                return Ok(value);
            }
            let revision = snapshot.unwrap_or(0);
            let request = RangeRequest { key: key.clone(), revision, ..Default::default() };
            let answer = self.client.range(request).await.inspect_err(|error| {
                self.seen().is_stale |= error.etcd() == Some(EtcdError::Compacted);
            })?;
            let revision = answer.header.map_or(0, |header| header.revision);
            let mut seen = self.seen();
            // A concurrent read of this transaction may have been first. Then this key is read again at that read's
            // revision.
            if snapshot.is_some() || seen.snapshot.is_none() {
                seen.snapshot.get_or_insert(revision);
                let found = answer.kvs.into_iter().next();
                let read = found.map_or((0, None), |kv| (kv.mod_revision, Some(kv.value)));
                seen.reads.insert(key.clone(), read);
            }
        }
    }

    /// Writes a key when the transaction commits.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.seen().writes.insert(key.into(), Some(value.into()));
    }

    /// Deletes a key when the transaction commits.
    pub fn delete(&self, key: impl Into<Bytes>) {
        self.seen().writes.insert(key.into(), None);
    }

    /// Commits the writes. Returns `false` if anything that was read has changed.
    async fn commit(&self) -> Result<bool, Error> {
        let txn = {
            let seen = self.seen();
            // All reads were at one revision of the store, so they are consistent without a check.
            if seen.writes.is_empty() {
                return Ok(true);
            }
            seen.txn()
        };
        Ok(self.client.commit(txn).await?.succeeded)
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }
}

impl Seen {
    /// The value of a key, if it is known without a request.
    fn known(&self, key: &Bytes) -> Option<Option<Bytes>> {
        let read = || self.reads.get(key).map(|(_, value)| value.clone());
        self.writes.get(key).cloned().or_else(read)
    }

    fn txn(&self) -> Txn {
        let mut txn = Txn::new();
        for (key, (mod_revision, _)) in &self.reads {
            txn = txn.when(Compare::mod_revision(key.clone()).equals(*mod_revision));
        }
        for (key, value) in &self.writes {
            txn = txn.then(match value {
                Some(value) => Op::put(key.clone(), value.clone()),
                None => Op::delete(key.clone()),
            });
        }
        txn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_writes_are_seen_and_reads_are_conditions() {
        let mut seen = Seen::default();
        seen.reads.insert("a".into(), (7, Some("1".into())));
        seen.reads.insert("b".into(), (0, None));
        seen.writes.insert("a".into(), Some("2".into()));
        seen.writes.insert("c".into(), None);
        assert_eq!(seen.known(&"a".into()), Some(Some("2".into())));
        assert_eq!(seen.known(&"b".into()), Some(None));
        assert_eq!(seen.known(&"c".into()), Some(None));
        assert_eq!(seen.known(&"d".into()), None);
        let expected = Txn::new()
            .when(Compare::mod_revision("a").equals(7))
            .when(Compare::mod_revision("b").equals(0))
            .then(Op::put("a", "2"))
            .then(Op::delete("c"));
        assert_eq!(seen.txn(), expected);
    }
}
