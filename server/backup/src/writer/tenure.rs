//! The time for which a member leads: it finds its history, writes into it, and ends with a last part.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use kvd_core::ids::{Index, Term};
use kvd_core::mutants::{Mutant, active};
use tokio::time::{Instant, sleep};

use super::{Member, Step, Writer};
use crate::plan::{History, HistoryDirectory, Name, Point, Roster, StateId, owner};
use crate::repository::ReadError;
use crate::store::Store;
use crate::{entries, part};

/// Backoff after a failed attempt to find the history.
const BACKOFF: Duration = Duration::from_secs(5);

/// The newest parts of a history that a leader compares with its log, unless they are too large for its memory.
const PARTS_COMPARED: usize = 3;
const COMPARED_BYTES_MAX: u64 = 32 << 20;

/// A leader's progress in its history.
pub(super) struct Tenure {
    pub(super) directory: HistoryDirectory,
    /// The history's uptime when this leader took over, and that instant.
    began: (Duration, Instant),
    /// The last term in which it is known to have led.
    pub(super) term: Cell<Term>,
    /// The newest stored roster, unless it must be stored again.
    pub(super) roster: RefCell<Option<Roster>>,
    /// The point at which the journal continues, and the later snapshots to which it skips if the log does not reach
    /// back that far. If there is none, the journal waits for a snapshot.
    pub(super) starts: RefCell<VecDeque<Point>>,
    /// The index of the newest checked snapshot.
    pub(super) checked: Cell<Option<Index>>,
    /// The first index after the last gap that this leader left.
    pub(super) unbroken_from: Cell<Index>,
    /// The points before and after each gap that is still open. A member that has its entries may come back.
    pub(super) gaps: RefCell<Vec<(Point, Point)>>,
    /// The journal must not wait for its interval.
    pub(super) is_part_due: Cell<bool>,
}

impl Tenure {
    fn new(history: &History, term: Term) -> Self {
        let uptime = history.last().map_or(Duration::ZERO, |last| last.uptime);
        let starts =
            if active(Mutant::JournalNotContinued) { Vec::new() } else { history.starts() };
        Self {
            directory: history.directory,
            began: (uptime + Duration::from_millis(1), Instant::now()),
            term: Cell::new(term),
            roster: RefCell::new(history.roster().cloned()),
            starts: RefCell::new(starts.into()),
            checked: Cell::new(history.base()),
            unbroken_from: Cell::new(Index(0)),
            gaps: RefCell::default(),
            is_part_due: Cell::new(false),
        }
    }

    /// See [`Point::uptime`].
    pub(super) fn uptime(&self) -> Duration {
        self.uptime_at(Instant::now())
    }

    /// The same at an earlier instant.
    pub(super) fn uptime_at(&self, instant: Instant) -> Duration {
        self.began.0 + instant.saturating_duration_since(self.began.1)
    }

    /// The point at which the journal continues.
    pub(super) fn tip(&self) -> Option<Point> {
        self.starts.borrow().front().copied()
    }

    /// Whether a checked snapshot is from after the last gap.
    pub(super) fn is_restorable(&self) -> bool {
        self.checked.get() >= Some(self.unbroken_from.get())
    }
}

impl<M: Member, S: Store> Writer<'_, M, S> {
    /// Writes until the member stops, another one leads, or a stranger has written into the history.
    pub(super) async fn tenure(&self) {
        let finding = async {
            loop {
                if let Some(history) = self.judge(Step::Journal, self.find_or_begin().await) {
                    return history;
                }
                sleep(BACKOFF).await;
            }
        };
        let history = tokio::select! {
            biased;
            history = finding => history,
            () = self.until(|| self.is_over()) => return self.end_early().await,
        };
        tracing::info!(directory = %history.directory, "this member writes the backups");
        let tenure = Tenure::new(&history, self.member.view().at().term);
        tokio::select! {
            biased;
            () = self.journal(&tenure) => {}
            () = self.snapshots(&tenure, history) => {}
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_stopping.get() || !self.member.leads()
    }

    /// Writes the last part of a leader that had no time to find its history: it may have been the last one.
    async fn end_early(&self) {
        let found = async {
            let histories = self.histories().await?;
            self.confirm().await;
            self.own(&histories).await
        };
        if let Some(Some(history)) = self.judge(Step::Journal, found.await) {
            self.last_part(&Tenure::new(&history, self.member.view().at().term)).await;
        }
    }

    async fn find_or_begin(&self) -> anyhow::Result<History> {
        let histories = self.confirmed_histories().await?;
        if let Some(history) = self.own(&histories).await? {
            return Ok(history);
        }
        let roster = owner::roster(self.member.view().members());
        let directory = owner::new_directory(
            self.member.cluster(),
            &self.member.lineage(),
            &roster,
            &histories,
        );
        if !histories.is_empty() {
            tracing::warn!(
                %directory,
                "the existing backups with this cluster id are of another history, and are never deleted; \
                 a new history begins, and a restore may need --history"
            );
        }
        Ok(History::empty(directory))
    }

    /// The histories with this cluster's id.
    async fn histories(&self) -> anyhow::Result<Vec<History>> {
        let cluster = self.member.cluster();
        let is_wanted =
            move |name: &str| HistoryDirectory::parse(name).is_some_and(|it| it.cluster == cluster);
        let objects = self.repository.store.list(Arc::new(is_wanted)).await;
        Ok(History::all(&objects.context("listing the backups")?))
    }

    /// The same, and this member has applied all that its cluster wrote into them.
    pub(super) async fn confirmed_histories(&self) -> anyhow::Result<Vec<History>> {
        let histories = self.histories().await?;
        let is_confirmed = self.member.confirm().await;
        ensure!(is_confirmed, "no quorum confirms that this member is up to date");
        Ok(histories)
    }

    /// The history that this cluster wrote last.
    async fn own(&self, histories: &[History]) -> anyhow::Result<Option<History>> {
        let lineage = self.member.lineage();
        let roster = owner::roster(self.member.view().members());
        let mut candidates: Vec<_> = histories
            .iter()
            .filter(|history| owner::is_written_by(history, &lineage, &roster))
            .collect();
        candidates.sort_by_key(|history| history.last().map(|last| (last.at.term, last.at.index)));
        for history in candidates.into_iter().rev() {
            if self.has_passed(history).await? {
                return Ok(Some(history.clone()));
            }
        }
        Ok(None)
    }

    /// Whether this member once had the history's newest state.
    pub(super) async fn has_passed(&self, history: &History) -> anyhow::Result<bool> {
        let Some(Point { at, .. }) = history.last() else { return Ok(true) };
        let entries = self.member.entries_after(Index(at.index.0.saturating_sub(1))).await?;
        let term = entries.and_then(|entries| Some(entries.first()?.log_id.term));
        if !owner::has_passed(at, StateId::of(&self.member.view()), term) {
            return Ok(false);
        }
        // A cluster whose disks were set back uses the same terms again, so only the entries can tell.
        let parts = history.newest_parts().take(PARTS_COMPARED);
        for (path, _) in parts.filter(|(_, bytes)| *bytes <= COMPARED_BYTES_MAX) {
            match self.repository.read_whole(&path).await {
                Ok(part) if self.differs_from_log(&path, &part).await? => return Ok(false),
                // It may have another key.
                Ok(_) | Err(ReadError::Damaged(..)) => {}
                Err(ReadError::Failed(error)) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Whether the part has an entry at whose index the log has another one.
    async fn differs_from_log(&self, path: &str, part: &Bytes) -> anyhow::Result<bool> {
        let Ok(mut part) = part::Reader::open(path, part.clone()) else { return Ok(false) };
        let mut logged = Vec::new().into_iter();
        while let Ok(Some(part::Dated { entry, .. })) = part.next() {
            if logged.len() == 0 {
                let before = Index(entry.log_id.index.0.saturating_sub(1));
                logged = self.member.entries_after(before).await?.unwrap_or_default().into_iter();
            }
            if logged.next().is_some_and(|own| entries::as_stored(own) != entry) {
                return Ok(!active(Mutant::RollbackUnnoticed));
            }
        }
        Ok(false)
    }

    /// Stores the cluster's members if they have changed, so that the next leader finds this history.
    pub(super) async fn write_roster(&self, tenure: &Tenure) -> anyhow::Result<()> {
        let roster = owner::roster(self.member.view().members());
        if tenure.roster.borrow().as_ref() != Some(&roster) {
            let name = Name::Members(tenure.uptime(), roster.clone());
            self.repository.mark(&tenure.directory.path(&name)).await?;
            tenure.roster.replace(Some(roster));
        }
        Ok(())
    }
}
