//! Writes and checks a snapshot at each interval, and then deletes the files that are no longer needed.
//!
//! Each leader begins with a snapshot, because it cannot know whether the stored ones are whole, or have its key.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::anyhow;
use kvd_core::ids::Index;
use kvd_core::mutants::{Mutant, active};
use tokio::time::{Instant, sleep, sleep_until};

use super::tenure::Tenure;
use super::{Content, Member, Step, Writer};
use crate::plan::{History, Name, Point, retention};
use crate::repository::ReadError;
use crate::store::{Store, Timeout};

/// Backoff after the first failed snapshot. It doubles, because each attempt may upload the whole state.
const BACKOFF: Duration = Duration::from_secs(10);

/// The longest backoff, unless snapshots are due more often.
const BACKOFF_MAX: Duration = Duration::from_secs(15 * 60);

/// Interval of the check that the newest snapshot is still there.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

impl<M: Member, S: Store> Writer<'_, M, S> {
    /// Returns only if the history is no longer this cluster's own.
    pub(super) async fn snapshots(&self, tenure: &Tenure, found: History) {
        self.note_gaps(tenure, tenure.tip(), &found);
        // First, because a member that keeps crashing during its snapshot would fill the store.
        self.judge(Step::Cleanup, self.remove(retention::abandoned(&found)).await);
        drop(found);
        let mut backoff = BACKOFF;
        loop {
            let due = Instant::now() + self.schedule.every;
            let written = self.judge(Step::Snapshot, self.snapshot(tenure).await);
            match self.judge(Step::Cleanup, self.clean_up(tenure).await) {
                Some(false) => return,
                None if active(Mutant::CleanupStopsJournal) => tenure.starts.borrow_mut().clear(),
                _ => {}
            }
            if let Some(mark) = written {
                backoff = BACKOFF;
                tokio::select! {
                    biased;
                    () = sleep_until(due) => {}
                    () = self.until(|| tenure.tip().is_none()) => {}
                    () = self.until_lost(tenure, &mark) => {}
                }
            } else {
                sleep(backoff.min(self.schedule.every)).await;
                backoff = BACKOFF_MAX.min(backoff * 2);
            }
        }
    }

    /// Returns once this file has disappeared, as after a lost mount or a wrong lifecycle rule.
    async fn until_lost(&self, tenure: &Tenure, mark: &str) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let found = self.repository.store.get(mark, 0).await;
            if found.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                tenure.checked.take();
                self.judge::<()>(Step::Snapshot, Err(anyhow!("{mark} has disappeared")));
                return;
            }
        }
    }

    /// Returns the path of the mark that says that the snapshot was checked.
    async fn snapshot(&self, tenure: &Tenure) -> anyhow::Result<String> {
        // A lifecycle rule deletes files by their age, so the roster must be as young as the snapshot.
        if !active(Mutant::RosterWrittenOnce) {
            tenure.roster.take();
        }
        self.write_roster(tenure).await?;
        let (at, content) = self.member.snapshot().await?;
        // Not earlier, or the snapshot would have writes from after its time.
        let (point, begun) =
            (Point { at, uptime: tenure.uptime(), time: self.member.now() }, Instant::now());
        // The journal must reach this snapshot soon, so that the previous one can replace it.
        tenure.is_part_due.set(tenure.tip().is_some());
        self.changed.notify_waiters();
        if tenure.starts.borrow().back().is_none_or(|last| last.at.index < at.index) {
            tenure.starts.borrow_mut().push_back(point);
        }
        let path = tenure.directory.path(&Name::Snapshot(point));
        if let Err(error) = self.store_checked(&path, content).await {
            // It may have been stored nevertheless, so a journal that begins at it goes on.
            if tenure.tip() != Some(point) {
                tenure.starts.borrow_mut().retain(|start| *start != point);
            }
            return Err(error);
        }
        tenure.checked.set(Some(at.index));
        let (now, is_restorable) = (self.member.now(), tenure.is_restorable());
        self.update(|health, since| {
            health.checked = Some(now);
            if is_restorable && (health.reaches.is_none() || *since < begun) {
                (health.reaches, *since) = (Some(point.time), begun);
            }
        });
        tracing::info!(name = path, "wrote and checked a backup");
        let mark = tenure.directory.path(&Name::Checked(point));
        self.repository.mark(&mark).await.map(|()| mark)
    }

    async fn store_checked(&self, path: &str, content: Content) -> anyhow::Result<()> {
        self.repository.write(path, content, Timeout::Longest).await?;
        let checked = self.repository.check(path).await;
        if matches!(checked, Err(ReadError::Damaged(..))) {
            let _avoided_by_restores = self.repository.remove(path).await;
        }
        checked.map_err(ReadError::into_error)
    }

    /// Deletes outdated files. Returns whether the history is still this cluster's own.
    async fn clean_up(&self, tenure: &Tenure) -> anyhow::Result<bool> {
        // The journal goes on meanwhile, and the listing may lack its later parts.
        let tip = tenure.tip();
        let unbroken_from = tenure.unbroken_from.get();
        let histories = self.confirmed_histories().await?;
        let own = histories.into_iter().find(|history| history.directory == tenure.directory);
        let Some(history) = own else { return Ok(true) };
        if !self.has_passed(&history).await? {
            tracing::warn!("a copy of this cluster writes into its backups");
            return Ok(false);
        }
        // If the journal has left a gap meanwhile, it has counted that itself.
        if tenure.unbroken_from.get() == unbroken_from {
            self.note_gaps(tenure, tip, &history);
        }
        let aborted = self.remove(retention::abandoned(&history)).await;
        self.remove(retention::outdated(&history, self.schedule.kept)).await?;
        aborted.map(|()| true)
    }

    /// The journal's way from the tip to a later snapshot is no gap yet.
    fn note_gaps(&self, tenure: &Tenure, tip: Option<Point>, history: &History) {
        let gaps = history.gaps_before(tip.map_or(Index(u64::MAX), |tip| tip.at.index));
        let count = if active(Mutant::GapUnreported) { 0 } else { gaps.len() };
        self.update(|health, _| health.gaps = count);
        tenure.gaps.replace(gaps);
    }

    /// Stops at the first failure, because the credentials probably lack the permission for all files.
    async fn remove(&self, paths: Vec<String>) -> anyhow::Result<()> {
        for path in &paths {
            self.repository.remove(path).await?;
        }
        if !paths.is_empty() {
            tracing::info!(files = paths.len(), "deleted outdated files of the backup");
        }
        Ok(())
    }
}
