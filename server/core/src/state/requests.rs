//! Requests with an id: applied once, answered as often as they are sent ([`crate::sessions`]).

use sha1::{Digest as _, Sha1};

use super::State;
use super::commands::Wanted;
use crate::auth::Auth;
use crate::codec::{decode_outcome, encode_outcome};
use crate::command::{Actor, Command, Proposal};
use crate::ids::{LogId, RequestId};
use crate::limits::REQUEST_ANSWER_MEMORY_MAX;
use crate::meter::Cost;
use crate::outcome::{Applied, Fatal, Rejection};
use crate::sessions::Answer;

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
        let begun = owned(&self.tables.auth, id, proposal.actor.as_ref())
            .and_then(|id| Ok((id, self.sessions.lock().begin(id, at.index, &mut self.rows)?)));
        let id = match begun {
            Ok((id, None)) => id,
            Ok((_, Some(answer))) => return repeated(answer, at),
            Err(rejection) => return Ok(self.told(at, rejection.into())),
        };
        // Every member remembers the answer, so each builds it, but only as far as it can still be small enough.
        let kept = Cost { work: wanted.work_max, answer: REQUEST_ANSWER_MEMORY_MAX, ..Cost::ANY };
        // A scan of history passes keys that count as no work, so the entry's limit would not end it.
        let scans = matches!(&proposal.command, Command::Txn(txn) if txn.scans_history());
        let kept = (proposal.work_max.is_none() || !scans).then_some(kept);
        let mut done = self.perform(at.index, proposal, Wanted { kept, ..wanted })?;
        if matches!(done.outcome, Ok(_) | Err(Rejection::AnswerNotKept { .. })) {
            let answer =
                done.kept.take().map(|response| Applied::new(at, self.revision, Ok(response)));
            let answer = answer.as_ref().map(encode_outcome);
            self.sessions.lock().remember(id, answer, self.revision, &mut self.rows);
        }
        Ok(self.told(at, done))
    }
}

/// The result of a repeated request.
pub(crate) fn repeated(answer: Answer, at: LogId) -> Result<Applied, Fatal> {
    let first = match answer {
        Answer::Kept(answer) => decode_outcome(answer)
            .map_err(|error| Fatal::Invariant(format!("a remembered answer: {error}")))?,
        Answer::NotKept(revision) => {
            Applied::refused(at, revision, Rejection::AnswerNotKept { revision })
        }
    };
    Ok(Applied { log_id: at, repeated: true, ..first })
}

/// The request's id in a session that belongs to the user. Another user who gives the same id does not get the
/// remembered answer. Sessions end when authentication is turned on or off, because their owner is then another one.
pub(crate) fn owned(
    auth: &Auth,
    id: RequestId,
    actor: Option<&Actor>,
) -> Result<RequestId, Rejection> {
    if id.opened < auth.switched_at {
        return Err(Rejection::SessionUnknown);
    }
    let Some(actor) = actor.filter(|_| auth.enabled) else { return Ok(id) };
    // A hash that nobody can steer, or a user could choose an id that meets another one's session.
    let mut hash = Sha1::new();
    hash.update(id.client.to_be_bytes());
    hash.update(actor.user.as_bytes());
    let digest = hash.finalize();
    let client = digest.iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte));
    Ok(RequestId { client, ..id })
}
