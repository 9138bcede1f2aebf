//! A client's write on its way to the log. It is kept out if the state machine would refuse it, and waits until this
//! member has the memory for its answer.

use std::sync::{Arc, Mutex, PoisonError};

use kvd_core::command::{Actor, Command, Proposal, TxnOp};
use kvd_core::limits::{KEY_WORK, TXN_WORK_MAX};
use kvd_core::meter::Cost;
use kvd_core::outcome::{Applied, Hold, Rejection};
use kvd_core::range::KeyRange;
use kvd_core::view::View;
use tokio::time::Instant;

use super::read::excess;
use crate::Caller;
use crate::budget::Share;
use crate::error::{RequestError, Unavailable};
use crate::limits::{PROPOSAL_BYTE_WORK, ROLELESS_WRITE_INTERVAL, ROLELESS_WRITES_AT_ONCE};
use crate::node::Node;
use crate::peer::identity::BOUNDS_SINCE;

/// Rations the writes of all users without a role. As in etcd, they may grant and revoke leases, although they can attach
/// no key.
#[derive(Debug, Default)]
pub(crate) struct Ration {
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
pub(crate) fn lacks_role(view: &View, actor: Option<&Actor>) -> bool {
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

impl Node {
    /// Proposes a command, unless it would be refused. The share covers the memory of the answer.
    pub(crate) async fn screen_and_propose(
        &self,
        caller: &Caller,
        command: Command,
    ) -> Result<(Applied, Share), RequestError> {
        let proposal = Arc::new(self.proposal(caller, command));
        let encoded = self.proposer.encode(&proposal)?;
        if proposal.actor.is_none() {
            return Ok((self.proposer.propose(encoded).await?, Share::default()));
        }
        let mut view = self.view();
        let mut foreseen = self.foresee(&view, &proposal).await;
        if matches!(foreseen, Err(RequestError::Rejected(Rejection::FutureRevision)))
            && let Some(rest) = without_order_guard(&proposal)
        {
            foreseen = Box::pin(self.foresee(&view, &Arc::new(rest))).await;
        }
        if matches!(foreseen, Err(RequestError::Rejected(_))) {
            // The reason may have ended a moment ago, through another member.
            view = Box::pin(self.barrier()).await?;
            foreseen = Box::pin(self.foresee(&view, &proposal)).await;
        }
        // A request that was applied keeps its answer, whatever has changed since.
        let cost = match (self.checked(view.recall(&proposal)), foreseen) {
            (Ok(Some(first)), Err(RequestError::Rejected(_))) => {
                self.published.visible(first.log_id.index).await;
                first.outcome.clone()?;
                return Ok((first, Share::default()));
            }
            (Err(refused), Err(RequestError::Rejected(_))) => return Err(refused),
            (_, foreseen) => foreseen?,
        };
        if lacks_role(&view, proposal.actor.as_ref()) {
            self.roleless_writes.take(Instant::now())?;
        }
        // Its keys and values are parts of the connection's buffer, and the View would hold up compaction.
        drop((proposal, view));
        let share = self.budgets.answers.take(cost.answer).await?;
        let work = cost.work.max(KEY_WORK * cost.keys)
            + cost.answer
            + PROPOSAL_BYTE_WORK * encoded.len() as u64;
        let turn = self.budgets.applying.take(work).await?;
        let applied = if turn.bytes() == 0 {
            self.proposer.propose(encoded).await?
        } else {
            // The entry stays in the log if its client gives up, so its turn must not end with the call.
            let proposer = Arc::clone(&self.proposer);
            let proposed = tokio::spawn(async move { (proposer.propose(encoded).await, turn).0 });
            proposed.await.map_err(|_ended| Unavailable::Timeout)??
        };
        self.cover(applied, share)
    }

    fn proposal(&self, caller: &Caller, command: Command) -> Proposal {
        let Caller { request_id, trace, .. } = *caller;
        let may_be_long = matches!(&command, Command::Txn(txn) if !txn.is_brief());
        let work_max = (may_be_long && self.members_know(BOUNDS_SINCE)).then_some(TXN_WORK_MAX);
        // This member may not have applied the change that makes the token invalid.
        let password_at = caller.user.password_at().filter(|_| self.members_know(BOUNDS_SINCE));
        let actor = caller.user.actor().cloned();
        Proposal { trace, request_id, actor, work_max, password_at, command }
    }

    /// What the proposal would cost in this View, or why it would be refused.
    async fn foresee(&self, view: &View, proposal: &Arc<Proposal>) -> Result<Cost, RequestError> {
        self.checked(view.recall(proposal))?;
        // A single put or delete passes over its keys once, however many there are.
        let limit = if matches!(proposal.command, Command::Txn(_)) { Cost::TXN } else { Cost::ANY };
        let limit = limit.with_memory(self.budgets.answer_bytes_max);
        let proposal = Arc::clone(proposal);
        let read = Arc::new(move |view: &View, access| view.foresee(&proposal, access));
        match self.measured(view, limit, &read).await? {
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
