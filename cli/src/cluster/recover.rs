//! `cluster recover`: after the loss of the quorum, compares what is left, and lets the best survivor continue alone. If the
//! members have only moved, it tells them their new addresses.

mod comparison;
mod request;
mod steps;

use std::path::PathBuf;

use clap::Args;
use kvd_backup::Rescue;
use kvd_core::ids::MemberId;
use kvd_core::limits::REVISIONS_SKIPPED;
use kvd_inspect::doctor::{lost_quorum, moved};

use self::comparison::Comparison;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::note;
use crate::output::question::{agrees, has_person};
use crate::output::{Format, Outcome};

const HAS_QUORUM: &str =
    "a quorum answers, as far as these endpoints show. `kvctl doctor` says what else is wrong";

/// Continue with the best surviving member after the quorum is lost for good
///
/// Compares the members that answer, and says which has the most. It refuses if a quorum answers. Without --data-dir, it
/// changes nothing. With it, on that member's host, the member restarts itself as the only member of the cluster; nothing
/// remains that could act again. Writes that only the silent members have are lost, so start these instead if you can.
/// The revision rises as after a restore, so that all clients read again. If a quorum runs at new peer URLs, the command
/// stores those instead, and loses nothing.
#[derive(Args)]
#[command(after_help = "\
Example:
  kvctl cluster recover || echo 'there is nothing to recover'")]
pub(super) struct Recover {
    /// Data directory of the best survivor, on this host
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Also compare this data directory of a stopped member; can be repeated
    #[arg(long, value_name = "DIR")]
    stopped: Vec<PathBuf>,
    /// Also compare the scheduled backups in this location
    #[arg(long, value_name = "URL")]
    backups: Option<PathBuf>,
    /// Continue although the cluster's scheduled backups may have later writes; with --backups, rise above their revisions
    #[arg(long)]
    without_backups: bool,
    /// Give up the writes that only this running member or stopped directory has; can be repeated
    #[arg(long, value_name = "NAME")]
    without: Vec<String>,
    /// Keep the revision and the history; revisions may then repeat with other writes, unnoticed by clients that watch
    #[arg(long)]
    keep_revision: bool,
    /// Number to add to the highest revision that is found [default: 1000000000]
    #[arg(long, value_name = "NUMBER", conflicts_with = "keep_revision")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=Rescue::SKIPPED_MAX))]
    bump_revision: Option<u64>,
    /// Confirm that the silent members are stopped, and will stay stopped
    #[arg(long)]
    yes: bool,
}

impl Recover {
    pub(super) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple])?;
        let found = Comparison::of_members(global, &self).await?;
        if lost_quorum(&found.view).is_some() || !found.choice.rivals.is_empty() {
            self.go_alone(global, found.with_others(global, &self).await?).await
        } else if found.view.leader.is_none() && moved(&found.view).next().is_some() {
            self.relocate(global, &found).await
        } else {
            Err(unchanged(HAS_QUORUM))
        }
    }

    async fn go_alone(&self, global: &Global, found: Comparison) -> Result<Outcome, Failure> {
        let (text, best) = (found.text(), found.best());
        let row = match found.best_member().and_then(|row| self.check(&found).map(|()| row)) {
            Ok(row) => row,
            Err(reason) => return Ok(Outcome::failed(text.into(), unchanged(&reason))),
        };
        let (name, revision) = (&best.name, best.revision);
        let text = format!(
            "{text}{name} has the most{}. Acknowledged writes after revision {revision} are lost if only silent members have them.\n",
            if self.without.is_empty() && !self.without_backups { "" } else { " of these" }
        );
        let Some(data_dir) = &self.data_dir else {
            // The stopped directories may not be on that host, so the command gets their effect on the revision.
            let bump = Some(self.skipped(&found))
                .filter(|it| !self.stopped.is_empty() && *it > u64::from(REVISIONS_SKIPPED));
            let commands = steps::commands(global, self, bump.or(self.bump_revision), row);
            return Ok(Outcome::printed(format!(
                "{text}To continue with {name}, make sure that the silent members stay stopped. Then run on its host, with the same certificates:\n{commands}"
            )));
        };
        text.lines().for_each(note);
        if !self.yes && !has_person() {
            return Err(Failure::bad_args(
                "add --yes to confirm that the silent members stay stopped",
            ));
        }
        if !self.yes
            && !agrees("Are all silent members stopped, and will they stay stopped?").await?
        {
            return Err(Failure::error("nothing was changed"));
        }
        let request = Rescue::GoAlone {
            member: best.member,
            last: best.last.index,
            skipped: self.skipped(&found),
        };
        if !request::is_taken(data_dir, &request).await? {
            let now = Comparison::of_members(global, self).await?;
            let is_same = (now.best().member, now.best().last) == (best.member, best.last);
            return Err(match is_same && lost_quorum(&now.view).is_some() {
                true => unchanged(&format!(
                    "{} is not the data directory of {name}",
                    data_dir.display()
                )),
                false => unchanged("the survivors have changed meanwhile; repeat the command"),
            });
        }
        note(&format!("{name} restarts"));
        request::until_alone(global, row, best).await?;
        Ok(Outcome::printed(format!(
            "{name} is now the only member, and serves. {}",
            steps::way_back(row)
        )))
    }

    /// Refuses a recovery that is not needed, or whose flags do not fit the survivors.
    fn check(&self, found: &Comparison) -> Result<(), String> {
        let reason = if lost_quorum(&found.view).is_none() {
            HAS_QUORUM
        } else if found.writes_backups() && self.backups.is_none() && !self.without_backups {
            "this cluster writes backups, which may have later writes. Add --backups with the value of its --backup-to, \
             or --without-backups"
        } else if found.best().cluster.is_none() && !self.keep_revision {
            "the survivor gives no facts, as 0.3.0, which cannot raise the revision, so clients that watch could miss \
             writes. Upgrade that member; or add --keep-revision, and restart those clients afterwards"
        } else if self.skipped(found) > Rescue::SKIPPED_MAX {
            "the revision would rise too far"
        } else {
            return Ok(());
        };
        Err(reason.to_owned())
    }

    /// The names in `--without` that are no stopped directories.
    fn members_given_up(&self) -> impl Iterator<Item = &String> {
        self.without.iter().filter(|name| !self.stopped.contains(&PathBuf::from(name)))
    }

    /// Clients may have seen the revisions of a history that is given up now.
    fn skipped(&self, found: &Comparison) -> u64 {
        let bump = self.bump_revision.unwrap_or(REVISIONS_SKIPPED.into());
        if self.keep_revision {
            0
        } else {
            bump + found.revision_max.abs_diff(found.best().revision)
        }
    }

    async fn relocate(&self, global: &Global, found: &Comparison) -> Result<Outcome, Failure> {
        let text = steps::moved(&found.view);
        let Some(data_dir) = &self.data_dir else {
            let commands = steps::commands(global, self, None, found.row(found.choice.best));
            return Ok(Outcome::printed(format!(
                "{text}A quorum runs, so no write is lost. To store these URLs, run on the host of {}, with the same certificates:\n{commands}",
                found.best().name
            )));
        };
        text.lines().for_each(note);
        let urls = moved(&found.view).map(|it| (MemberId(it.id), it.peer_urls.clone()));
        let cluster = found.survivors.iter().find_map(|it| it.cluster).unwrap_or_default();
        if !request::is_taken(data_dir, &Rescue::Move(cluster, urls.collect())).await? {
            return Err(unchanged(&format!(
                "none of these members waits for a leader in {}",
                data_dir.display()
            )));
        }
        request::until_moved(global, &found.view).await?;
        Ok(Outcome::printed("The members serve at their new peer URLs. No write was lost.\n"))
    }
}

fn unchanged(reason: &str) -> Failure {
    Failure::error(format!("nothing was changed: {reason}"))
}
