//! Restores at random points, and compares each result with the history that was acknowledged.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use kvd_backup::{Moment, Repository, Request, StateId};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::store::Access;
use super::{Fault, KEPT, World};

/// By how much the date of an entry can be late while its member runs.
const DATING: Duration = Duration::from_millis(50);

/// Restores of each kind at the end of a run.
const RESTORES: usize = 6;

impl World {
    fn repository(&self) -> Repository<Access> {
        Repository::new(Access { bucket: self.bucket.clone(), line: usize::MAX }, None)
    }

    async fn spans(&self) -> Result<Vec<kvd_backup::Span>> {
        Ok(self.repository().histories().await?.into_iter().flat_map(|(_, spans)| spans).collect())
    }

    /// The line that wrote each history.
    fn histories(&self) -> BTreeMap<String, usize> {
        let id = |directory: &str| directory.rsplit('-').next().unwrap_or_default().to_owned();
        self.bucket.borrow().owners.iter().map(|(directory, line)| (id(directory), *line)).collect()
    }

    /// The id of the present line's history.
    fn history(&self) -> Result<String> {
        let own = self.histories().into_iter().filter(|(_, line)| *line == self.present);
        let own: Vec<_> = own.map(|(id, _)| id).collect();
        let [only] = &own[..] else { bail!("one cluster wrote the histories {own:?}") };
        Ok(only.clone())
    }

    /// The restored state or the refusal; an error if the state is not the acknowledged one.
    async fn restore(&self, moment: Moment, history: Option<&str>) -> Result<Result<StateId>> {
        let request =
            Request { moment, history, scratch: self.scratch.path(), skip_hash_check: false };
        let mut recovered = match self.repository().recover(request).await {
            Ok(recovered) => recovered,
            Err(refusal) => return Ok(Err(refusal.context(format!("restoring {moment:?}")))),
        };
        let at = StateId::of(&recovered.state.view()?);
        let log = self.lines[self.histories()[&recovered.history]].log.borrow();
        ensure!(log.iter().any(|it| it.at == at), "{moment:?} gave {at:?}, which never existed");
        let revision_at = |time: SystemTime| {
            log.iter().rfind(|it| it.time <= time).map_or(0, |it| it.at.revision.0)
        };
        let exact = match moment {
            Moment::Revision(revision) => revision..=revision,
            // A clock that is still ahead in the newest part looks like a downtime.
            _ if self.misdated_until.is_some_and(|until| self.clock.now() < until) => 0..=i64::MAX,
            Moment::Newest if self.misdated_until.is_some() => 0..=i64::MAX,
            Moment::Time(time) => revision_at(time - DATING)..=revision_at(time + DATING),
            Moment::Newest => revision_at(recovered.time - DATING)..=i64::MAX,
        };
        ensure!(exact.contains(&at.revision.0), "{moment:?} gave {at:?} instead of {exact:?}");
        Ok(Ok(at))
    }

    pub(super) fn any_moment(&mut self) -> Moment {
        let (now, last) = (self.clock.now(), self.line().last().revision.0);
        match self.rng.random_range(0..5) {
            0 => Moment::Newest,
            1 => Moment::Time(now - Duration::from_millis(self.rng.random_range(0..10_000))),
            2 => Moment::Time(now - KEPT.mul_f64(self.rng.random())),
            _ => Moment::Revision(self.rng.random_range(last / 2..last + 2)),
        }
    }

    /// At any time, a restore is exact or refused.
    pub(super) async fn try_a_restore(&mut self, moment: Moment) -> Result<()> {
        let history = self.history().ok().filter(|_| self.rng.random_bool(0.7));
        self.restore(moment, history.as_deref()).await.map(drop)
    }

    /// After an orderly stop with a healthy store, the whole retention can be restored, or its gaps are known.
    pub(super) async fn check_completeness(&mut self) -> Result<()> {
        let (history, line) = (self.history()?, self.line());
        let newest = self.restore(Moment::Newest, Some(&history)).await??;
        ensure!(newest == line.last(), "the backup ends at {newest:?}, before {:?}", line.last());
        let spans = self.spans().await?;
        if spans.iter().any(|span| span.history != history) {
            let chosen = self.restore(Moment::Newest, None).await?;
            ensure!(chosen.is_err(), "one of several histories was chosen");
        }
        let is_gap = |span: &&kvd_backup::Span| span.history == history && span.gap_until.is_some();
        if let Some(gap) = spans.iter().find(is_gap) {
            ensure!(
                line.purged.get().0 > 0,
                "the log had all entries, but there is a gap: {gap:?} in {:#?}",
                self.bucket.borrow().files.keys()
            );
            ensure!(line.health.borrow().gaps > 0, "the metrics do not show the gap {gap:?}");
            self.count("gaps");
            return Ok(());
        }
        let verified = self.repository().verify(Some(&history), self.scratch.path()).await?;
        ensure!(verified.iter().all(|one| one.fault.is_none()), "{verified:#?}");
        let from = self.established.max(self.clock.now() - KEPT + Duration::from_secs(15));
        let kept: Vec<_> = line.log.borrow().iter().filter(|it| it.time > from).cloned().collect();
        for _ in 0..RESTORES {
            let one = kept.choose(&mut self.rng).context("there were no writes")?;
            self.restore(Moment::Revision(one.at.revision.0), Some(&history)).await??;
            let time = one.time - Duration::from_millis(self.rng.random_range(0..2000));
            let by_time = self.restore(Moment::Time(time.max(from)), Some(&history)).await?;
            // Only a member that ran all the time, with a right clock, can date every entry.
            let loses_dates = [Fault::Failover, Fault::Blackout, Fault::Restart, Fault::ClockAhead];
            if !self.faults.iter().any(|fault| loses_dates.contains(fault)) {
                by_time.with_context(|| format!("{:#?}", self.bucket.borrow().files.keys()))?;
            }
        }
        Ok(())
    }

    /// Whatever happens to one file, a restore is exact or refused. An older snapshot replaces a damaged one.
    pub(super) async fn check_damage(&mut self) -> Result<()> {
        let (history, whole) = (self.history()?, self.bucket.borrow().files.clone());
        let own =
            |end| whole.keys().filter(|it| it.contains(&history) && it.ends_with(end)).collect();
        let (snapshots, parts): (Vec<_>, Vec<_>) = (own(".db"), own(".log"));
        let spans = self.spans().await?;
        let has_gap = spans.iter().any(|span| span.history == history && span.gap_until.is_some());
        if let [.., older, newest] = snapshots[..] {
            let mut flipped = whole[newest].0.to_vec();
            flipped[self.rng.random_range(0..whole[newest].0.len())] ^= 1;
            // The older snapshot differs, unless the cluster was idle in between.
            for content in [flipped.into(), whole[older].0.clone()] {
                let is_flipped = content != whole[older].0;
                self.replace(newest, Some(content));
                let restored = self.restore(Moment::Newest, Some(&history)).await?;
                ensure!(has_gap || restored? == self.line().last(), "an older state came back");
                if is_flipped {
                    let verified =
                        self.repository().verify(Some(&history), self.scratch.path()).await?;
                    ensure!(
                        verified.iter().any(|one| one.fault.is_some()),
                        "verify found no damage"
                    );
                }
            }
            self.bucket.borrow_mut().files = whole.clone();
        }
        let last = *parts.last().context("there is no journal")?;
        // Without its entries, but with the right beginning and length of its checksum.
        self.replace(last, Some(whole[last].0.slice(..48)));
        let restored = self.restore(Moment::Newest, Some(&history)).await?;
        ensure!(restored.ok().is_none_or(|at| at == self.line().last()), "a cut part was accepted");
        for _ in 0..RESTORES {
            self.bucket.borrow_mut().files = whole.clone();
            let lost = self.rng.random_range(parts.len() / 2..parts.len());
            self.replace(parts[lost], None);
            let moment = self.any_moment();
            let _exact_or_refused = self.restore(moment, Some(&history)).await?;
        }
        Ok(())
    }

    fn replace(&self, path: &str, content: Option<Bytes>) {
        let files = &mut self.bucket.borrow_mut().files;
        let (_, listed) = files.remove(path).expect("the file exists");
        files.extend(content.map(|content| (path.to_owned(), (content, listed))));
    }
}
