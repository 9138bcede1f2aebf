//! Backups that a cluster writes by itself: lists and verifies them, and replays them up to a moment.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::Args;
use humantime::format_rfc3339_millis;
use kvd_backup::{Journals, Key, Location, Moment, Recovered, Repository, Request};
use kvd_inspect::survivor::Survivor;

use super::listing;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::Progress;
use crate::output::{OWN_FORMATS, Outcome};

/// Whether this names a location with backups, and not a file.
pub(super) fn is_location(file: &Path) -> bool {
    file.to_str().is_some_and(|name| ["file://", "s3://"].iter().any(|it| name.starts_with(it)))
}

pub(super) async fn list(
    global: &Global,
    location: &Path,
    key_file: Option<&Path>,
) -> Result<Outcome, Failure> {
    global.printer.allow(&OWN_FORMATS)?;
    let histories = async { open(location, key_file)?.histories().await }.await.map_err(failure)?;
    let lacking = histories.iter().filter(|(_, spans)| spans.is_empty());
    let stderr = lacking.map(|(id, _)| format!("Warning: history {id} has no snapshot")).collect();
    let spans: Vec<_> = histories.into_iter().flat_map(|(_, spans)| spans).collect();
    Ok(Outcome { stderr, ..Outcome::printed(listing::backups(global.printer, &spans)) })
}

/// The flags that select a state in a backup.
#[derive(Args)]
pub(super) struct Selection {
    /// Target of a point-in-time recovery: a revision, a time in UTC like 2026-01-31T12:00:00Z, or `newest`
    #[arg(long, value_name = "REVISION|TIME")]
    at: Option<String>,
    /// The history that is meant, if the location has several; `snapshot list` shows their ids
    #[arg(long, value_name = "ID")]
    history: Option<String>,
    /// File with the key, if the backups are encrypted
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
}

impl Selection {
    pub(super) fn is_given(&self) -> bool {
        self.at.is_some() || self.history.is_some() || self.backup_key_file.is_some()
    }

    /// The selected state, by default the newest, and lines that say how it was reached. `scratch` takes the snapshot.
    pub(super) async fn recover(
        &self,
        location: &Path,
        scratch: &Path,
        skip_hash_check: bool,
    ) -> Result<(Recovered, Vec<String>), Failure> {
        let moment = match self.at.as_deref() {
            None | Some("newest") => Moment::Newest,
            Some(text) => Moment::parse(text).ok_or_else(|| {
                Failure::bad_args("--at must be a revision, or a time like 2026-01-31T12:00:00Z")
            })?,
        };
        let recovered = async {
            let request =
                Request { moment, history: self.history.as_deref(), scratch, skip_hash_check };
            open(location, self.backup_key_file.as_deref())?.recover(request).await
        };
        let recovered = recovered.await.map_err(failure)?;
        let Recovered { history, revision, time, damage, others, .. } = &recovered;
        let time = format_rfc3339_millis(*time);
        let damage = damage.iter().map(|one| format!("Warning: other files replace {one}"));
        let reached = format!("Reached revision {revision} at {time} in history {history}");
        let others = others.iter().map(|id| format!("Note: this location also has history {id}"));
        let lines = damage.chain(others).chain([reached]).collect();
        Ok((recovered, lines))
    }

    /// Replays all backups, or only the files that a restore with `--at` would read.
    pub(super) async fn verify(
        &self,
        global: &Global,
        location: &Path,
    ) -> Result<Outcome, Failure> {
        global.printer.allow(&OWN_FORMATS)?;
        let _progress = Progress::new(global.called, "replaying the backups");
        let scratch = std::env::temp_dir();
        let (all, notes) = match self.at {
            Some(_) => {
                let (recovered, lines) = self.recover(location, &scratch, false).await?;
                (vec![recovered.verified()], lines)
            }
            None => {
                let repository =
                    open(location, self.backup_key_file.as_deref()).map_err(failure)?;
                (
                    repository.verify(self.history.as_deref(), &scratch).await.map_err(failure)?,
                    Vec::new(),
                )
            }
        };
        let (faults, count) = (all.iter().filter(|one| one.fault.is_some()).count(), all.len());
        let printed = listing::verified(global.printer, &all);
        let mut outcome = match faults {
            0 => Outcome::printed(printed),
            _ => {
                let text = format!("{faults} of {count} backups are damaged or incomplete");
                Outcome::failed(printed, Failure::error(text))
            }
        };
        outcome.stderr.splice(..0, notes);
        Ok(outcome)
    }
}

/// See [`Repository::journals`].
pub(crate) async fn journals(location: &Path, of: &Survivor) -> Result<Journals, Failure> {
    let journals = async { open(location, None)?.journals(of).await }.await;
    journals.map_err(|error| failure(error.context(location.display().to_string())))
}

fn open(location: &Path, key_file: Option<&Path>) -> anyhow::Result<Repository> {
    let url = location.to_str().ok_or_else(|| anyhow!("{} is not a URL", location.display()))?;
    Ok(Repository::new(Location::new(url)?, key_file.map(Key::read).transpose()?))
}

fn failure(error: anyhow::Error) -> Failure {
    Failure::error(format!("{error:#}"))
}
