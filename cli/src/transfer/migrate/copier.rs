//! Repeats the old cluster's revisions in the new one, in order, many at a time. Reads each one back from the new
//! cluster and compares it, so that nothing large is left to compare when clients have to wait.
//!
//! ```text
//!   old -> read -> write -> new -> compare
//!            '---------------------->'
//! ```

use std::convert::Infallible;
use std::time::Duration;

use kvd_client::{Update, Watch};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, watch};
use tokio::time::{Instant, timeout};

use super::change::{Change, Plan};
use super::checks::ANEW;
use super::leases::Leases;
use super::round::{self, Fate};
use super::side::Side;
use super::target::{self, Target};
use crate::failure::Failure;

/// Maximum number and bytes of changes that are read and not compared yet. Beyond it, no more are read.
const QUEUE_MAX: usize = 4 * round::IMPORTED_MAX;
const QUEUE_BYTES_MAX: u32 = 64 << 20;

/// A change, and its share of these bytes.
type Counted<'a> = (Change, Option<SemaphorePermit<'a>>);

/// After so long without a response, the new cluster is asked what it has before more is sent: if this process was
/// suspended, it may have clients now.
const OUTDATED: Duration = Duration::from_secs(1);

/// Maximum wait for a change, after which ended leases are revoked.
const IDLE: Duration = Duration::from_millis(200);

/// A copy in progress.
pub(super) struct Copier<'a> {
    old: &'a Side,
    new: &'a Side,
    leases: &'a Leases<'a>,
    /// The last revision that was copied and compared.
    copied: watch::Sender<i64>,
}

impl<'a> Copier<'a> {
    /// Continues after this revision.
    pub(super) fn new(old: &'a Side, new: &'a Side, leases: &'a Leases<'a>, copied: i64) -> Self {
        Self { old, new, leases, copied: watch::Sender::new(copied) }
    }

    /// The last revision that was copied and compared.
    pub(super) fn copied(&self) -> i64 {
        *self.copied.borrow()
    }

    /// Waits until this revision is copied and compared.
    pub(super) async fn reached(&self, revision: i64) {
        // The sender lives as long as this future.
        let _is_open = self.copied.subscribe().wait_for(|copied| *copied >= revision).await.is_ok();
    }

    /// Copies until the future is dropped.
    pub(super) async fn run(&self) -> Result<Infallible, Failure> {
        let bytes = Semaphore::new(QUEUE_BYTES_MAX as usize);
        let (to_write, unwritten) = mpsc::channel(QUEUE_MAX);
        let (to_compare, uncompared) = mpsc::channel(QUEUE_MAX);
        tokio::select! {
            result = self.read(&bytes, to_write, to_compare) => result,
            result = self.write(unwritten) => result,
            result = self.compare(uncompared) => result,
        }
    }

    async fn read<'b>(
        &self,
        bytes: &'b Semaphore,
        to_write: mpsc::Sender<Change>,
        to_compare: mpsc::Sender<Counted<'b>>,
    ) -> Result<Infallible, Failure> {
        let mut watch = self.old.watch(self.copied() + 1).await?;
        loop {
            for change in self.changes(&mut watch, self.old).await? {
                let share = u32::try_from(change.bytes()).unwrap_or(u32::MAX).min(QUEUE_BYTES_MAX);
                let share = bytes.acquire_many(share).await.ok();
                // The receivers live as long as this future.
                let _is_open = to_write.send(change.clone()).await;
                let _is_open = to_compare.send((change, share)).await;
            }
        }
    }

    async fn compare(
        &self,
        mut expected: mpsc::Receiver<Counted<'_>>,
    ) -> Result<Infallible, Failure> {
        let mut watch = self.new.watch(self.copied() + 1).await?;
        loop {
            for found in self.changes(&mut watch, self.new).await? {
                if expected.recv().await.is_none_or(|(change, _share)| change != found) {
                    return Err(differ(found.revision));
                }
                self.copied.send_replace(found.revision);
            }
        }
    }

    /// The changes in the next update of one cluster's watch.
    async fn changes(&self, watch: &mut Watch, side: &Side) -> Result<Vec<Change>, Failure> {
        match watch.next().await {
            Some(Ok(Update::Events { events, .. })) => Ok(Change::split(events)),
            Some(Ok(Update::Progress { .. })) => Ok(Vec::new()),
            Some(Ok(Update::Resync { compacted })) => Err(side.error(&format!(
                "history is compacted up to revision {compacted}, but only revision {} is copied: {ANEW}",
                self.copied()
            ))),
            Some(Err(end)) => Err(side.error(&Failure::from(end).text)),
            None => Err(side.error("the watch has ended")),
        }
    }

    async fn write(&self, mut queue: mpsc::Receiver<Change>) -> Result<Infallible, Failure> {
        let target = Target::new(self.new).await?;
        let (mut waiting, mut window, mut reached) = (Vec::new(), round::WINDOW_MIN, self.copied());
        let mut answered = None;
        loop {
            let has_more = self.leases.revoke_ended(reached).await?;
            let patience = if waiting.is_empty() && !has_more { IDLE } else { Duration::ZERO };
            let room = round::IMPORTED_MAX - waiting.len();
            if !queue.is_empty() || !patience.is_zero() {
                let _may_be_idle = timeout(patience, queue.recv_many(&mut waiting, room)).await;
            }
            if waiting.is_empty() {
                continue;
            }
            if answered.is_none_or(|at: Instant| at.elapsed() > OUTDATED) {
                reached = self.new.settled_revision().await?;
                waiting.retain(|change| change.revision > reached);
            }
            let imports = self.new.imports().await?;
            let most = if imports { round::IMPORTED_MAX } else { window };
            let changes = &waiting[..round::length(&waiting, most, imports)];
            let stale =
                self.leases.ensure(changes.iter().flat_map(Change::leases).collect()).await?;
            // An earlier change may delete the keys of the lease, so that it can be granted again.
            let later = changes.iter().skip(1).position(|it| !it.leases().is_disjoint(&stale));
            let changes = &changes[..later.map_or(changes.len(), |at| at + 1)];
            let (sent, before) = (changes.len(), waiting.len());
            if sent > 0 {
                reached = self.round(&target, imports, changes, reached).await?;
            }
            answered = Some(Instant::now());
            waiting.retain(|change| change.revision > reached);
            window = round::next_window(window, sent, before - waiting.len());
        }
    }

    /// Sends changes, and returns the revision that the new cluster has afterwards.
    async fn round(
        &self,
        target: &Target<'_>,
        imports: bool,
        changes: &[Change],
        mut reached: i64,
    ) -> Result<i64, Failure> {
        let (_attaching, mut plans) = (self.leases.attaching().await, Vec::new());
        for change in changes {
            plans.push(target.plan(change).await?);
        }
        let bytes = plans.iter().map(target::bytes).max().unwrap_or(0);
        if let [Plan::LeaseEnd(id)] = plans[..] {
            self.leases.forget(&[id].into());
        }
        let fates = match imports {
            true => target.import(changes, plans).await,
            false => target.transact(changes, plans).await?,
        };
        // The first change overtakes nothing. If it is misplaced, it was made already, or cannot be.
        let is_stuck = matches!(fates.first(), Some(Fate::Misplaced));
        let mut is_unclear = is_stuck;
        for (change, fate) in changes.iter().zip(fates) {
            match fate {
                Fate::Made(revision) if revision == change.revision => reached = revision,
                Fate::Made(_) => return Err(differ(change.revision)),
                Fate::Misplaced => {}
                Fate::LacksLease => {
                    self.leases.forget(&change.leases());
                    // The lease that it ends is gone if that has happened before.
                    is_unclear = true;
                }
                Fate::Unknown => is_unclear = true,
                Fate::Refused(error) => {
                    let remedy = round::remedy(&error, bytes);
                    let failure = self.new.failure(error);
                    let text = format!(
                        "{}, for revision {}; {remedy}, and run this command again: it continues there",
                        failure.text, change.revision
                    );
                    return Err(Failure { text, ..failure });
                }
            }
        }
        if !is_unclear {
            return Ok(reached);
        }
        match (self.new.settled_revision().await?, changes.first()) {
            (settled, Some(first)) if is_stuck && settled < first.revision => {
                Err(differ(first.revision))
            }
            (settled, _) => Ok(settled),
        }
    }
}

fn differ(revision: i64) -> Failure {
    Failure::error(format!(
        "the clusters differ at revision {revision}, because another client writes to the new one or a lease ended \
         there: {ANEW}"
    ))
}
