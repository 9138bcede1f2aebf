//! Reads: the barrier of a linearizable read, and the limits within which a query runs. Each query runs on the cheapest
//! thread that will do.
//!
//! ```text
//!   the caller's thread  ->  readers             ->  scanners
//!   brief, from memory       brief, with the disk    all others
//! ```
//!
//! So a brief read never waits for a long one. On the other threads clients take turns. The caller's thread knows no
//! turns, so it leaves all but tiny reads to the readers once it spends most of its time on reads.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::auth::Need;
use kvd_core::ids::Revision;
use kvd_core::limits::{ANSWER_BYTES_AHEAD, READ_KEYS_AHEAD};
use kvd_core::meter::{Cost, Meter};
use kvd_core::mutants::{Mutant, active};
use kvd_core::outcome::Rejection;
use kvd_core::query::{Query, QueryResult};
use kvd_core::view::{Access, ReadError, View};
use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use kvd_telemetry::metrics::ReadMeters;
use tokio::time::{Instant, timeout};

use super::any_query::AnyQuery;
use super::door::permit;
use crate::Caller;
use crate::availability::Availability;
use crate::budget::{Budgets, Share};
use crate::cluster::Cluster;
use crate::damage::Damage;
use crate::error::{RequestError, Unavailable};
use crate::fair::{Demand, Flow, Throttle};
use crate::fatal::FatalSignal;
use crate::handles::Handles;
use crate::limits::{BRIEF_ANSWER_BYTES, BRIEF_WORK, CALL_COST, SMALL_SHARE_BYTES, WINDOW_MIN};
use crate::migration::check_not_moved;
use crate::quorum::reads::ReadRounds;
use crate::threads::ReaderPool;

/// The limit of a read that takes about a millisecond.
const BRIEF: Cost = Cost {
    keys: READ_KEYS_AHEAD as u64,
    work: BRIEF_WORK,
    answer: BRIEF_ANSWER_BYTES,
    sorting: BRIEF_ANSWER_BYTES,
};

/// The limit of a read that takes no longer than the rest of its call.
const TINY: Cost = Cost { keys: 128, work: 64 << 10, answer: 64 << 10, sorting: 64 << 10 };

/// The time of reads that a thread may be ahead of its share, which is three quarters.
const BURST: Duration = Duration::from_millis(1);

thread_local! {
    /// When the reads that ran on this thread would end if they had only their share of its time.
    static BUSY_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The result of a read, or `None` if it reached its limit; and what it has cost.
pub(super) type Measured<T> = (Option<T>, Cost);

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the read began, on whichever member it is asked.
    Linearizable,
    /// Sees what this member has applied, without asking other members. It may be old, but never goes back on one
    /// member.
    Serializable,
}

/// Serves reads.
pub struct Reader {
    cluster: Cluster,
    availability: Arc<Availability>,
    rounds: ReadRounds,
    /// Limits the readers of a round, because all of them are served before any later request.
    throttle: Throttle,
    budgets: Arc<Budgets>,
    readers: ReaderPool,
    scanners: ReaderPool,
    fatal: FatalSignal,
    damage: Damage,
    meters: ReadMeters,
    /// How long a request may take.
    timeout: Duration,
}

/// A read that this member has admitted.
#[must_use]
pub struct AdmittedRead<'a> {
    reader: &'a Reader,
    caller: &'a Caller,
    consistency: Consistency,
}

impl AdmittedRead<'_> {
    /// Reads from one View, and returns the answer with the store's revision in that View. Keep the share until the
    /// answer is sent.
    pub async fn read<Q: Query>(
        self,
        query: Q,
    ) -> Result<(Q::Answer, Revision, Share), RequestError> {
        let Self { reader, caller, consistency } = self;
        reader.availability.check(caller)?;
        if caller.user.actor().is_some() && reader.availability.hindrance().is_some() {
            Box::pin(reader.check_hindered(consistency, query.needs())).await?;
        }
        let flow = caller.flow();
        let view = match consistency {
            Consistency::Serializable => reader.cluster.view(),
            Consistency::Linearizable if active(Mutant::NoReadBarrier) => reader.cluster.view(),
            Consistency::Linearizable => reader.barrier_in_turn(flow).await?,
        };
        permit(&view, caller, || query.needs())?;
        // The member's own reads pass, because a failed liveness probe would restart it.
        if let Err(moved) = check_not_moved(&view)
            && caller.user.actor().is_some()
            && query.needs().iter().any(|need| matches!(need, Need::Read(_)))
        {
            return Err(moved.into());
        }
        let (answer, mut share) = reader.answer_query(flow, &view, query).await?;
        share.wait_for(caller.client.as_deref());
        Ok((answer, view.revision(), share))
    }
}

impl Reader {
    pub(super) fn new(handles: &Handles<'_>) -> Self {
        Self {
            cluster: handles.cluster.clone(),
            availability: Arc::clone(&handles.availability),
            rounds: handles.rounds.clone(),
            throttle: Throttle::new(WINDOW_MIN),
            budgets: Arc::clone(&handles.budgets),
            readers: handles.readers.clone(),
            scanners: handles.scanners.clone(),
            fatal: handles.world.fatal.clone(),
            damage: handles.applier.damage().clone(),
            meters: handles.world.meters.reads.clone(),
            timeout: handles.config.limits.request_timeout(),
        }
    }

    /// Admits a read, unless a learner would have to ask the leader for it. This is a step of its own, because etcd's
    /// clients are told so before any other error of their request.
    pub fn admit<'a>(
        &'a self,
        caller: &'a Caller,
        consistency: Consistency,
    ) -> Result<AdmittedRead<'a>, RequestError> {
        let asks_leader = consistency == Consistency::Linearizable;
        if asks_leader && caller.may_be_at_learner && self.cluster.is_learner() {
            return Err(Unavailable::Learner.into());
        }
        Ok(AdmittedRead { reader: self, caller, consistency })
    }

    /// Both steps, for a rare query with a small answer. It boxes the query and the answer.
    pub async fn read<Q: Query>(
        &self,
        caller: &Caller,
        consistency: Consistency,
        query: Q,
    ) -> Result<(Q::Answer, Revision), RequestError> {
        let query = AnyQuery::new(query);
        let (answer, revision, _share) = self.admit(caller, consistency)?.read(query).await?;
        Ok((answer.of::<Q>(), revision))
    }

    /// Whether a member that is sick, or has no state yet, serves a client's read all the same.
    async fn check_hindered(
        &self,
        consistency: Consistency,
        needs: Vec<Need>,
    ) -> Result<(), Unavailable> {
        let is_local = consistency == Consistency::Serializable;
        if !is_local {
            self.availability.check_health()?;
        }
        // While a cluster forms, a linearizable read waits for it, and operators may look at the members.
        let reads_keys = needs.iter().any(|need| matches!(need, Need::Read(_)));
        let has_leader = || self.cluster.leader().is_some();
        if self.availability.lacks_state(has_leader) || (is_local && reads_keys) {
            self.availability.await_first_state().await?;
        }
        Ok(())
    }

    /// Counts the reads of keys in one request, for the metrics.
    pub fn count_ranges(&self, count: usize) {
        self.meters.count(count as u64, 0);
    }

    /// A View that has every write acknowledged before the call.
    ///
    /// Waiting for the entries to be applied has no limit of its own: the caller's deadline bounds it.
    pub(crate) async fn barrier(&self) -> Result<View, Unavailable> {
        let asking = tally::during(Step::ReadIndex);
        let index = self.rounds.index(Instant::now() + self.timeout).await?;
        drop(asking);
        let _step = tally::during(Step::CatchingUp);
        if active(Mutant::ApplyNotAwaited) {
            return Ok(self.cluster.view());
        }
        let view = tokio::select! {
            biased;
            view = self.cluster.published.at_least(index) => view,
            () = self.cluster.peers.told_removed() => return Err(Unavailable::Stopped),
        };
        assert!(view.at().index >= index, "a linearizable read would miss acknowledged writes");
        self.availability.belongs().await?;
        Ok(view)
    }

    /// The same for a client, once it is its turn.
    async fn barrier_in_turn(&self, flow: Flow) -> Result<View, Unavailable> {
        let demand = Demand { flow, cost: CALL_COST };
        let turn = match self.throttle.try_enter(demand) {
            Some(turn) => turn,
            None => {
                let turn = Box::pin(timeout(self.timeout, self.throttle.enter(demand))).await;
                turn.map_err(|_elapsed| Unavailable::Timeout)?
            }
        };
        let view = self.barrier().await?;
        self.throttle.served(&turn);
        drop(turn);
        self.availability.await_comparison(self.timeout).await?;
        Ok(view)
    }

    /// Answers a query, and returns the share of the budget that covers the answer's memory.
    pub(super) async fn answer_query<Q: Query>(
        &self,
        flow: Flow,
        view: &View,
        query: Q,
    ) -> Result<(Q::Answer, Share), RequestError> {
        let budget = &self.budgets.answers;
        let bytes_max = self.budgets.answer_bytes_max();
        let limit = query.limit(view).with_memory(bytes_max);
        let read = Arc::new(move |view: &View, access| query.read(view, access));
        // A small answer is built first, and gets its share afterwards. Few threads build such answers at a time.
        // It would be built in vain if it then had to wait.
        let is_short = budget.lacks(ANSWER_BYTES_AHEAD) || budget.lacks(BRIEF_ANSWER_BYTES);
        let room = if is_short { SMALL_SHARE_BYTES } else { BRIEF_ANSWER_BYTES };
        let mut room = room.min(bytes_max);
        let mut share = Share::default();
        loop {
            let (answer, used) =
                self.measured(flow, view, Cost { answer: room, ..limit }, &read).await?;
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
            share = budget.take(flow, room).await?;
        }
    }

    /// Runs a read within a limit. It may run up to three times, and again after each attempt to repair a block.
    pub(super) async fn measured<T, F>(
        &self,
        flow: Flow,
        view: &View,
        limit: Cost,
        read: &Arc<F>,
    ) -> Result<Measured<T>, RequestError>
    where
        T: Send + 'static,
        F: Fn(&View, Access) -> QueryResult<T> + Send + Sync + 'static,
    {
        let brief = limit.at_most(BRIEF);
        let (mut found, mut used) = attempt_here(view.clone(), brief, &**read);
        for (threads, within) in [(&self.readers, brief), (&self.scanners, limit)] {
            let (mut is_due, mut waits_since) = (matches!(found, Err(ReadError::Miss)), None);
            while is_due && used.is_within(within) {
                let caller = Arc::new(());
                let (view, read) = (view.clone().asked_by(&caller), Arc::clone(read));
                let run =
                    threads.run_for(flow, move || attempt(view, Access::Disk, within, &*read));
                (found, used) = Box::pin(run).await.ok_or(Unavailable::Stopped)?;
                is_due = matches!(found, Err(ReadError::Damaged(_)));
                if is_due {
                    Box::pin(self.damage.wait(&mut waits_since)).await?;
                }
            }
        }
        tally::visited(used.keys);
        match found {
            Err(ReadError::Miss) if !used.is_within(limit) => Ok((None, used)),
            found => Ok((Some(self.checked(found)?), used)),
        }
    }

    /// The result of a read, unless this member's state is wrong or cannot be read.
    pub(super) fn checked<T>(&self, found: QueryResult<T>) -> Result<T, RequestError> {
        match found {
            Ok(answer) => {
                self.availability.fence().check()?;
                answer.map_err(RequestError::from)
            }
            Err(ReadError::Lost(lost)) => Err(Rejection::Lost(lost).into()),
            Err(ReadError::Damaged(_)) => Err(Unavailable::Damaged.into()),
            Err(error) => {
                self.fatal.raise(error.into_fatal());
                Err(Unavailable::Stopped.into())
            }
        }
    }
}

/// Reads from memory on the caller's thread.
fn attempt_here<T>(
    view: View,
    limit: Cost,
    read: impl Fn(&View, Access) -> QueryResult<T>,
) -> (QueryResult<T>, Cost) {
    let begun = Instant::now();
    let busy_until = BUSY_UNTIL.get().map_or(begun, |until| until.max(begun));
    let limit = if busy_until - begun > BURST { limit.at_most(TINY) } else { limit };
    let (found, used) = attempt(view, Access::Memory, limit, read);
    if !used.is_within(TINY) {
        let took = begun.elapsed();
        // The simulator's clock stands still, and its runs share threads.
        BUSY_UNTIL.set((!took.is_zero()).then(|| busy_until + took * 4 / 3));
    }
    (found, used)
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
pub(super) fn excess(used: Cost, limit: Cost) -> Rejection {
    match used.answer > limit.answer || used.sorting > limit.sorting {
        true => Rejection::AnswerTooLarge,
        false => Rejection::TooMuchWork,
    }
}
