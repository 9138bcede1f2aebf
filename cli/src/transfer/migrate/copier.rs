//! Repeats the old cluster's revisions in the new one, in order, many at a time. Reads each one back from the new
//! cluster and compares it, so that nothing large is left to compare when clients have to wait.
//!
//! ```text
//!   old -> read -> write -> new -> compare
//!            '---------------------->'
//! ```

use std::convert::Infallible;
use std::time::Duration;

use kvd_client::{Client, Update, Watch};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::change::{Change, Guard};
use super::checks::ANEW;
use super::leases::Leases;
use super::round::{self, Fate};
use super::side::Side;
use crate::failure::Failure;

/// Maximum number of changes that are read and not compared yet. Beyond it, no more are read.
const QUEUE_MAX: usize = 4 * round::CHANGES_MAX;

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
        let (to_write, unwritten) = mpsc::channel(QUEUE_MAX);
        let (to_compare, uncompared) = mpsc::channel(QUEUE_MAX);
        tokio::select! {
            result = self.read([to_write, to_compare]) => result,
            result = self.write(unwritten) => result,
            result = self.compare(uncompared) => result,
        }
    }

    async fn read(&self, queues: [mpsc::Sender<Change>; 2]) -> Result<Infallible, Failure> {
        let mut watch = self.old.watch(self.copied() + 1).await?;
        loop {
            for change in self.changes(&mut watch, self.old).await? {
                for queue in &queues {
                    // The receivers live as long as this future.
                    let _is_open = queue.send(change.clone()).await;
                }
            }
        }
    }

    async fn compare(&self, mut expected: mpsc::Receiver<Change>) -> Result<Infallible, Failure> {
        let mut watch = self.new.watch(self.copied() + 1).await?;
        loop {
            for found in self.changes(&mut watch, self.new).await? {
                if expected.recv().await.as_ref() != Some(&found) {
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
        // With request ids, a member that was frozen cannot execute a request after it was given up.
        let kvd = self.new.exactly_once().await?;
        let (mut waiting, mut window, mut reached) = (Vec::new(), round::WINDOW_MIN, self.copied());
        let mut answered = None;
        loop {
            let has_more = self.leases.revoke_ended(reached).await?;
            let patience = if waiting.is_empty() && !has_more { IDLE } else { Duration::ZERO };
            let room = round::CHANGES_MAX - waiting.len();
            if !queue.is_empty() || !patience.is_zero() {
                let _may_be_idle = timeout(patience, queue.recv_many(&mut waiting, room)).await;
            }
            if waiting.is_empty() {
                continue;
            }
            self.leases.ensure(waiting.iter().flat_map(Change::leases).collect()).await?;
            if answered.is_none_or(|at: Instant| at.elapsed() > OUTDATED) {
                reached = self.new.settled_revision().await?;
                waiting.retain(|change| change.revision > reached);
            }
            let changes = &waiting[..round::length(&waiting, window)];
            let (sent, before) = (changes.len(), waiting.len());
            reached = self.round(kvd.as_ref(), changes, reached).await?;
            answered = Some(Instant::now());
            waiting.retain(|change| change.revision > reached);
            window = round::next_window(window, sent, before - waiting.len());
        }
    }

    /// Sends changes, and returns the revision that the new cluster has afterwards. `kvd` is its client with request
    /// ids, unless it is etcd.
    async fn round(
        &self,
        kvd: Option<&Client>,
        changes: &[Change],
        mut reached: i64,
    ) -> Result<i64, Failure> {
        let mut requests = Vec::with_capacity(changes.len());
        for (at, change) in changes.iter().enumerate() {
            let guard =
                if kvd.is_some() { Some(Guard::Revision) } else { Guard::after(&changes[..at]) };
            let Some(guard) = guard else { break };
            requests.push(match change.deleted_range() {
                Some(range)
                    if usize::try_from(self.new.count(range.clone()).await?)
                        == Ok(change.len()) =>
                {
                    change.deletion(guard, range)
                }
                _ => change.transaction(guard),
            });
        }
        let fates = round::send(kvd.unwrap_or(&self.new.client), requests).await;
        // The first change overtakes nothing. If it is misplaced, it was made already, or cannot be.
        let is_stuck = matches!(fates.first(), Some(Fate::Misplaced));
        let mut is_unclear = is_stuck;
        for (change, fate) in changes.iter().zip(fates) {
            match fate {
                Fate::Made(revision) if revision == change.revision => reached = revision,
                Fate::Made(_) => return Err(differ(change.revision)),
                Fate::Misplaced => {}
                Fate::LacksLease => self.leases.forget(&change.leases()),
                Fate::Unknown => is_unclear = true,
                Fate::Refused(error) => {
                    let failure = self.new.failure(error);
                    let text = format!("{}, for revision {}", failure.text, change.revision);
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
