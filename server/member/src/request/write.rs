//! A write on its way to the log. The member admits it if the store may grow, keeps it out of the log if the state
//! machine would refuse it, and waits until it has the memory for the answer.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::auth::Need;
use kvd_core::command::{Actor, AlarmChange, AlarmKind, Command, Proposal, TxnOp};
use kvd_core::excess::{Excess, check_command};
use kvd_core::limits::{KEY_WORK, TXN_WORK_MAX};
use kvd_core::meter::Cost;
use kvd_core::outcome::{Applied, Hold, Rejection};
use kvd_core::quota;
use kvd_core::range::KeyRange;
use kvd_core::view::View;
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use tokio::time::{Instant, timeout};

use super::compression::Compression;
use super::door::permit;
use super::quota::Quota;
use super::read::{Reader, excess};
use crate::availability::Availability;
use crate::budget::{Budgets, Share};
use crate::cluster::Cluster;
use crate::error::{RequestError, Unavailable};
use crate::fair::{Demand, Flow};
use crate::handles::Handles;
use crate::limits::{
    CALL_COST, KEY_COST, PROPOSAL_BYTE_WORK, ROLELESS_WRITE_INTERVAL, ROLELESS_WRITES_AT_ONCE,
};
use crate::migration::changes_hold;
use crate::quorum::propose::Proposer;
use crate::refusals::{Refusals, Refused};
use crate::space::Admitted;
use crate::{Caller, audit};

/// Serves writes.
pub struct Writer {
    cluster: Cluster,
    availability: Arc<Availability>,
    reader: Arc<Reader>,
    proposer: Arc<Proposer>,
    compression: Compression,
    budgets: Arc<Budgets>,
    quota: Quota,
    refusals: Refusals,
    roleless_writes: Ration,
    /// How long a request may take.
    timeout: Duration,
}

/// A write that this member has admitted.
#[must_use]
pub struct AdmittedWrite<'a> {
    writer: &'a Writer,
    caller: &'a Caller,
    command: Command,
    room: Option<Admitted<'a>>,
}

impl AdmittedWrite<'_> {
    /// Proposes the command, and answers once it is visible on this member. If a request with the same id was applied
    /// before, it is not applied again: the caller gets the original answer. Keep the share until the answer is sent.
    pub fn write(self) -> impl Future<Output = Result<(Applied, Share), RequestError>> {
        self.writer.write(self.caller, self.command, self.room)
    }
}

impl Writer {
    pub(super) fn new(
        handles: &Handles<'_>,
        reader: Arc<Reader>,
        compression: Compression,
    ) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            reader,
            compression,
            proposer: Arc::clone(&handles.proposer),
            budgets: Arc::clone(&handles.budgets),
            quota: Quota::new(handles),
            refusals: handles.refusals.clone(),
            roleless_writes: Ration::default(),
            timeout: handles.config.limits.request_timeout(),
        }
    }

    /// Admits a command that grows the store by this much; zero always passes. A malformed command is refused last,
    /// because etcd's clients are told that the store is full before any other error of their request.
    pub async fn admit<'a>(
        &'a self,
        caller: &'a Caller,
        cost_bytes: u64,
        command: Result<Command, Rejection>,
    ) -> Result<AdmittedWrite<'a>, RequestError> {
        let mut room = None;
        if cost_bytes > 0 {
            room = Some(
                self.cluster
                    .space
                    .admit(cost_bytes, self.timeout)
                    .await
                    .ok_or(Rejection::NoSpace)?,
            );
            self.check_quota(caller, cost_bytes, command.as_ref().ok()).await?;
        }
        Ok(AdmittedWrite { writer: self, caller, command: command?, room })
    }

    /// The quotas of prefixes and users as this member has applied them, with the writes that they have refused here.
    pub fn quotas(&self) -> Vec<(quota::Quota, Refused)> {
        self.refusals.of(self.cluster.view().quotas())
    }

    /// Writes a command of the member itself, which no quota limits.
    pub(crate) async fn write_own(&self, command: Command) -> Result<(), RequestError> {
        self.write(&Caller::OWN, command, None).await.map(drop)
    }

    /// Admits no more writes, and waits for those of other members.
    pub(crate) async fn finish(&self) {
        self.proposer.finish().await;
    }

    async fn check_quota(
        &self,
        caller: &Caller,
        cost_bytes: u64,
        command: Option<&Command>,
    ) -> Result<(), RequestError> {
        let view = self.cluster.view();
        if self.quota.allows(&view, cost_bytes) {
            return Ok(());
        }
        // Only a caller who may make the write stops the writes of others.
        let actor = caller.user.actor();
        let is_permitted = command.is_some_and(|command| view.permits(actor, command).is_ok());
        if is_permitted && lacks_role(&view, actor) {
            return Err(Rejection::NoSpace.into());
        }
        if is_permitted {
            let raise = AlarmChange {
                raise: true,
                member: self.cluster.own_id(),
                kind: AlarmKind::NoSpace,
            };
            if !view.alarms().contains(&(raise.member, raise.kind)) {
                Box::pin(self.write_own(Command::Alarm(raise))).await?;
            }
        }
        if caller.request_id.is_some() && command.is_some() {
            // The request may have been applied before. It is recognised by its id; a new one is refused because of the
            // alarm or the rights.
            return Ok(());
        }
        Err(Rejection::NoSpace.into())
    }

    async fn write(
        &self,
        caller: &Caller,
        command: Command,
        room: Option<Admitted<'_>>,
    ) -> Result<(Applied, Share), RequestError> {
        self.availability.check(caller)?;
        self.availability.belongs().await?;
        if matches!(command, Command::Auth(_) | Command::Quota(_) | Command::Alarm(_))
            && check_command(&self.cluster.view(), &command).is_err()
        {
            // A client may have made room a moment ago, through another member. Rare steps are boxed, so that the future
            // of each write stays small.
            check_command(&Box::pin(self.reader.barrier()).await?, &command)?;
        }
        if changes_hold(&command) {
            permit(&self.cluster.view(), caller, || vec![Need::Root])?;
        }
        // Only the token. The entry carries it, but a request that is answered from memory has no entry.
        permit(&self.cluster.view(), caller, Vec::new)?;
        let audited = audit::Write::begin(caller, &command);
        let applied = self.screen_and_propose(caller, command, room.is_some()).await;
        if let Some(write) = audited {
            write.end(&applied);
        }
        if let Err(RequestError::Rejected(Rejection::QuotaFull(id))) = applied {
            self.refusals.count(self.cluster.view().quotas(), id, |refused| refused.full += 1);
        }
        let (applied, mut share) = applied?;
        share.wait_for(caller.client.as_deref());
        if caller.user.actor().is_some() {
            self.availability.await_comparison(self.timeout).await?;
        }
        // The write was applied. But if this member's state turned out to be wrong, or the member was removed while its
        // process was frozen, its answer may be wrong too: the client is told that the outcome is unknown.
        self.availability.fence().check().map_err(|_fenced| Unavailable::Timeout)?;
        self.availability.belongs().await.map_err(|_removed| Unavailable::Timeout)?;
        Ok((applied, share))
    }

    /// Proposes a command, unless it would be refused. The share covers the memory of the answer.
    async fn screen_and_propose(
        &self,
        caller: &Caller,
        command: Command,
        has_room: bool,
    ) -> Result<(Applied, Share), RequestError> {
        let proposal = Arc::new(self.proposal(caller, command));
        let encoded = self.proposer.encode(&proposal)?;
        if proposal.actor.is_none() {
            return Ok((self.proposer.propose(Demand::OWN, encoded).await?, Share::default()));
        }
        let flow = caller.flow();
        let mut view = self.cluster.view();
        let mut foreseen = self.foresee(flow, &view, &proposal).await;
        if matches!(foreseen, Err(RequestError::Rejected(Rejection::FutureRevision)))
            && let Some(rest) = without_order_guard(&proposal)
        {
            foreseen = Box::pin(self.foresee(flow, &view, &Arc::new(rest))).await;
        }
        if matches!(foreseen, Err(RequestError::Rejected(_))) {
            // The reason may have ended a moment ago, through another member.
            view = Box::pin(self.reader.barrier()).await?;
            foreseen = Box::pin(self.foresee(flow, &view, &proposal)).await;
        }
        // A request that was applied keeps its answer, whatever has changed since.
        let cost = match (self.reader.checked(view.recall(&proposal)), foreseen) {
            (Ok(Some(first)), Err(RequestError::Rejected(_))) => {
                self.cluster.published.visible(first.log_id.index).await;
                first.outcome.clone()?;
                return Ok((first, Share::default()));
            }
            (Err(refused), Err(RequestError::Rejected(_))) => return Err(refused),
            (_, foreseen) => foreseen?,
        };
        if lacks_role(&view, proposal.actor.as_ref()) {
            self.roleless_writes.take(Instant::now())?;
        }
        let is_short = !has_room && self.cluster.space.volume.room().is_short();
        if is_short {
            Box::pin(self.check_tombstones(flow, &view, &proposal)).await?;
        }
        // The View would hold up compaction.
        drop(view);
        let _room = if is_short {
            let paced = Box::pin(self.cluster.space.pace(encoded.len() as u64, self.timeout));
            Some(paced.await.ok_or(Unavailable::TooManyRequests)?)
        } else {
            None
        };
        let compressed = self.compression.encode(flow, &proposal).await;
        // Its keys and values are parts of the connection's buffer.
        drop(proposal);
        let bytes = encoded.len() as u64 + cost.answer + cost.work;
        let demand = Demand { flow, cost: CALL_COST + bytes + KEY_COST * cost.keys };
        if self.budgets.unsealed.is_narrow() {
            let passed = Box::pin(timeout(self.timeout, self.budgets.unsealed.pass(demand))).await;
            passed.map_err(|_elapsed| Unavailable::TooManyRequests)?;
        }
        let share = self.budgets.answers.take(flow, cost.answer).await?;
        let work = cost.work.max(KEY_WORK * cost.keys)
            + cost.answer
            + PROPOSAL_BYTE_WORK * encoded.len() as u64;
        let turn = self.budgets.applying.take(flow, work).await?;
        let _step = tally::during(Step::Commit);
        let applied = if turn.bytes() == 0 {
            propose(&self.proposer, demand, encoded, compressed).await?
        } else {
            // The entry stays in the log if its client gives up, so its turn must not end with the call.
            let proposer = Arc::clone(&self.proposer);
            let proposed =
                async move { (propose(&proposer, demand, encoded, compressed).await, turn).0 };
            tokio::spawn(proposed).await.map_err(|_ended| Unavailable::Timeout)??
        };
        self.cover(applied, share)
    }

    /// Refuses deletes whose tombstones do not fit on a quorum: no compaction could follow them. Small ones always pass.
    async fn check_tombstones(
        &self,
        flow: Flow,
        view: &View,
        proposal: &Arc<Proposal>,
    ) -> Result<(), RequestError> {
        let (space, proposal) = (&self.cluster.space, Arc::clone(proposal));
        let undeletable = space.undeletable_bytes();
        if undeletable == 0 {
            return Ok(());
        }
        let count =
            move |view: &View, access| view.tombstone_bytes(&proposal.command, access).map(Ok);
        let (bytes, all) = self
            .reader
            .measured(flow, view, Cost::ANY, &Arc::new(count))
            .await?
            .0
            .unwrap_or_default();
        let fits = bytes <= all.saturating_sub(undeletable).max(space.volume.plan().grain_bytes());
        if fits { Ok(()) } else { Err(Excess::Tombstones.into()) }
    }

    fn proposal(&self, caller: &Caller, command: Command) -> Proposal {
        let Caller { request_id, trace, .. } = *caller;
        let may_be_long = matches!(&command, Command::Txn(txn) if !txn.is_brief());
        let work_max = may_be_long.then_some(TXN_WORK_MAX);
        // This member may not have applied the change that makes the token invalid.
        let password_at = caller.user.password_at();
        let actor = caller.user.actor().cloned();
        Proposal { trace, request_id, actor, work_max, password_at, command }
    }

    /// The cost of the proposal in this View, or the reason for its rejection.
    async fn foresee(
        &self,
        flow: Flow,
        view: &View,
        proposal: &Arc<Proposal>,
    ) -> Result<Cost, RequestError> {
        self.reader.checked(view.recall(proposal))?;
        // A single put or delete passes over its keys once, however many there are.
        let limit = if matches!(proposal.command, Command::Txn(_)) { Cost::TXN } else { Cost::ANY };
        let limit = limit.with_memory(self.budgets.answer_bytes_max);
        let proposal = Arc::clone(proposal);
        let read = Arc::new(move |view: &View, access| view.foresee(&proposal, access));
        match self.reader.measured(flow, view, limit, &read).await? {
            (Some(()), used) => Ok(used),
            (None, used) => Err(excess(used, limit).into()),
        }
    }

    /// Finds the memory for an answer that is larger than foreseen. Without any, the client learns only that the write
    /// was applied.
    fn cover(
        &self,
        mut applied: Applied,
        mut share: Share,
    ) -> Result<(Applied, Share), RequestError> {
        applied.hold = Hold::default();
        let bytes = applied.answer_bytes();
        if bytes > share.bytes() {
            let found = self.budgets.answers.try_take(bytes);
            let found = found.or_else(|| self.budgets.committed.try_take(bytes));
            share = found.ok_or(Rejection::AnswerNotKept { revision: applied.revision })?;
        }
        share.shrink(bytes);
        Ok((applied, share))
    }
}

/// Proposes the compressed form of a proposal if there is one, and the plain form if its dictionary was removed meanwhile.
async fn propose(
    proposer: &Proposer,
    demand: Demand,
    plain: Bytes,
    compressed: Option<Bytes>,
) -> Result<Applied, RequestError> {
    if let Some(compressed) = compressed {
        match proposer.propose(demand, compressed).await {
            Err(RequestError::Rejected(Rejection::NotDecompressed)) => {}
            outcome => return outcome,
        }
    }
    proposer.propose(demand, plain).await
}

/// Rations the writes of all users without a role. As in etcd, they may grant and revoke leases, although they can attach
/// no key.
#[derive(Debug, Default)]
struct Ration {
    /// When the whole ration is there again.
    full_at: Mutex<Option<Instant>>,
}

impl Ration {
    fn take(&self, now: Instant) -> Result<(), Unavailable> {
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        let next = full_at.map_or(now, |at| at.max(now)) + ROLELESS_WRITE_INTERVAL;
        if next > now + ROLELESS_WRITES_AT_ONCE * ROLELESS_WRITE_INTERVAL {
            return Err(Unavailable::TooManyRequests);
        }
        *full_at = Some(next);
        Ok(())
    }
}

/// Whether authentication is on, and the client is no user with a role.
fn lacks_role(view: &View, actor: Option<&Actor>) -> bool {
    let auth = view.auth();
    let lacks_role = |actor: &Actor| auth.user(&actor.user).is_none_or(|it| it.roles.is_empty());
    auth.enabled && actor.is_some_and(lacks_role)
}

/// The proposal without its first operation, if that only counts one key at a revision. A client that sends writes without
/// waiting for their responses orders them in this way. The revision is then still on its way to the log, so only the state
/// machine can judge it.
fn without_order_guard(proposal: &Proposal) -> Option<Proposal> {
    let mut rest = proposal.clone();
    let Command::Txn(txn) = &mut rest.command else { return None };
    let TxnOp::Range(first) = txn.success.first()? else { return None };
    if !first.count_only || !matches!(first.range, KeyRange::Key(_)) {
        return None;
    }
    txn.success.remove(0);
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ration_comes_back_slowly() {
        let (ration, now) = (Ration::default(), Instant::now());
        let taken = |at| (0..1000).filter(|_| ration.take(at).is_ok()).count();
        assert_eq!(taken(now), ROLELESS_WRITES_AT_ONCE as usize);
        assert_eq!(taken(now + 2 * ROLELESS_WRITE_INTERVAL), 2);
        assert_eq!(taken(now + 1000 * ROLELESS_WRITE_INTERVAL), ROLELESS_WRITES_AT_ONCE as usize);
    }
}
