//! Makes changes in the new cluster: by an import if it is kvd, otherwise by transactions.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvd_client::Client;
use kvd_client::proto::etcdserverpb::RangeRequest;
use kvd_client::proto::migration::change::Step;
use kvd_client::proto::migration::{self, ImportRequest};
use kvd_client::proto::mvccpb::KeyValue;
use prost::Message as _;

use super::change::{Change, Guard, Plan, unguarded};
use super::condense::{self, end_after};
use super::round::{self, Fate};
use super::side::Side;
use crate::failure::Failure;

/// Values that are read together to compare them.
const VALUES_TOGETHER: usize = 8;

/// The new cluster.
pub(super) struct Target<'a> {
    side: &'a Side,
    /// A client with request ids, so that a member that was frozen cannot execute a transaction after it was given up.
    kvd: Option<Client>,
}

impl<'a> Target<'a> {
    pub(super) async fn new(side: &'a Side) -> Result<Self, Failure> {
        Ok(Self { side, kvd: side.exactly_once().await? })
    }

    /// The way to make a change. Unless that is plain, the cluster must have the revision before it.
    pub(super) async fn plan(&self, change: &Change) -> Result<Plan, Failure> {
        if change.is_plain() {
            return Ok(Plan::Steps(change.steps()));
        }
        let revision = change.revision - 1;
        let count = async |key, range_end| {
            let request =
                RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
            Ok::<_, Failure>(self.side.range(request).await?.count)
        };
        let keys = Vec::from_iter(change.events.iter().filter_map(|it| Some(&it.kv.as_ref()?.key)));
        if let [first, .., last] = keys[..]
            && change.puts().next().is_none()
            && keys.is_sorted()
            && usize::try_from(count(first.clone(), end_after(last)).await?) != Ok(keys.len())
            && let Some(lease) = self.lease_with(&keys, revision).await?
        {
            return Ok(Plan::LeaseEnd(lease));
        }
        let unchanged = self.unchanged(change).await?;
        Ok(Plan::Steps(condense::steps(&change.events, &unchanged, count).await?))
    }

    /// The lease that has exactly these keys.
    async fn lease_with(&self, keys: &[&Bytes], revision: i64) -> Result<Option<i64>, Failure> {
        let lease = self.get(keys[0], revision).await?.map(|kv| kv.lease);
        let Some(id) = lease.filter(|id| *id != 0) else { return Ok(None) };
        let found =
            self.side.call(|client| async move { client.lease_time_to_live(id, true).await });
        let mut attached = found.await?.keys;
        attached.sort_unstable();
        Ok(attached.iter().eq(keys.iter().copied()).then_some(id))
    }

    /// The keys that a change puts with the value that they had.
    async fn unchanged(&self, change: &Change) -> Result<BTreeSet<Bytes>, Failure> {
        let replaced = change.puts().filter(|kv| kv.version > 1 && !kv.value.is_empty());
        let same = stream::iter(replaced).map(async |kv| {
            let before = self.get(&kv.key, change.revision - 1).await?;
            Ok(before.filter(|before| before.value == kv.value).map(|_| kv.key.clone()))
        });
        same.buffered(VALUES_TOGETHER).try_filter_map(async |key| Ok(key)).try_collect().await
    }

    async fn get(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, Failure> {
        let request = RangeRequest { key: key.clone(), revision, ..Default::default() };
        Ok(self.side.range(request).await?.kvs.pop())
    }

    /// Imports changes. Returns the fates of the first ones; the others were not made.
    pub(super) async fn import(&self, changes: &[Change], plans: Vec<Plan>) -> Vec<Fate> {
        let revisions = changes.iter().zip(plans).map(|(Change { revision, .. }, plan)| {
            let (steps, ended_lease) = match plan {
                Plan::Steps(steps) => (steps, 0),
                Plan::LeaseEnd(lease) => (Vec::new(), lease),
            };
            let changes = steps.into_iter().map(|step| migration::Change { step: Some(step) });
            migration::Revision { revision: *revision, changes: changes.collect(), ended_lease }
        });
        let request = ImportRequest { revisions: revisions.collect(), leases: Vec::new() };
        match Fate::of(self.side.import(request).await.map(|reply| reply.header)) {
            Fate::Made(last) if changes.first().is_some_and(|first| last < first.revision) => {
                vec![Fate::Misplaced]
            }
            Fate::Made(last) => {
                let made =
                    changes.iter().map(|change| change.revision).take_while(|it| *it <= last);
                made.map(Fate::Made).collect()
            }
            fate => vec![fate],
        }
    }

    /// The same by transactions.
    pub(super) async fn transact(
        &self,
        changes: &[Change],
        plans: Vec<Plan>,
    ) -> Result<Vec<Fate>, Failure> {
        let client = self.kvd.as_ref().unwrap_or(&self.side.client);
        let mut requests = Vec::with_capacity(changes.len());
        for (at, (change, plan)) in changes.iter().zip(&plans).enumerate() {
            let guard = match self.kvd {
                Some(_) => Some(Guard::Revision),
                None => Guard::after(&changes[..at]),
            };
            let (Some(guard), Plan::Steps(steps)) = (guard, plan) else { break };
            requests.push(change.transaction(guard, steps.clone()));
        }
        let fates = round::send(client, requests).await;
        // These requests have no guard, so they are alone, and only the last resort.
        let needs_bare_request = match &fates[..] {
            [Fate::Refused(error), ..] => round::is_too_large(error),
            fates => fates.is_empty(),
        };
        let Some((change, plan)) = changes.iter().zip(plans).next().filter(|_| needs_bare_request)
        else {
            return Ok(fates);
        };
        if self.side.settled_revision().await? != change.revision - 1 {
            return Ok(vec![Fate::Misplaced]);
        }
        Ok(vec![match plan {
            Plan::LeaseEnd(id) => Fate::of(client.lease_revoke(id).await.map(|it| it.header)),
            Plan::Steps(steps) => match &steps[..] {
                [Step::Put(put)] => {
                    Fate::of(client.put_request(put.clone()).await.map(|it| it.header))
                }
                _ => Fate::of_transaction(client.txn(unguarded(steps)).await),
            },
        }])
    }
}

/// About the size of the request for a plan.
pub(super) fn bytes(plan: &Plan) -> usize {
    /// The tags and lengths around a step in nested transactions.
    const NESTING_BYTES: usize = 16;
    let Plan::Steps(steps) = plan else { return 0 };
    let of_step = |step: &Step| match step {
        Step::Put(put) => put.encoded_len(),
        Step::Delete(delete) => delete.encoded_len(),
    };
    steps.iter().map(|step| NESTING_BYTES + of_step(step)).sum()
}
