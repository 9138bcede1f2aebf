//! Writes a cluster's backups. It runs on every member, and stores files while the member leads.
//!
//! A leader finds its history, continues the journal where the last leader stopped, and writes a snapshot. The journal
//! and the snapshots never wait for each other, and no write of a client waits for either.
//!
//! ```text
//!   timeline    every member: when it applied each entry, and when a read barrier confirmed that it lacked none
//!   tenure      a new leader lists the location, and finds its history (plan/owner) or begins one
//!   journal     every 10 s: log entries -> a part that ends at a state with a known hash; the member's
//!               request/journal holds all logs, and reads any of them
//!   snapshots   beside it: snapshot -> read back -> `checked`; then deletes what plan/retention names
//! ```
//!
//! - There is no manifest. A write with an unknown outcome, or two leaders at once, leave overlapping parts, which a
//!   replay skips by index.
//! - A history belongs to the cluster that has at least half of the data directories in its roster, and whose log
//!   agrees with its newest parts. This needs nothing more in the replicated state.
//! - Retention counts the history's uptime, which each leader continues by its monotonic clock.

mod journal;
mod snapshots;
mod tenure;
mod timeline;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::stream::LocalBoxStream;
use kvd_core::command::Entry;
use kvd_core::ids::{ClusterId, Index};
use kvd_core::lineage::Lineage;
use kvd_core::view::View;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::timeline::{Note, Now, Timeline};
use crate::plan::StateId;
use crate::repository::Repository;
use crate::store::Store;

/// The shortest interval between two notes of the timeline, and so the usual precision of dates.
const NOTE_INTERVAL: Duration = Duration::from_millis(20);

/// Interval and timeout of the check that this member is not behind.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// The member whose state is backed up.
#[expect(async_fn_in_trait, reason = "backups run on one thread, so the futures need not be Send")]
pub trait Member {
    /// The id of its cluster.
    fn cluster(&self) -> ClusterId;

    /// Its history.
    fn lineage(&self) -> Lineage;

    /// Whether it leads, and its state is not known to be wrong.
    fn leads(&self) -> bool;

    /// The state that it has applied.
    fn view(&self) -> View;

    /// Its time of day.
    fn now(&self) -> SystemTime;

    /// Returns once it has applied this entry.
    async fn applied(&self, index: Index);

    /// Returns true once it has applied every write that was acknowledged before the call.
    async fn confirm(&self) -> bool;

    /// Some of the applied entries that follow this one; `None` if the log no longer has the next.
    async fn entries_after(&self, index: Index) -> io::Result<Option<Vec<Entry>>>;

    /// The same from the log of any other member that responds.
    async fn entries_of_others(&self, index: Index) -> Option<Vec<Entry>>;

    /// Asks all members to keep the entries that follow this one, as far as their disks allow.
    fn keep_log_after(&self, index: Index);

    /// Its state as a file that ends with its SHA-256.
    async fn snapshot(&self) -> anyhow::Result<(StateId, Content)>;

    /// Publishes the health of the backup; `None` if this member writes none.
    fn report(&self, health: Option<&Health>);

    /// Counts a failure.
    fn failed(&self);
}

/// The bytes of a snapshot.
pub type Content = LocalBoxStream<'static, anyhow::Result<Bytes>>;

/// When files are written and deleted.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// Interval between two snapshots.
    pub every: Duration,
    /// How far back each moment can be restored.
    pub kept: Duration,
}

/// A task of the leader that can fail on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Finding the history, and continuing its journal.
    Journal,
    /// Writing and checking a snapshot.
    Snapshot,
    /// Deleting outdated files and interrupted uploads.
    Cleanup,
}

impl Step {
    /// All steps.
    pub const ALL: [Self; 3] = [Self::Journal, Self::Snapshot, Self::Cleanup];

    /// Its name in logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Journal => "journal",
            Self::Snapshot => "snapshot",
            Self::Cleanup => "cleanup",
        }
    }
}

/// The backup as the leader knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The time up to which a checked snapshot and its journal have all writes.
    pub reaches: Option<SystemTime>,
    /// The age of that time. Without one, the time for which this member has led.
    pub behind: Duration,
    /// When this leader last read a snapshot back whole.
    pub checked: Option<SystemTime>,
    /// The number of periods within the retention that cannot be restored.
    pub gaps: usize,
    /// The steps whose last attempt failed.
    pub failing: BTreeSet<Step>,
}

/// Writes backups until `stop` ends, and then the last part of the journal. The member must have published its
/// addresses.
pub async fn write(
    member: &impl Member,
    repository: &Repository<impl Store>,
    schedule: Schedule,
    stop: impl Future<Output = ()>,
) {
    let writer = Writer {
        member,
        repository,
        schedule,
        started: Instant::now(),
        timeline: RefCell::default(),
        health: RefCell::default(),
        is_stopping: Cell::new(false),
        changed: Notify::new(),
    };
    let told = async {
        stop.await;
        writer.is_stopping.set(true);
        writer.changed.notify_waiters();
        std::future::pending().await
    };
    let tenures = async {
        while !writer.is_stopping.get() {
            writer.until(|| member.leads() || writer.is_stopping.get()).await;
            if member.leads() {
                writer.health.replace(Some((Health::default(), Instant::now())));
                writer.tenure().await;
                writer.health.take();
            }
        }
    };
    tokio::select! {
        biased;
        () = told => {}
        never = writer.observe() => match never {},
        () = tenures => {}
    }
}

/// The state that the tasks of one member share. They run on one thread, and hold no borrow while they wait.
struct Writer<'a, M, S> {
    member: &'a M,
    repository: &'a Repository<S>,
    schedule: Schedule,
    started: Instant,
    timeline: RefCell<Timeline>,
    /// While this member leads: the health, and the instant from which it counts as behind.
    health: RefCell<Option<(Health, Instant)>>,
    is_stopping: Cell<bool>,
    /// Wakes [`Writer::until`]; at least once for each [`CONFIRM_INTERVAL`].
    changed: Notify,
}

impl<M: Member, S: Store> Writer<'_, M, S> {
    /// Keeps the timeline and the published health up to date.
    async fn observe(&self) -> Infallible {
        loop {
            let due = Instant::now() + CONFIRM_INTERVAL;
            let (mut note, _) = self.confirm().await;
            self.update(|_, _| {});
            self.changed.notify_waiters();
            while Instant::now() < due
                && timeout_at(due, self.member.applied(note.at.index.next())).await.is_ok()
            {
                note = self.note(None);
                self.changed.notify_waiters();
                sleep(NOTE_INTERVAL).await;
            }
        }
    }

    /// Notes the present state, and says whether it has all writes that were acknowledged before the call.
    async fn confirm(&self) -> (Note, bool) {
        let asked = self.now();
        let is_confirmed = timeout(CONFIRM_INTERVAL, self.member.confirm()).await == Ok(true);
        (self.note(is_confirmed.then_some(asked)), is_confirmed)
    }

    fn note(&self, confirmed: Option<Now>) -> Note {
        let at = StateId::of(&self.member.view());
        self.timeline.borrow_mut().note(at, self.now(), confirmed)
    }

    fn now(&self) -> Now {
        (self.member.now(), self.started.elapsed())
    }

    async fn until(&self, holds: impl Fn() -> bool) {
        while !holds() {
            self.changed.notified().await;
        }
    }

    /// Changes the health if this member leads, and publishes it.
    fn update(&self, change: impl FnOnce(&mut Health, &mut Instant)) {
        let mut leading = self.health.borrow_mut();
        if let Some((health, since)) = &mut *leading {
            change(health, since);
            health.behind = since.elapsed();
        }
        self.member.report(leading.as_ref().map(|(health, _)| health));
    }

    /// Reports the result of an attempt, and returns it if it succeeded.
    fn judge<T>(&self, step: Step, result: anyhow::Result<T>) -> Option<T> {
        self.update(|health, _| match &result {
            Ok(_) => health.failing.retain(|failing| *failing != step),
            Err(_) => health.failing.extend([step]),
        });
        let report = |error| {
            self.member.failed();
            tracing::warn!(step = step.name(), error = format!("{error:#}"), "backup failed");
        };
        result.map_err(report).ok()
    }
}
