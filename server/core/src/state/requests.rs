//! Requests with an id: applied once, answered as often as they are sent ([`crate::sessions`]).

use super::State;
use super::commands::Wanted;
use crate::admission::owned_id;
use crate::codec::encode_outcome;
use crate::command::{Command, Proposal};
use crate::ids::{LogId, RequestId};
use crate::limits::REQUEST_ANSWER_MEMORY_MAX;
use crate::meter::Cost;
use crate::outcome::{Applied, Fatal, Rejection};

impl Wanted {
    /// Every member remembers the answer, so each builds it, but only as far as it can still be small enough.
    pub(super) fn kept_limit(self, proposal: &Proposal) -> Option<Cost> {
        let kept = Cost { work: self.work_max, answer: REQUEST_ANSWER_MEMORY_MAX, ..Cost::ANY };
        // A scan of history passes keys that count as no work, so the entry's limit would not end it.
        let scans = matches!(&proposal.command, Command::Txn(txn) if txn.scans_history());
        proposal.request_id.filter(|_| proposal.work_max.is_none() || !scans).map(|_| kept)
    }
}

impl State {
    /// Applies a request unless it was applied before. Remembered answers are checked before alarms: a request that was
    /// applied stays applied, even if an alarm was raised since.
    pub(super) fn once(
        &mut self,
        at: LogId,
        id: RequestId,
        proposal: &Proposal,
        wanted: Wanted,
    ) -> Result<Applied, Fatal> {
        let begun = owned_id(&self.tables.auth, id, proposal.actor.as_ref())
            .and_then(|id| Ok((id, self.sessions.lock().begin(id, at.index, &mut self.rows)?)));
        let id = match begun {
            Ok((id, None)) => id,
            Ok((_, Some(answer))) => return answer.repeated(at),
            Err(rejection) => return Ok(self.result_of(at, rejection.into())),
        };
        let kept = wanted.kept_limit(proposal);
        let mut done = self.perform(at.index, proposal, Wanted { kept, ..wanted })?;
        if matches!(done.outcome, Ok(_) | Err(Rejection::AnswerNotKept { .. })) {
            let answer =
                done.kept.take().map(|response| Applied::new(at, self.revision, Ok(response)));
            let answer = answer.as_ref().map(encode_outcome);
            self.sessions.lock().remember(id, answer, self.revision, &mut self.rows);
        }
        Ok(self.result_of(at, done))
    }
}
