//! Remembered answers to requests with an id, so that a repeated request is answered and not applied again.
//!
//! A client opens a session by asking for an index that a majority confirmed, `opened`, and numbers its requests,
//! starting at 1. For each session, the state has the number up to which the client will not repeat any request
//! (`settled`), and the answer to each successful request after it. A request is refused if its number is at or below
//! `settled`, or more than a window above it. Refusals are not remembered: they changed nothing, so a repetition is
//! decided again.
//!
//! Memory is limited: the least recently used sessions are forgotten with their answers, and `floor` keeps the highest
//! index at which any of them was used. An unknown session is created only if `floor < opened`, and only by an entry
//! after `opened`.
//!
//! **A request is never applied twice.** Assume that the entry at A applied it. Its session existed, so `opened < A`,
//! and its answer is remembered. A repetition after A finds that answer, or one of these is true:
//! - The client settled the number. `settled` only grows, so the number stays outside the window as long as the session
//!   exists.
//! - The session was forgotten. It was last used at A or later, so `opened < A <= floor` from then on. `floor` only
//!   grows, so a session with this `opened` is never created again. If the same client opened another session later,
//!   its `opened` differs from the one in the request's id, and the request is refused.
//!
//! If a client opens a session after another was forgotten, its `opened` is at or after the entry that forgot it, and
//! so above `floor`. The new session is therefore accepted, unless thousands of others are used before its first
//! request.
//!
//! This module knows nothing of commands: the caller says what to remember.
//!
//! A request's id travels from the call's metadata (`grpc/request_id.rs` in the server) through the caller into the
//! proposal. Opening a session stores nothing. Sessions and answers are rows, so checkpoints, snapshots and the state's
//! hash include them; a request without an id touches none of them. `limits.rs` has their limits. If an answer is too
//! large, or belongs to a transaction with a range of keys at a given revision, only its revision is kept, and the
//! client is told so.
//!
//! A repeated request gets its answer even if an alarm, the quota or lost permissions refuse new writes, and then needs
//! no entry (`view/foresee.rs`). Only a member whose own disk is full refuses without looking, which does not say
//! whether the request was applied before.

mod rows;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use self::rows::{
    decode_answer, decode_answer_key, decode_index, decode_session, encode_answer,
    encode_answer_key, encode_index, encode_session,
};
use crate::checkpoint::Table;
use crate::codec::{DecodeError, decode_outcome};
use crate::ids::{Index, LogId, RequestId, Revision};
use crate::limits::{
    REQUEST_ANSWER_BYTES_MAX, REQUEST_ANSWERS_MAX, REQUEST_SESSIONS_MAX, REQUEST_WINDOW,
};
use crate::mutants::{Mutant, active};
use crate::outcome::{Applied, Fatal, Rejection};
use crate::tables::{Rows, id_row, row_id};

/// Id of the floor in [`Table::Cluster`].
pub(crate) const FLOOR: &[u8] = b"request-floor";

/// Limits for sessions and answers; see [`crate::limits`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) window: u64,
    pub(crate) sessions_max: usize,
    pub(crate) answers_max: usize,
    pub(crate) answer_bytes_max: usize,
}

impl Limits {
    /// The same on all members.
    const REPLICATED: Self = Self {
        window: REQUEST_WINDOW as u64,
        sessions_max: REQUEST_SESSIONS_MAX,
        answers_max: REQUEST_ANSWERS_MAX,
        answer_bytes_max: REQUEST_ANSWER_BYTES_MAX,
    };
}

/// Number of remembered items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// Sessions.
    pub sessions: usize,
    /// Answers, of all sessions together.
    pub answers: usize,
}

/// The record of an applied request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The whole answer, encoded.
    Kept(Bytes),
    /// The answer was too large; the revision after the request.
    NotKept(Revision),
}

impl Answer {
    /// The result of a repetition of its request, in the entry `at`.
    pub(crate) fn repeated(self, at: LogId) -> Result<Applied, Fatal> {
        let first = match self {
            Self::Kept(answer) => decode_outcome(answer)
                .map_err(|error| Fatal::Invariant(format!("a remembered answer: {error}")))?,
            Self::NotKept(revision) => {
                Applied::refused(at, revision, Rejection::AnswerNotKept { revision })
            }
        };
        Ok(Applied { log_id: at, repeated: true, ..first })
    }
}

/// The stored fields of a session, without its answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionTerms {
    /// The index that was confirmed to the client; together with the client's id it identifies the session.
    pub(crate) opened: Index,
    /// The client doesn't repeat requests up to this number; only grows.
    pub(crate) settled: u64,
    /// The last entry with a request of this session.
    pub(crate) used: Index,
}

#[derive(Debug)]
struct Session {
    terms: SessionTerms,
    answers: BTreeMap<u64, Answer>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Sessions {
    limits: Limits,
    sessions: BTreeMap<u64, Session>,
    /// The client of each session, by the session's last use. An entry uses at most one session.
    by_use: BTreeMap<Index, u64>,
    /// The highest last use of any forgotten session.
    floor: Index,
    answers: usize,
}

/// The sessions of a state, which its Views read too.
#[derive(Clone, Debug)]
pub(crate) struct SharedSessions(Arc<Mutex<Sessions>>);

impl SharedSessions {
    pub(crate) fn new(sessions: Sessions) -> Self {
        Self(Arc::new(Mutex::new(sessions)))
    }

    /// Hold it only for short.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.0.lock()
    }
}

impl Default for Sessions {
    fn default() -> Self {
        Self::new(Limits::REPLICATED)
    }
}

impl Sessions {
    pub(crate) fn new(limits: Limits) -> Self {
        let one_fits = limits.sessions_max > 0 && limits.answers_max as u64 >= limits.window;
        assert!(one_fits, "the session in use is never the one to forget");
        Self {
            limits,
            sessions: BTreeMap::new(),
            by_use: BTreeMap::new(),
            floor: Index(0),
            answers: 0,
        }
    }

    pub(crate) fn counts(&self) -> RequestCounts {
        RequestCounts { sessions: self.sessions.len(), answers: self.answers }
    }

    /// Registers a request with this id in the entry at `at`. Returns its remembered answer, or `None` if it must be
    /// applied now.
    pub(crate) fn begin(
        &mut self,
        id: RequestId,
        at: Index,
        rows: &mut Rows,
    ) -> Result<Option<Answer>, Rejection> {
        let before = self.session(id)?.map(|session| session.terms);
        if before.is_none() && id.opened >= at {
            return Err(Rejection::SessionUnknown);
        }
        let fresh = SessionTerms { opened: id.opened, settled: 0, used: at };
        let mut terms = before.unwrap_or(fresh);
        if before.is_some() {
            self.by_use.remove(&terms.used);
        }
        terms.used = at;
        terms.settled = terms.settled.max(id.settled);
        let (old, new) = (before.map(encode_session), encode_session(terms));
        rows.replace(Table::Session, id_row(id.client), old, Some(new));
        self.by_use.insert(at, id.client);
        self.set(id.client, terms, rows);
        self.forget_oldest(rows);
        Ok(self.recall(id)?.map(|(answer, _used)| answer))
    }

    /// The remembered answer to a request, and the last use of its session, which is at or after the request's entry.
    /// Unlike [`Sessions::begin`], it changes nothing.
    pub(crate) fn recall(&self, id: RequestId) -> Result<Option<(Answer, Index)>, Rejection> {
        let session = self.session(id)?;
        let settled = session.map_or(0, |session| session.terms.settled).max(id.settled);
        let last = settled.saturating_add(self.limits.window);
        if id.sequence <= settled || id.sequence > last {
            return Err(Rejection::RequestOutsideWindow);
        }
        Ok(session.and_then(|it| Some((it.answers.get(&id.sequence)?.clone(), it.terms.used))))
    }

    /// The session of a request; `None` if it may be created.
    fn session(&self, id: RequestId) -> Result<Option<&Session>, Rejection> {
        match self.sessions.get(&id.client) {
            Some(session) if session.terms.opened == id.opened => Ok(Some(session)),
            None if self.floor < id.opened => Ok(None),
            _ => Err(Rejection::SessionUnknown),
        }
    }

    /// Remembers the answer to a request for which [`Sessions::begin`] returned `None`. The answer is `None` if it was
    /// too large to be built.
    pub(crate) fn remember(
        &mut self,
        id: RequestId,
        answer: Option<Bytes>,
        revision: Revision,
        rows: &mut Rows,
    ) {
        let answer = match answer.filter(|answer| answer.len() <= self.limits.answer_bytes_max) {
            // An exact copy, without spare capacity, because it stays in memory for long.
            Some(answer) => Answer::Kept(Bytes::copy_from_slice(&answer)),
            None => Answer::NotKept(revision),
        };
        let row = encode_answer(&answer);
        rows.replace(Table::Answer, encode_answer_key(id.client, id.sequence), None, Some(row));
        let session = self.sessions.get_mut(&id.client).expect("begin made it and none came since");
        let before = session.answers.insert(id.sequence, answer);
        assert!(before.is_none(), "a request was applied twice");
        self.answers += 1;
        self.forget_oldest(rows);
    }

    /// Sets a session's terms and drops the answers that they settle.
    fn set(&mut self, client: u64, terms: SessionTerms, rows: &mut Rows) {
        let fresh = Session { terms, answers: BTreeMap::new() };
        let session = self.sessions.entry(client).or_insert(fresh);
        session.terms = terms;
        while let Some(first) = session.answers.first_entry()
            && *first.key() <= terms.settled
        {
            let (sequence, answer) = first.remove_entry();
            drop_row(client, sequence, &answer, rows);
            self.answers -= 1;
        }
    }

    /// Forgets sessions until the limits are met. The session in use is the newest, and fits by itself.
    fn forget_oldest(&mut self, rows: &mut Rows) {
        while self.sessions.len() > self.limits.sessions_max
            || self.answers > self.limits.answers_max
        {
            let (used, client) = self.by_use.pop_first().expect("every session was used");
            let session = self.sessions.remove(&client).expect("a use is a session's");
            for (sequence, answer) in &session.answers {
                drop_row(client, *sequence, answer, rows);
            }
            self.answers -= session.answers.len();
            let old = encode_session(session.terms);
            rows.replace(Table::Session, id_row(client), Some(old), None);
            let old = self.floor_row();
            self.floor = used;
            rows.replace(Table::Cluster, Bytes::from_static(FLOOR), old, self.floor_row());
        }
    }

    fn floor_row(&self) -> Option<Bytes> {
        (self.floor > Index(0)).then(|| encode_index(self.floor))
    }
}

fn drop_row(client: u64, sequence: u64, answer: &Answer, rows: &mut Rows) {
    let key = encode_answer_key(client, sequence);
    rows.replace(Table::Answer, key, Some(encode_answer(answer)), None);
}

/// Rows of checkpoints.
impl Sessions {
    /// Whether this module keeps such rows.
    pub(crate) fn owns(table: Table, id: &[u8]) -> bool {
        matches!(table, Table::Session | Table::Answer) || (table == Table::Cluster && id == FLOOR)
    }

    /// Loads a row of the last checkpoint; a session's row comes before those of its answers.
    pub(crate) fn recover(
        &mut self,
        table: Table,
        id: &Bytes,
        row: Bytes,
    ) -> Result<(), DecodeError> {
        match table {
            Table::Session => {
                let (client, terms) = (row_id(id)?, decode_session(row)?);
                if self.by_use.insert(terms.used, client).is_some() {
                    return Err(DecodeError::Contradiction("two sessions used by one entry"));
                }
                self.sessions.insert(client, Session { terms, answers: BTreeMap::new() });
            }
            Table::Answer if active(Mutant::AnswersNotLoaded) => {}
            Table::Answer => {
                let (client, sequence) = decode_answer_key(id.clone())?;
                let session = self.sessions.get_mut(&client);
                let session =
                    session.ok_or(DecodeError::Contradiction("an answer without its session"))?;
                session.answers.insert(sequence, decode_answer(row)?);
                self.answers += 1;
            }
            _ => self.floor = decode_index(row)?,
        }
        Ok(())
    }

    /// All rows, in order of table and id.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (Table, Bytes, Bytes)> {
        let floor = self.floor_row().map(|row| (Table::Cluster, Bytes::from_static(FLOOR), row));
        let sessions = self.sessions.iter().map(|(client, session)| {
            (Table::Session, id_row(*client), encode_session(session.terms))
        });
        let answers = self.sessions.iter().flat_map(|(client, session)| {
            session.answers.iter().map(|(sequence, answer)| {
                (Table::Answer, encode_answer_key(*client, *sequence), encode_answer(answer))
            })
        });
        floor.into_iter().chain(sessions).chain(answers)
    }

    /// The first broken invariant, if any; `applied` is the last entry of the state.
    pub(crate) fn broken(&self, applied: Index) -> Option<&'static str> {
        let (limits, mut answers) = (&self.limits, 0);
        for (client, session) in &self.sessions {
            let SessionTerms { opened, settled, used } = session.terms;
            if self.by_use.get(&used) != Some(client) {
                return Some("a session is not found by its last use");
            }
            if !(opened < used && used <= applied) {
                return Some("a session was used before it was opened, or later than now");
            }
            if used <= self.floor {
                return Some("a session was forgotten that was used later than one that is known");
            }
            let window = settled.saturating_add(1)..=settled.saturating_add(limits.window);
            if session.answers.keys().any(|sequence| !window.contains(sequence)) {
                return Some("an answer is remembered outside its session's window");
            }
            if session.answers.values().any(|answer| matches!(answer, Answer::Kept(bytes) if bytes.len() > limits.answer_bytes_max)) {
                return Some("a remembered answer is larger than may be");
            }
            answers += session.answers.len();
        }
        if self.by_use.len() != self.sessions.len() || answers != self.answers {
            return Some("sessions or answers are counted wrongly");
        }
        if self.sessions.len() > limits.sessions_max || answers > limits.answers_max {
            return Some("more sessions or answers are remembered than may be");
        }
        None
    }
}

#[cfg(test)]
mod tests;
