//! Takes one member through the election: asks the others in rounds, and executes the steps that `agreement` decides.

use std::collections::BTreeSet;
use std::fs::File;

use anyhow::Context as _;
use kvd_etcd_files::{EtcdMember, Position, Seat, SnapshotFile};
use kvd_member::Dialer;
use kvd_storage::datadir::{Adoption, Marker};
use tokio::sync::watch;

use super::agreement::{Decision, Report, Stage, Step, next_step, next_step_alone};
use super::directory::{Directory, Joined};
use super::{POLL, Progress, blocking, reports};

/// A member in the election.
pub(super) struct Election {
    pub(super) directory: Directory,
    /// The report that the others see.
    pub(super) report: watch::Sender<Report>,
    /// etcd's data, locked; `None` once its files have moved.
    pub(super) file: Option<SnapshotFile<File>>,
    /// The members in etcd's data, even if this one goes on alone.
    pub(super) seats: Vec<Seat>,
    /// The peer URLs of the other members.
    pub(super) urls: BTreeSet<String>,
    /// Whether the operator has told it to go on alone.
    pub(super) is_forced: bool,
}

impl Election {
    /// Returns once the directory belongs to the new cluster.
    pub(super) async fn run(
        mut self,
        dialer: &Dialer,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        let mut converted = None;
        loop {
            let own = self.report.borrow().clone();
            let (heard, absent) = reports::hear(dialer, &own, &self.urls).await;
            // This member's log may lack members that were added later.
            for report in &heard.reports {
                self.urls.extend(urls_of_others(&report.etcd, own.etcd.id));
            }
            let decide = if self.is_forced { next_step_alone } else { next_step };
            match (decide(&own, &heard), converted) {
                (Step::Refuse(refusal), _) => return Err(refusal.into()),
                (Step::Wait(obstacle), _) => {
                    if own.stage == Stage::Stands {
                        self.report.send_modify(|report| report.stage = Stage::Waits);
                    }
                    progress.waits(obstacle.to_string(), &absent);
                }
                // The conversion comes before any vote, because it can fail and take minutes. The next round shows
                // whether it is still needed.
                (Step::Stand | Step::Found, None) => {
                    progress.works("converting etcd's data");
                    converted = Some(self.convert(own.etcd).await?);
                    continue;
                }
                (Step::Stand, Some(_)) => {
                    self.report.send_modify(|report| report.stage = Stage::Stands);
                    progress.waits(
                        "this member has the newest log, and needs the others' votes".to_owned(),
                        &absent,
                    );
                }
                (Step::Back(candidate), _) => {
                    let report = Report { stage: Stage::Backs(candidate), ..own };
                    self.note_without_state(Adoption::Voted(serde_json::to_string(&report)?))
                        .await?;
                    self.report.send_replace(report);
                }
                (Step::Found, Some(first)) => return self.found(own.etcd, first).await,
                (Step::Join(decision, members), _) => {
                    let joined = serde_json::to_string(&Joined { decision, members })?;
                    return self.note_without_state(Adoption::Joining(joined)).await;
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn convert(&mut self, etcd: EtcdMember) -> anyhow::Result<Position> {
        let mut file = self.file.take().context("a member that has voted cannot stand")?;
        let (directory, seats) = (self.directory.clone(), self.seats.clone());
        let (first, file) =
            blocking(move || Ok((directory.convert(&mut file, &etcd, &seats)?, file))).await?;
        self.file = Some(file);
        Ok(first)
    }

    async fn found(&self, etcd: EtcdMember, first: Position) -> anyhow::Result<()> {
        let decision =
            Decision { winner: etcd.id, last: etcd.last, snapshot: etcd.snapshot, first };
        let members = etcd.members.into_values().map(|seat| (seat.id, seat.peer_urls)).collect();
        let note = Adoption::Joining(serde_json::to_string(&Joined { decision, members })?);
        let directory = self.directory.clone();
        blocking(move || directory.replace_etcd(note)).await
    }

    /// Makes the note durable. With the first one, a member without a state takes the place of etcd's files.
    async fn note_without_state(&mut self, note: Adoption) -> anyhow::Result<()> {
        let (directory, file) = (self.directory.clone(), self.file.take());
        let etcd = self.report.borrow().etcd.clone();
        blocking(move || match file {
            Some(_locked) => {
                directory.prepare(&etcd)?;
                directory.replace_etcd(note)
            }
            None => Ok(directory.markers().write(&Marker::Adoption(note))?),
        })
        .await
    }
}

/// The peer URLs of all members in this log except one.
pub(super) fn urls_of_others(etcd: &EtcdMember, own: u64) -> impl Iterator<Item = String> {
    let all = etcd.members.values().chain(&etcd.leaving);
    all.filter(move |seat| seat.id != own).flat_map(|seat| seat.peer_urls.clone())
}
