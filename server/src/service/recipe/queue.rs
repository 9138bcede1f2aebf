//! The queue under a name. A caller waits until its key is the oldest. If it stops waiting, the key is deleted.

use bytes::Bytes;
use kvd_core::range::KeyRange;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::request_op::Request as Op;
use kvd_proto::mvccpb::KeyValue;
use tokio::sync::oneshot;
use tonic::Status;

use super::{Recipes, created_at, first_created, found, key, last_created, op, prefix, revision};
use crate::grpc::status::{is_too_many_requests, plain};

/// A caller's key in the queue.
pub(crate) struct QueuedKey {
    /// The header of the answer that showed that the key is the oldest.
    pub(crate) header: Option<pb::ResponseHeader>,
    pub(crate) key: Bytes,
    /// The revision at which the key was created.
    pub(crate) created: i64,
    /// The key's lease.
    pub(crate) lease: i64,
}

/// The goal of a waiting caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// To hold a lock. The key must still exist when the wait ends.
    Lock,
    /// To lead. The key's value is what the leader proclaims.
    Lead,
}

impl Recipes {
    /// Puts a key into the queue under a name, and waits until it is the oldest. If the caller stops waiting, the key
    /// is deleted.
    pub(crate) async fn wait_in_queue(
        &self,
        goal: Goal,
        name: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<QueuedKey, Status> {
        // Dropped when the call ends, for whatever reason.
        let (_call, gone) = oneshot::channel::<()>();
        let recipes = self.clone();
        // The work is in a separate task, so that the key is deleted even if the call is gone.
        let waited =
            tokio::spawn(async move { recipes.wait(goal, name, lease, value, gone).await });
        match waited.await {
            Ok(queued) => queued.map_err(plain),
            Err(_stopping) => Err(Status::unknown("etcdserver: server stopped")),
        }
    }

    async fn wait(
        &self,
        goal: Goal,
        name: Bytes,
        lease: i64,
        value: Bytes,
        mut gone: oneshot::Receiver<()>,
    ) -> Result<QueuedKey, Status> {
        let session = self.in_time_for(&mut gone, || self.session(&name, lease)).await?;
        // If a leader dies before it answers, the retry finds the key of the first attempt. The key could also be that
        // of an earlier call, so it is never deleted here and expires with its lease.
        let take = || self.take(goal, &name, session.lease, value.clone());
        let (queued, is_new, is_first) = self.in_time_for(&mut gone, take).await?;
        let first = async {
            match is_first {
                true => Ok(queued.header),
                false => self.until_first(goal, &name, &queued).await,
            }
        };
        // A caller that has left does not get the lock, because it would never release it.
        let waited = tokio::select! {
            biased;
            _gone = gone => Err(Status::cancelled("the caller has gone")),
            waited = first => waited,
        };
        match waited {
            Ok(header) => Ok(QueuedKey { header, ..queued }),
            // The caller goes on at another member with the same key. A late deletion would take the lock from it.
            Err(status) if self.node.sickness().is_some() => Err(status),
            Err(status) => {
                // A key that existed before belongs to an earlier call.
                let delete = || async {
                    let deleted = self.delete_created(queued.key.clone(), queued.created).await;
                    // A rate limit must only delay this, because the key would block all callers behind it.
                    deleted.map_err(|status| match is_too_many_requests(&status) {
                        true => Status::unavailable(status.message()),
                        false => status,
                    })
                };
                if is_new && let Err(error) = self.in_time(delete).await {
                    tracing::debug!(%error, "a queued key stays until its lease expires");
                }
                Err(status)
            }
        }
    }

    /// Puts the lease's key into the queue, or finds it there. Also returns whether the key is new, and whether it is
    /// the oldest.
    async fn take(
        &self,
        goal: Goal,
        name: &Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<(QueuedKey, bool, bool), Status> {
        let (own, prefix) = (key(name, lease), prefix(name));
        let put =
            pb::PutRequest { key: own.clone(), value: value.clone(), lease, ..Default::default() };
        let get = pb::RangeRequest { key: own.clone(), ..Default::default() };
        let first = op(Op::RequestRange(first_created(&prefix)));
        let answer = self
            .txn(pb::TxnRequest {
                compare: vec![created_at(own.clone(), 0)],
                success: vec![op(Op::RequestPut(put)), first.clone()],
                failure: vec![op(Op::RequestRange(get)), first],
            })
            .await?;
        let created = match found(&answer, 0).first() {
            Some(own) if !answer.succeeded => own.create_revision,
            _ => revision(answer.header.as_ref()),
        };
        let is_first =
            found(&answer, 1).first().is_none_or(|first| first.create_revision == created);
        let says_something_else =
            |own: &KeyValue| goal == Goal::Lead && !answer.succeeded && own.value != value;
        let is_outdated = found(&answer, 0).first().is_some_and(says_something_else);
        let queued = QueuedKey { header: answer.header, key: own, created, lease };
        if is_outdated {
            self.proclaim(&queued, value).await?;
        }
        Ok((queued, answer.succeeded, is_first))
    }

    /// Replaces the value that a leader proclaims. Fails if its key is gone, because only the current leader may
    /// proclaim.
    pub(crate) async fn proclaim(
        &self,
        queued: &QueuedKey,
        value: Bytes,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let (key, lease) = (queued.key.clone(), queued.lease);
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let answer = self
            .txn(pb::TxnRequest {
                compare: vec![created_at(key, queued.created)],
                success: vec![op(Op::RequestPut(put))],
                failure: Vec::new(),
            })
            .await?;
        match answer.succeeded {
            true => Ok(answer.header),
            false => Err(Status::unknown("election: not leader")),
        }
    }

    /// Waits until all older keys are gone. Each caller watches only the next older key, so a deletion wakes only one
    /// caller.
    async fn until_first(
        &self,
        goal: Goal,
        name: &Bytes,
        queued: &QueuedKey,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let prefix = prefix(name);
        loop {
            let before = self.range_in_time(&last_created(&prefix, queued.created - 1)).await?;
            // A copy, so that the other caller's value is not kept during the wait.
            let nearest = before.kvs.into_iter().next().map(|kv| Bytes::copy_from_slice(&kv.key));
            let Some(nearest) = nearest else { break };
            let from = revision(before.header.as_ref());
            self.changed(KeyRange::Key(nearest), from, true).await?;
        }
        if goal == Goal::Lead {
            return Ok(queued.header);
        }
        let own = pb::RangeRequest { key: queued.key.clone(), ..Default::default() };
        let own = self.range_in_time(&own).await?;
        match own.kvs.first() {
            Some(kv) if kv.create_revision == queued.created => Ok(own.header),
            _ => Err(Status::unknown("mutex: session is expired")),
        }
    }
}
