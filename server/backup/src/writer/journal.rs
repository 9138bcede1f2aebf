//! Continues the journal from the members' logs. Entries wait there, not in memory, so the journal survives an outage of
//! the store for as long as any log reaches back.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures_util::stream;
use kvd_core::ids::Index;
use kvd_core::mutants::{Mutant, active};
use tokio::time::{Instant, sleep, timeout_at};

use super::tenure::Tenure;
use super::timeline::Note;
use super::{Member, Step, Writer};
use crate::part::{self, Dated};
use crate::plan::{Name, PART_INTERVAL, Point};
use crate::store::{Store, Timeout};

/// Attempts to write the last part, and the backoff between them.
const LAST_ATTEMPTS: usize = 3;
const LAST_BACKOFF: Duration = Duration::from_secs(1);

impl<M: Member, S: Store> Writer<'_, M, S> {
    /// Writes parts until the tenure is over.
    pub(super) async fn journal(&self, tenure: &Tenure) {
        let mut due = Instant::now() + PART_INTERVAL;
        loop {
            let is_early = || self.is_over() || tenure.is_part_due.get();
            let _or_due = timeout_at(due, self.until(is_early)).await;
            if self.is_over() {
                return self.last_part(tenure).await;
            }
            due = Instant::now() + PART_INTERVAL;
            tenure.is_part_due.set(false);
            if self.judge(Step::Journal, self.catch_up(tenure).await).is_some()
                && let Err(error) = self.fill_gaps(tenure).await
            {
                // The gap itself is reported already.
                tracing::debug!(error = format!("{error:#}"), "a gap of the backup was not filled");
            }
        }
    }

    /// Stores the entries of the newest gaps, if a member has them now.
    async fn fill_gaps(&self, tenure: &Tenure) -> anyhow::Result<()> {
        let newest = || tenure.gaps.borrow().last().copied();
        // A gap that is filled would hide the mistakes that cause it.
        let stays_open = active(Mutant::GapsStayOpen)
            || active(Mutant::JournalNotContinued)
            || active(Mutant::FailedPutAssumed);
        while let Some((start, end)) = newest().filter(|_| !stays_open) {
            let mut first = part::head(start.at.hash);
            let last = self.encode(&start, start.at.index, end.at.index, &mut first).await?;
            // Logs lose their oldest entries first, so earlier gaps cannot be filled either.
            let Some(last) = last else { break };
            self.store_part(tenure, start, end, first, last).await?;
            tracing::info!(revision = %start.at.revision, "filled the gap of the backup after this revision");
            tenure.gaps.borrow_mut().retain(|gap| *gap != (start, end));
            self.update(|health, _| health.gaps = health.gaps.saturating_sub(1));
        }
        Ok(())
    }

    /// The next leader would store these entries too, but there may be none.
    pub(super) async fn last_part(&self, tenure: &Tenure) {
        for _ in 0..LAST_ATTEMPTS {
            if active(Mutant::LastPartSkipped)
                || self.judge(Step::Journal, self.catch_up(tenure).await).is_some()
            {
                return;
            }
            sleep(LAST_BACKOFF).await;
        }
    }

    /// Stores all entries that the member has applied now.
    async fn catch_up(&self, tenure: &Tenure) -> anyhow::Result<()> {
        let asked = Instant::now();
        let (mut newest, mut is_confirmed) = self.confirm().await;
        if self.member.leads() {
            tenure.term.set(newest.at.term);
        } else if newest.at.term > tenure.term.get() {
            // The next leader stores the rest. Two leaders count different uptimes, so their points must not be mixed.
            let Some(last) = self.timeline.borrow().until(tenure.term.get()) else { return Ok(()) };
            (newest, is_confirmed) = (last, false);
        }
        self.write_roster(tenure).await?;
        if let Some(tip) = tenure.tip().filter(|tip| tip.at == newest.at && is_confirmed) {
            let end = self.point(tenure, &tip, &newest);
            self.repository.mark(&tenure.directory.path(&Name::Part(end.at.index, end))).await?;
            self.advance(tenure, end);
        }
        while let Some(tip) = tenure.tip().filter(|tip| tip.at.index < newest.at.index) {
            match self.write_part(tenure, tip, newest).await? {
                Some(end) => self.advance(tenure, end),
                None => self.skip(tenure, tip),
            }
        }
        if is_confirmed && tenure.is_restorable() {
            self.update(|health, since| {
                (health.reaches, *since) = (newest.confirmed.map(|(time, _)| time), asked)
            });
        }
        Ok(())
    }

    fn point(&self, tenure: &Tenure, tip: &Point, note: &Note) -> Point {
        let (time, uptime) = match note.confirmed {
            Some((time, since_start)) => (time, tenure.uptime_at(self.started + since_start)),
            None => (tip.time, tip.uptime),
        };
        Point { at: note.at, uptime, time }
    }

    fn advance(&self, tenure: &Tenure, end: Point) {
        // The logs keep the newest part too, because the next leader's listing may still lack it.
        self.member.keep_log_after(tenure.tip().unwrap_or(end).at.index);
        let mut starts = tenure.starts.borrow_mut();
        starts.retain(|start| start.at.index > end.at.index);
        starts.push_front(end);
    }

    /// Goes on without the entries after the tip. Without a later start, a snapshot becomes due.
    fn skip(&self, tenure: &Tenure, tip: Point) {
        tracing::warn!(
            revision = %tip.at.revision,
            "the backup has a gap after this revision, because no member that responds has the entries"
        );
        tenure.starts.borrow_mut().retain(|start| start.at.index > tip.at.index);
        // Otherwise the listing after the next snapshot shows the gap.
        tenure.gaps.borrow_mut().extend(tenure.tip().map(|next| (tip, next)));
        tenure.unbroken_from.set(tip.at.index.next());
        self.update(|health, _| health.gaps += usize::from(!active(Mutant::GapUnreported)));
        self.changed.notify_waiters();
    }

    /// Stores one part, and returns its end; `None` if no log has the entry after the tip.
    async fn write_part(
        &self,
        tenure: &Tenure,
        tip: Point,
        newest: Note,
    ) -> anyhow::Result<Option<Point>> {
        let (mut first, mut last) = (part::head(tip.at.hash), tip.at.index);
        // A long backlog becomes several parts, so that a failure does not undo all progress.
        while last < newest.at.index && first.len() < S::CHUNK_BYTES / 2 {
            let Some(next) = self.encode(&tip, last, newest.at.index, &mut first).await? else {
                return Ok(None);
            };
            last = next;
        }
        // Only a note knows the hash of the state, so the part ends at one.
        let note = self.timeline.borrow().of(last).map(|(note, _)| note);
        let note = note.filter(|note| note.at.index < newest.at.index).unwrap_or(newest);
        let end = self.point(tenure, &tip, &note);
        self.store_part(tenure, tip, end, first, last).await.map(|()| Some(end))
    }

    /// Stores the entries between two points. `first` has those up to `last`.
    async fn store_part(
        &self,
        tenure: &Tenure,
        tip: Point,
        end: Point,
        first: Vec<u8>,
        last: Index,
    ) -> anyhow::Result<()> {
        let path = tenure.directory.path(&Name::Part(tip.at.index, end));
        let rest = Some((first, last, part::checksum(&path)));
        let content = stream::try_unfold(rest, async |rest| {
            let Some((mut bytes, mut last, mut checksum)) = rest else { return Ok(None) };
            if bytes.is_empty() {
                let next = self.encode(&tip, last, end.at.index, &mut bytes).await?;
                last = next.context("the log no longer has the entries")?;
            }
            checksum.update(&bytes);
            if last < end.at.index {
                return Ok(Some((Bytes::from(bytes), Some((Vec::new(), last, checksum)))));
            }
            bytes.extend_from_slice(checksum.finish().as_ref());
            Ok(Some((bytes.into(), None)))
        });
        let written = self.repository.write(&path, content, Timeout::Adaptive).await;
        written.or_else(|error| if active(Mutant::FailedPutAssumed) { Ok(()) } else { Err(error) })
    }

    /// Appends some of the entries after `last`, up to `end`. Returns the new last one; `None` if all logs lack them.
    async fn encode(
        &self,
        tip: &Point,
        mut last: Index,
        end: Index,
        bytes: &mut Vec<u8>,
    ) -> anyhow::Result<Option<Index>> {
        let mut entries = self.member.entries_after(last).await.context("reading the log")?;
        if entries.is_none() && !active(Mutant::JournalOfOwnLog) {
            entries = self.member.entries_of_others(last).await;
        }
        let Some(entries) = entries else { return Ok(None) };
        ensure!(!entries.is_empty(), "the member has not applied the entry after {last}");
        let timeline = self.timeline.borrow();
        for entry in entries.into_iter().take_while(|entry| entry.log_id.index <= end) {
            last = entry.log_id.index;
            let (note, after) = timeline.of(last).context("an applied entry has no date")?;
            part::encode(Dated { after: after.unwrap_or(tip.time), by: note.seen, entry }, bytes);
        }
        Ok(Some(last))
    }
}
