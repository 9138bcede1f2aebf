//! Runs reads of a View within limits, each on the cheapest thread that will do.
//!
//! ```text
//!   the caller's thread  ->  readers             ->  scanners
//!   brief, from memory       brief, with the disk    all others
//! ```
//!
//! So a brief read never waits for a long one.

use std::sync::Arc;

use kvd_core::limits::{ANSWER_BYTES_AHEAD, READ_KEYS_AHEAD};
use kvd_core::meter::{Cost, Meter};
use kvd_core::outcome::Rejection;
use kvd_core::query::{Query, QueryResult};
use kvd_core::view::{Access, ReadError, View};

use crate::budget::Share;
use crate::error::{RequestError, Unavailable};
use crate::limits::{BRIEF_ANSWER_BYTES, BRIEF_WORK, SMALL_SHARE_BYTES};
use crate::node::Node;

/// The limit of a read that takes about a millisecond.
const BRIEF: Cost = Cost {
    keys: READ_KEYS_AHEAD as u64,
    work: BRIEF_WORK,
    answer: BRIEF_ANSWER_BYTES,
    sorting: BRIEF_ANSWER_BYTES,
};

/// The result of a read, or `None` if it reached its limit; and what it has cost.
pub(crate) type Measured<T> = (Option<T>, Cost);

impl Node {
    /// Answers a query, and returns the share of the budget that covers the answer's memory.
    pub(crate) async fn answer_query<Q: Query>(
        &self,
        view: &View,
        query: Q,
    ) -> Result<(Q::Answer, Share), RequestError> {
        let (budget, bytes_max) = (&self.budgets.answers, self.budgets.answer_bytes_max);
        let limit = query.limit().with_memory(bytes_max);
        let read = Arc::new(move |view: &View, access| query.read(view, access));
        // A small answer is built first, and gets its share afterwards. Few threads build such answers at a time.
        // It would be built in vain if it then had to wait.
        let is_short = budget.lacks(ANSWER_BYTES_AHEAD) || budget.lacks(BRIEF_ANSWER_BYTES);
        let room = if is_short { SMALL_SHARE_BYTES } else { BRIEF_ANSWER_BYTES };
        let (mut share, mut room) = (Share::default(), room.min(bytes_max));
        loop {
            let (answer, used) = self.measured(view, Cost { answer: room, ..limit }, &read).await?;
            match answer {
                Some(answer) if used.answer <= share.bytes() => {
                    share.shrink(used.answer);
                    return Ok((answer, share));
                }
                Some(answer) => match budget.try_take(used.answer) {
                    Some(share) => return Ok((answer, share)),
                    None => room = used.answer,
                },
                // Keys are counted before their values are read, so an attempt that fails costs little.
                None if used.is_within(limit) => {
                    room = used.answer.max(room.saturating_mul(4)).min(bytes_max);
                }
                None => return Err(excess(used, limit).into()),
            }
            drop(share);
            share = budget.take(room).await?;
        }
    }

    /// Runs a read within a limit. It may run up to three times.
    pub(crate) async fn measured<T, F>(
        &self,
        view: &View,
        limit: Cost,
        read: &Arc<F>,
    ) -> Result<Measured<T>, RequestError>
    where
        T: Send + 'static,
        F: Fn(&View, Access) -> QueryResult<T> + Send + Sync + 'static,
    {
        let brief = limit.at_most(BRIEF);
        let (mut found, mut used) = attempt(view.clone(), Access::Memory, brief, &**read);
        for (threads, within) in [(&self.readers, brief), (&self.scanners, limit)] {
            if matches!(found, Err(ReadError::Miss)) && used.is_within(within) {
                let caller = Arc::new(());
                let (view, read) = (view.clone().asked_by(&caller), Arc::clone(read));
                let run = threads.run(move || attempt(view, Access::Disk, within, &*read));
                (found, used) = Box::pin(run).await.ok_or(Unavailable::Stopped)?;
            }
        }
        match found {
            Err(ReadError::Miss) if !used.is_within(limit) => Ok((None, used)),
            found => Ok((Some(self.checked(found)?), used)),
        }
    }

    /// The result of a read, unless this member's state is wrong or cannot be read.
    pub(crate) fn checked<T>(&self, found: QueryResult<T>) -> Result<T, RequestError> {
        match found {
            Ok(answer) => {
                self.check_fence()?;
                answer.map_err(RequestError::from)
            }
            Err(error) => {
                self.fatal.raise(error.into_fatal().to_string());
                Err(Unavailable::Stopped.into())
            }
        }
    }
}

fn attempt<T>(
    view: View,
    access: Access,
    limit: Cost,
    read: impl Fn(&View, Access) -> QueryResult<T>,
) -> (QueryResult<T>, Cost) {
    let meter = Arc::new(Meter::new(limit));
    (read(&view.metered(&meter), access), meter.used())
}

/// The error for a request that went beyond its limit.
pub(crate) fn excess(used: Cost, limit: Cost) -> Rejection {
    match used.answer > limit.answer || used.sorting > limit.sorting {
        true => Rejection::AnswerTooLarge,
        false => Rejection::TooMuchWork,
    }
}
