//! Repeats the old cluster's revisions in the new one, in order, many at a time. Reads each one back from the new
//! cluster and compares it, so that nothing large is left to compare when clients have to wait.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use kvd_client::proto::etcdserverpb::{TxnRequest, TxnResponse};
use kvd_client::{Compare, Error, EtcdError, Update, Watch, WatchEnd};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::change::Change;
use super::leases::Leases;
use super::side::{Side, revision_of};
use super::state::{Next, next};
use crate::failure::Failure;

/// Maximum number of revisions that are on their way to the new cluster. With more, servers change their order so often
/// that the copy gets slower.
const IN_FLIGHT_MAX: usize = 64;

/// Changes are not sent before the new cluster is asked what it has, if it did not say that for so long.
const OUTDATED: Duration = Duration::from_secs(1);

/// Maximum number of changes that are not compared yet. Beyond it, no more are sent.
const UNREAD_MAX: usize = 1000;

/// The advice after errors that no repetition can solve.
pub(super) const ANEW: &str = "start again with a new snapshot; the old cluster is unchanged";

/// A copy in progress.
pub(super) struct Copier<'a> {
    old: &'a Side,
    new: &'a Side,
    leases: &'a Leases<'a>,
    watch: Watch,
    /// The changes as the new cluster has them.
    echo: Watch,
    /// Changes that were not sent yet, at most two messages of the watch.
    waiting: VecDeque<Change>,
    /// Changes without an answer.
    sent: VecDeque<(Change, Answer)>,
    /// Changes after the first one that was not confirmed. The new cluster has some of them, or none.
    doubtful: VecDeque<Change>,
    /// Changes that the new cluster has, and that were not compared yet.
    unread: VecDeque<Change>,
    /// Changes of the new cluster whose answers have not arrived yet.
    read: VecDeque<Change>,
    /// The trace of the last change that the new cluster has, if this copier knows it.
    newest: Option<Compare>,
    /// The new cluster has all changes up to this revision, whether they were answered or not.
    reached: i64,
    /// The last revision that the new cluster refused because another one was missing.
    refused: i64,
    /// Whether an outcome is unknown, so that the new cluster must be asked what it has.
    is_unclear: bool,
    /// When the new cluster last said what it has.
    answered: Instant,
}

/// An answer that has not arrived yet.
type Answer = JoinHandle<Result<TxnResponse, Error>>;

impl<'a> Copier<'a> {
    /// Continues after the revision that [`Leases::copied`] names.
    pub(super) async fn new(
        old: &'a Side,
        new: &'a Side,
        leases: &'a Leases<'a>,
    ) -> Result<Self, Failure> {
        let watch = old.watch(leases.copied() + 1).await?;
        let echo = new.watch(leases.copied() + 1).await?;
        let (waiting, sent, doubtful, unread, read) = Default::default();
        Ok(Self {
            old,
            new,
            leases,
            watch,
            echo,
            waiting,
            sent,
            doubtful,
            unread,
            read,
            newest: None,
            reached: 0,
            refused: 0,
            is_unclear: false,
            answered: Instant::now(),
        })
    }

    /// Copies until the new cluster has this revision, and all changes were compared. If the future is dropped, the next
    /// call continues.
    pub(super) async fn run(&mut self, until: i64) -> Result<(), Failure> {
        while self.leases.copied() < until || !self.unread.is_empty() {
            // If this process was suspended, the new cluster may have clients now.
            self.is_unclear |= !self.waiting.is_empty() && self.answered.elapsed() > OUTDATED;
            if self.doubtful.is_empty() && !self.is_unclear {
                self.send().await?;
            } else if self.sent.is_empty() {
                self.resume().await?;
                continue;
            }
            tokio::select! {
                answer = next_answer(&mut self.sent) => self.settle(answer)?,
                update = self.watch.next(), if self.waiting.len() < IN_FLIGHT_MAX => {
                    self.waiting.extend(self.changes(update, self.old)?);
                }
                update = self.echo.next(), if self.read.is_empty() && !self.unread.is_empty() => {
                    self.read.extend(self.changes(update, self.new)?);
                    self.compare()?;
                }
            }
        }
        Ok(())
    }

    /// The changes in an update of one cluster's watch.
    fn changes(
        &self,
        update: Option<Result<Update, WatchEnd>>,
        side: &Side,
    ) -> Result<Vec<Change>, Failure> {
        match update {
            Some(Ok(Update::Events { events, .. })) => Ok(Change::split(events)),
            Some(Ok(Update::Progress { .. })) => Ok(Vec::new()),
            Some(Ok(Update::Resync { compacted })) => Err(side.error(&format!(
                "history is compacted up to revision {compacted}, but only revision {} is copied: {ANEW}",
                self.leases.copied()
            ))),
            Some(Err(end)) => Err(side.error(&Failure::from(end).text)),
            None => Err(side.error("the watch has ended")),
        }
    }

    /// Notes that the new cluster has a change.
    fn confirm(&mut self, change: Change) -> Result<(), Failure> {
        self.newest = change.trace([].into_iter());
        self.leases.set_copied(change.revision);
        self.answered = Instant::now();
        self.unread.push_back(change);
        self.compare()
    }

    /// Compares the changes that were read back with those of the old cluster.
    fn compare(&mut self) -> Result<(), Failure> {
        while !self.unread.is_empty()
            && let Some(found) = self.read.pop_front()
        {
            if self.unread.pop_front().as_ref() != Some(&found) {
                return Err(Failure::error(format!(
                    "the clusters differ at revision {}: {ANEW}",
                    found.revision
                )));
            }
        }
        Ok(())
    }

    /// Sends changes while there is room and each can be recognised by the next one.
    async fn send(&mut self) -> Result<(), Failure> {
        // Many small groups are reordered more often than a few large ones.
        if self.sent.len() > IN_FLIGHT_MAX / 2 || self.unread.len() > UNREAD_MAX {
            return Ok(());
        }
        while self.sent.len() < IN_FLIGHT_MAX
            && let Some(change) = self.waiting.front()
        {
            if change.revision <= self.reached {
                let change = self.waiting.pop_front();
                change.map_or(Ok(()), |change| self.confirm(change))?;
                continue;
            }
            let range = change.deleted_range();
            let before = match self.sent.back() {
                Some(_) if range.is_some() => return Ok(()),
                Some((last, _)) => {
                    let trace = last.trace(self.sent.iter().map(|(change, _)| change));
                    if trace.is_none() {
                        return Ok(());
                    }
                    trace
                }
                None => self.newest.clone(),
            };
            if !self.leases.has(&change.leases()) {
                // Those of the next changes too, because each request takes time.
                let needed = self.waiting.iter().flat_map(Change::leases).collect();
                self.leases.ensure(needed).await?;
            }
            let request = match range {
                Some(range) if self.has_keys(&range, change.len()).await? => change.deletion(range),
                _ => change.transaction(before),
            };
            let answer = self.ask(request);
            let change = self.waiting.pop_front();
            self.sent.extend(change.map(|change| (change, answer)));
        }
        Ok(())
    }

    async fn has_keys(&self, range: &(Bytes, Bytes), keys: usize) -> Result<bool, Failure> {
        Ok(usize::try_from(self.new.count(range.clone()).await?) == Ok(keys))
    }

    /// Sends a transaction. The tasks of this thread begin in order, so the requests leave in order.
    fn ask(&self, request: TxnRequest) -> Answer {
        let client = self.new.client.clone();
        tokio::spawn(async move { client.txn(request).await })
    }

    fn settle(&mut self, answer: Result<TxnResponse, Error>) -> Result<(), Failure> {
        let Some((change, _answered)) = self.sent.pop_front() else { return Ok(()) };
        let revision = change.revision;
        match answer {
            Ok(answer) if answer.succeeded && self.doubtful.is_empty() => {
                let given = revision_of(answer.header.as_ref());
                if given != revision {
                    return Err(Failure::error(format!(
                        "revision {revision} of the old cluster became {given} in the new one, because another client \
                         writes there or a lease ended there: {ANEW}"
                    )));
                }
                return self.confirm(change);
            }
            Ok(_) => {}
            // The lease ended before it had keys.
            Err(Error::Etcd(EtcdError::LeaseNotFound)) => self.leases.forget(change.leases()),
            Err(Error::Unavailable { .. } | Error::Unknown { .. }) => self.is_unclear = true,
            Err(error) => {
                let failure = self.new.failure(error);
                let text = format!("{}, for revision {revision}: {ANEW}", failure.text);
                return Err(Failure { text, ..failure });
            }
        }
        self.doubtful.push_back(change);
        Ok(())
    }

    /// Sends changes again that overtook the one before, or whose outcome is unknown.
    async fn resume(&mut self) -> Result<(), Failure> {
        let refused = self.doubtful.front().map_or(0, |change| change.revision);
        // The first change of a group overtakes nothing. If it is refused again, it was made already, or cannot be.
        let is_again = refused > 0 && refused == self.refused;
        if self.is_unclear || is_again {
            let reached = self.new.revision().await?;
            let (doors, revision) = self.old.doors().await?;
            if next(doors, revision, reached) == Next::Refuse {
                return Err(ahead(reached));
            }
            if reached < refused && is_again && !self.is_unclear {
                return Err(Failure::error(format!(
                    "the new cluster does not have the keys that revision {refused} of the old one changes: {ANEW}"
                )));
            }
            self.reached = reached;
        }
        (self.refused, self.is_unclear) = (refused, false);
        while let Some(change) = self.doubtful.pop_back() {
            self.waiting.push_front(change);
        }
        self.answered = Instant::now();
        Ok(())
    }
}

/// The error if the new cluster has revisions of its own.
pub(super) fn ahead(revision: i64) -> Failure {
    Failure::error(format!(
        "the new cluster is at revision {revision}, ahead of the old one: another client writes there, or the clusters \
         are mixed up"
    ))
}

/// The answer to the oldest change; waits forever if there is none.
async fn next_answer(sent: &mut VecDeque<(Change, Answer)>) -> Result<TxnResponse, Error> {
    let Some((_, answer)) = sent.front_mut() else { return std::future::pending().await };
    // Only a task that panicked or was cancelled has no answer. The request may have been executed before.
    answer.await.unwrap_or_else(|error| Err(Error::Unknown { reason: error.to_string() }))
}
