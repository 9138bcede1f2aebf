//! `salvage`: reads the directories of stopped members, and writes a snapshot from all of them together.

use std::path::{Path, PathBuf};

use clap::Args;
use kvd_backup::{Holding, Missing};
use kvd_inspect::survivor::{Choice, Survivor, choose};

use super::snapshot::{PartFile, backups};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::json::{self, Object};
use crate::output::progress::Progress;
use crate::output::terminal::inline;
use crate::output::{Columns, Format, OWN_FORMATS, Outcome};

/// Read the data directories of stopped members, also broken ones, and write a snapshot from them
///
/// It changes nothing in them. It shows what each one has, and lists what none of them has; the exit code is 0 only if
/// that is nothing. Name a --wal-dir like a further directory. Copies of their tables need room beside --output, or
/// else in TMPDIR.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl salvage m1 m2 m3
  kvctl salvage m1 m2 m3 --output salvaged.db && kvctl snapshot restore salvaged.db --data-dir new")]
pub(crate) struct Salvage {
    /// The directories, all of one cluster
    #[arg(value_name = "DIRECTORY", required = true)]
    directories: Vec<PathBuf>,
    /// Write a snapshot with all that can be read to this file, which must not exist
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Leave out log entries that are missing or need a lost value, and keep the later writes, whose revisions and
    /// results may then differ
    #[arg(long)]
    skip_entries: bool,
    /// Also list the writes that only the scheduled backups in this location have
    #[arg(long, value_name = "URL")]
    backups: Option<PathBuf>,
}

impl Run for Salvage {
    const NEEDS: Needs = Needs::Files;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&OWN_FORMATS)?;
        let failed = |error: anyhow::Error| Failure::error(format!("{error:#}"));
        let file = self.output.as_deref().map(create).transpose()?;
        let beside = self.output.as_deref().map(std::path::absolute).transpose()?;
        let scratch = beside.and_then(|file| Some(file.parent()?.to_owned()));
        let progress = Progress::new(global.called, "reading the directories");
        let scratch = scratch.unwrap_or_else(std::env::temp_dir);
        let salvage = kvd_backup::Salvage::read(&self.directories, &scratch, self.skip_entries)
            .map_err(failed)?;

        let holdings = Vec::from_iter(salvage.holdings().cloned());
        let mut missing = Vec::from_iter(salvage.missing().iter().map(ToString::to_string));
        if let Some(location) = &self.backups {
            missing.extend(only_in_backups(location, salvage.result()).await?);
        }
        let absent = salvage.absent().into_iter();
        let mut stderr = Vec::from_iter(absent.map(|id| {
            format!("Warning: the directory of member {id} is not given; it may have later writes")
        }));
        let stops_early = |it: &Missing| matches!(it, Missing::Entries { from, to, .. } if 1 < from.0 && from < to);
        if !self.skip_entries && salvage.missing().iter().any(stops_early) {
            stderr.push("Note: --skip-entries keeps the later writes that can be read".to_owned());
        }
        let mut revision = None;
        if let Some(mut file) = file {
            progress.says("writing the snapshot");
            match salvage.write(&mut file).and_then(|at| Ok(file.finish().map(|()| at)?)) {
                Ok(written) => revision = Some(written.0),
                Err(error) => stderr.push(format!("Error: no snapshot was written: {error:#}")),
            }
        }
        let is_whole = missing.is_empty() && revision.is_some() == self.output.is_some();
        let stdout = match global.printer.format {
            Format::Json | Format::Own => as_json(&holdings, &missing, revision),
            _ => as_text(&holdings, &missing, self.output.as_deref().zip(revision)),
        };
        Ok(Outcome { stdout, stderr, code: u8::from(!is_whole) })
    }
}

async fn only_in_backups(location: &Path, result: Survivor) -> Result<Vec<String>, Failure> {
    let lacking = |backup: Survivor| {
        let Survivor { name, revision, .. } = &backup;
        let writes = format!(
            "writes in {name}, up to its revision {revision}; `kvctl snapshot restore` reads them"
        );
        let Choice { best, rivals } = choose(&[result.clone(), backup])?;
        (best > 0 || !rivals.is_empty()).then_some(writes)
    };
    Ok(backups::journals(location, &result)
        .await?
        .survivors
        .into_iter()
        .filter_map(lacking)
        .collect())
}

/// An existing file may be a better backup.
fn create(path: &Path) -> Result<PartFile, Failure> {
    let named =
        |what: &dyn std::fmt::Display| Failure::error(format!("{}: {what}", path.display()));
    if path.exists() {
        return Err(named(&"it exists already"));
    }
    PartFile::create(path).map_err(|error| named(&error))
}

fn is_newest(holding: &Holding, all: &[Holding]) -> bool {
    all.iter().all(|other| other.last <= holding.last)
}

fn as_text(holdings: &[Holding], missing: &[String], written: Option<(&Path, i64)>) -> Vec<u8> {
    let name = |it: &Holding| inline(it.directory.to_string_lossy().as_bytes()).to_string();
    let known = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let row = |it: &Holding| {
        vec![
            name(it),
            known(it.member.map(|id| id.to_string())),
            it.last.term.to_string(),
            it.last.index.to_string(),
            known(it.state.map(|(revision, _)| revision.to_string())),
            known(it.state.map(|(_, hash)| hash.to_string())),
            it.damage.len().to_string(),
            is_newest(it, holdings).to_string(),
        ]
    };
    let titles =
        vec!["directory", "member", "term", "last index", "revision", "hash", "damage", "newest"];
    let mut lines = Vec::new();
    for it in holdings {
        lines.extend(it.damage.iter().map(|part| format!("damaged in {}: {part}\n", name(it))));
    }
    lines.extend(missing.iter().map(|part| format!("missing: {part}\n")));
    lines.extend(missing.is_empty().then(|| "nothing is missing\n".to_owned()));
    lines.extend(written.map(|(path, at)| format!("wrote {} at revision {at}\n", path.display())));
    let table = Columns { titles, rows: holdings.iter().map(row).collect() }.table();
    [table, lines.concat().into_bytes()].concat()
}

fn as_json(holdings: &[Holding], missing: &[String], revision: Option<i64>) -> Vec<u8> {
    let texts = |all: &[String]| json::array(all.iter().map(json::string));
    let directory = |it: &Holding| {
        Object::new()
            .text("directory", &it.directory.to_string_lossy())
            .object("member", it.member.map(|id| json::string(id.to_string())))
            .raw("term", it.last.term)
            .raw("lastIndex", it.last.index)
            .object("revision", it.state.map(|(revision, _)| revision))
            .object("hash", it.state.map(|(_, hash)| hash))
            .raw("damage", texts(&it.damage))
            .raw("newest", is_newest(it, holdings))
    };
    Object::new()
        .raw("directories", json::array(holdings.iter().map(directory)))
        .raw("missing", texts(missing))
        .object("revision", revision)
        .line()
}
