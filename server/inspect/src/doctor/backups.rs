//! Findings about the backups that the cluster writes by itself.

use super::{Finding, advice, problem};
use crate::shell;
use crate::survey::{Row, View, name};

/// How far the backup may be behind. It is normally ten seconds.
const BEHIND_SECONDS_MAX: f64 = 120.0;

pub(super) fn findings(view: &View) -> Vec<Finding> {
    let backups = |row: &Row| row.state.as_ref().ok().map(|state| state.backups.clone());
    if !view.rows.iter().any(|row| backups(row).flatten().is_some()) {
        return Vec::new();
    }
    let without = view.rows.iter().filter(|row| backups(row) == Some(None));
    let without = without.map(|row| {
        let kind = if Some(row.id) == view.leader { problem } else { advice };
        kind(
            format!("no backup is written while {} leads", name(row)),
            "give all members the same --backup-to",
        )
    });
    let mut findings: Vec<_> = without.collect();
    let Some(leader) = view.rows.iter().find(|row| Some(row.id) == view.leader) else {
        return findings;
    };
    let Some(Some(backups)) = backups(leader) else { return findings };
    let log = format!("search the log of {} for \"backup failed\"", name(leader));
    let endpoint = shell::word(leader.endpoint.as_bytes());
    let meanwhile = format!(
        "until that is mended, save snapshots with `kvctl snapshot save backup.db --endpoints={endpoint}`"
    );
    findings.extend(backups.failing.iter().map(|step| match *step {
        "cleanup" => advice("outdated backups cannot be deleted".to_owned(), &log),
        step => problem(format!("the {step} of the backup fails"), format!("{log}; {meanwhile}")),
    }));
    if backups.behind_seconds > BEHIND_SECONDS_MAX {
        findings.push(problem(
            format!(
                "the backup lacks the writes of at least the last {:.0} s",
                backups.behind_seconds
            ),
            format!("{log}; {meanwhile}. If nothing failed, a snapshot is still being uploaded"),
        ));
    }
    if backups.gaps > 0.0 {
        findings.push(problem(
            format!("the backup has gaps ({}), to which no restore can go back", backups.gaps),
            "`kvctl snapshot list` shows their times; they disappear after --backup-keep",
        ));
    }
    findings
}
