//! A write on its way to the log. The member admits it if the store may grow, keeps it out of the log if the state
//! machine would refuse it, and has it wait for its turn, all within one deadline. Afterwards it builds a large answer.
//!
//! A write must have the same result on all members, so a member's budget can act only before the log, or on the
//! answer:
//!
//! ```text
//!   1 core/view/foresee   the state machine's checks on a View, and the cost; a refusal is checked again after a
//!                         read barrier
//!   2 fair/throttle       the write waits for its turn; an expensive one runs alone
//!   3 core/state/keys     every member: compares within the entry's limit on work, or refuses
//!                         the leader: builds a small answer within `committed`, or reports only the revisions
//!                         with a request id: builds the answer only while it can still be remembered
//!   4 core/view/answers   the client's member builds any other answer from history, and reads its keys as it sends them
//! ```

mod import;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::auth::Need;
use kvd_core::codec::decode_proposal;
use kvd_core::command::{Actor, AlarmChange, AlarmKind, Command, Proposal, TxnOp};
use kvd_core::excess::{Excess, check_command};
use kvd_core::limits::TXN_WORK_MAX;
use kvd_core::meter::Cost;
use kvd_core::outcome::{Applied, Hold, Rejection};
use kvd_core::query::WrittenAnswer;
use kvd_core::quota;
use kvd_core::range::KeyRange;
use kvd_core::view::{EncodedKvs, View};
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use parking_lot::Mutex;
use tokio::time::Instant;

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
use crate::limits::{CALL_COST, KEY_COST, ROLELESS_WRITE_INTERVAL, ROLELESS_WRITES_AT_ONCE};
use crate::migration::changes_hold;
use crate::quorum::propose::{Deadline, Proposer};
use crate::refusals::{Refusals, Refused};
use crate::space::{Admitted, Takes};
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
    deadline: Deadline,
}

/// A write that was applied.
#[derive(Debug)]
pub struct Written {
    /// Its outcome is a success.
    pub applied: Applied,
    /// If the answer is only an outline: the [keys of its operations](kvd_core::view::EncodedAnswer).
    pub keys: Option<Vec<EncodedKvs>>,
    /// Keep it until the answer is sent.
    pub share: Share,
}

impl Written {
    fn whole(applied: Applied, share: Share) -> Result<Self, RequestError> {
        applied.outcome.as_ref().map_err(Rejection::clone)?;
        Ok(Self { applied, keys: None, share })
    }
}

impl AdmittedWrite<'_> {
    /// Proposes the command, and answers once it is visible on this member. If a request with the same id was applied
    /// before, it is not applied again: the caller gets the original answer.
    pub fn write(self) -> impl Future<Output = Result<Written, RequestError>> {
        self.writer.write(self.caller, self.command, self.room, self.deadline)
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
        let (mut room, deadline) = (None, self.deadline(caller));
        if cost_bytes > 0 {
            let admitted = self.cluster.space.admit(Takes::Data(cost_bytes), deadline.admission);
            room = Some(admitted.await.ok_or(Rejection::NoSpace)?);
            self.check_quota(caller, cost_bytes, command.as_ref().ok()).await?;
        }
        Ok(AdmittedWrite { writer: self, caller, command: command?, room, deadline })
    }

    fn deadline(&self, caller: &Caller) -> Deadline {
        let outcome = caller.due.unwrap_or_else(|| Instant::now() + self.timeout);
        Deadline { admission: outcome - self.timeout / 4, outcome }
    }

    /// The quotas of prefixes and users as this member has applied them, with the writes that they have refused here.
    pub fn quotas(&self) -> Vec<(quota::Quota, Refused)> {
        self.refusals.of(self.cluster.view().quotas())
    }

    /// Writes a command of the member itself, which no quota limits.
    pub(crate) async fn write_own(&self, command: Command) -> Result<(), RequestError> {
        self.write(&Caller::OWN, command, None, self.deadline(&Caller::OWN)).await.map(drop)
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
        deadline: Deadline,
    ) -> Result<Written, RequestError> {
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
        let applied = self.screen_and_propose(caller, command, room.is_some(), deadline).await;
        if let Some(write) = audited {
            write.end(&applied);
        }
        if let Err(RequestError::Rejected(Rejection::QuotaFull(id))) = applied {
            self.refusals.count(self.cluster.view().quotas(), id, |refused| refused.full += 1);
        }
        let mut written = applied?;
        written.share.wait_for(caller.client.as_deref());
        if caller.user.actor().is_some() {
            self.availability.await_comparison(self.timeout).await?;
        }
        // The write was applied. But if this member's state turned out to be wrong, or the member was removed while its
        // process was frozen, its answer may be wrong too: the client is told that the outcome is unknown.
        self.availability.fence().check().map_err(|_fenced| Unavailable::Timeout)?;
        self.availability.belongs().await.map_err(|_removed| Unavailable::Timeout)?;
        Ok(written)
    }

    /// Proposes a command, unless it would be refused.
    async fn screen_and_propose(
        &self,
        caller: &Caller,
        command: Command,
        has_room: bool,
        deadline: Deadline,
    ) -> Result<Written, RequestError> {
        let proposal = Arc::new(self.proposal(caller, command));
        let encoded = self.proposer.encode(&proposal)?;
        if proposal.actor.is_none() {
            let applied = self.proposer.propose(Demand::OWN, deadline, encoded).await?;
            return Written::whole(applied, Share::default());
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
                return Written::whole(first, Share::default());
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
        // The View holds up compaction, so it is kept only if the answer may have to be built from history.
        let history = Some(view).filter(|_| may_return_keys(&proposal.command));
        let _room = if is_short {
            let takes = Takes::Entry(encoded.len() as u64);
            let admitted = Box::pin(self.cluster.space.admit(takes, deadline.admission));
            Some(admitted.await.ok_or(Unavailable::TooManyRequests)?)
        } else {
            None
        };
        let compressed = self.compression.encode(flow, &proposal).await;
        // Its keys and values are parts of the connection's buffer.
        drop(proposal);
        let cost = CALL_COST + encoded.len() as u64 + cost.work + KEY_COST * cost.keys;
        let committing = tally::during(Step::Commit);
        let demand = Demand { flow, cost };
        let mut applied = self.propose(demand, deadline, encoded.clone(), compressed).await?;
        drop(committing);
        applied.hold = Hold::default();
        let is_kept = !matches!(applied.outcome, Err(Rejection::AnswerNotKept { .. }));
        match self.budgets.answers.try_take(applied.answer_bytes()).filter(|_| is_kept) {
            Some(share) => Written::whole(applied, share),
            None => Box::pin(self.answer_from_history(flow, applied, encoded, history)).await,
        }
    }

    /// Proposes the compressed form of a proposal if there is one, and the plain form if its dictionary was removed
    /// meanwhile.
    async fn propose(
        &self,
        demand: Demand,
        deadline: Deadline,
        plain: Bytes,
        compressed: Option<Bytes>,
    ) -> Result<Applied, Unavailable> {
        let mut plain = Some(plain);
        let mut form = compressed.or_else(|| plain.take()).unwrap_or_default();
        loop {
            let applied = self.proposer.propose(demand, deadline, form).await?;
            match plain.take().filter(|_| applied.outcome == Err(Rejection::NotDecompressed)) {
                Some(plain) => form = plain,
                None => return Ok(applied),
            }
        }
    }

    /// Builds an answer that was too large for the applier, or for which there is no memory now. The write is applied, so
    /// no error of this step may look like its refusal.
    async fn answer_from_history(
        &self,
        flow: Flow,
        mut applied: Applied,
        proposal: Bytes,
        history: Option<View>,
    ) -> Result<Written, RequestError> {
        let (Some(before), Ok(proposal)) = (applied.revision_before, decode_proposal(proposal))
        else {
            // The answer to a repeated request comes from its session, and not from history.
            let share = self.budgets.committed.try_take(applied.answer_bytes());
            return Written::whole(applied, share.unwrap_or_default());
        };
        applied.drop_answer();
        let view = self.cluster.view();
        let view = history.map_or_else(|| view.clone(), |history| view.with_history_of(&history));
        let query = WrittenAnswer(proposal.command, before);
        match self.reader.answer_query(flow, &view, query).await {
            Ok((answer, share))
                if answer.revision == applied.revision && view.at() >= applied.log_id =>
            {
                applied.outcome = Ok(answer.outline);
                Ok(Written { applied, keys: Some(answer.keys), share })
            }
            _ => Written::whole(applied, Share::default()),
        }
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
        let limit = limit.with_memory(self.budgets.answer_bytes_max());
        let proposal = Arc::clone(proposal);
        let read = Arc::new(move |view: &View, access| view.foresee(&proposal, access));
        match self.reader.measured(flow, view, limit, &read).await? {
            (Some(()), used) => Ok(used),
            (None, used) => Err(excess(used, limit).into()),
        }
    }
}

fn may_return_keys(command: &Command) -> bool {
    match command {
        Command::Put(put) => put.prev_kv,
        Command::DeleteRange(delete) => delete.prev_kv,
        command => matches!(command, Command::Txn(_)),
    }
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
        let mut full_at = self.full_at.lock();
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
