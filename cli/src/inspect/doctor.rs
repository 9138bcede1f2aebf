//! `doctor`: what endangers a cluster, and the command that helps.

mod clusters;
mod entrances;
mod members;
mod network;

use std::path::PathBuf;

use clap::Args;
use kvd_inspect::doctor::{Finding, Told, advice, problem};
use serde_json::json;

use crate::command::{DryRun, Needs, Run};
use crate::deploy::description::Description;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::terminal::inline;
use crate::output::{Format, Outcome, own_json};

/// Diagnose problems of the cluster, and suggest a remedy for each
///
/// Checks whether all endpoints belong to one cluster, whether all members respond, follow the leader and run the same
/// version, whether another failure would break the quorum, and whether alarms, disks, quotas, backups, certificates,
/// peer ports or clocks need attention. The exit code is 1 if there is a problem, and 0 if there is only advice or
/// nothing. Below the findings are the outages, sick members, repairs and restarts of the last day.
///
/// With the cluster's description, it also checks balancers and virtual addresses, as this host sees them. Run it as root,
/// on a client and on the host that holds an address.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl doctor
  kvctl doctor -o json")]
pub(crate) struct Doctor {
    /// Optional description of the cluster, in YAML, as for `generate`
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl Run for Doctor {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Json])?;
        let cluster =
            (!self.files.is_empty()).then(|| Description::read(&self.files)).transpose()?;
        let (mut findings, incidents) =
            tokio::try_join!(members::examine(global), members::incidents(global))?;
        if let Some(cluster) = cluster {
            findings.extend(entrances::examine(&cluster).await);
        }
        findings.sort_by_key(|finding| !finding.is_problem);
        let problems = findings.iter().filter(|finding| finding.is_problem).count();
        let printed = match global.printer.format {
            Format::Own | Format::Json => json(&findings, &incidents),
            _ => text(&findings) + &past(&incidents),
        };
        Ok(match problems {
            0 => Outcome::printed(printed),
            1 => Outcome::failed(printed.into(), Failure::error("there is a problem")),
            more => Outcome::failed(
                printed.into(),
                Failure::error(format!("there are {more} problems")),
            ),
        })
    }
}

fn text(findings: &[Finding]) -> String {
    if findings.is_empty() {
        return "nothing endangers this cluster\n".to_owned();
    }
    let paragraph = |Finding { is_problem, what, remedy }: &Finding| {
        let kind = if *is_problem { "problem" } else { "advice" };
        format!("{kind}: {}\n  {}\n", inline(what), inline(remedy))
    };
    findings.iter().map(paragraph).collect()
}

/// The newest incidents, the oldest of them first.
fn past(incidents: &[Told]) -> String {
    const SHOWN: usize = 15;
    let more = incidents.len().saturating_sub(SHOWN);
    let more = (more > 0)
        .then(|| format!("incident: {more} earlier ones are in `kvctl doctor -o json`\n"));
    let lines = incidents.iter().take(SHOWN).rev();
    more.into_iter().chain(lines.map(|it| format!("incident: {}\n", inline(it.line())))).collect()
}

fn json(findings: &[Finding], incidents: &[Told]) -> String {
    let finding = |Finding { is_problem, what, remedy }: &Finding| json!({ "is_problem": is_problem, "finding": what, "remedy": remedy });
    let incident = |it: &Told| json!({ "incident": it.what, "begun_unix_ms": it.begun_ms, "ended_unix_ms": it.ended_ms, "is_ongoing": it.is_ongoing });
    own_json::line(&json!({
        "findings": Vec::from_iter(findings.iter().map(finding)),
        "incidents": Vec::from_iter(incidents.iter().map(incident)),
    }))
}

#[cfg(test)]
mod tests {
    use kvd_backup::Step;
    use kvd_inspect::survey::BACKUP_STEPS;

    use super::*;

    #[test]
    fn no_finding_is_said_in_words() {
        assert_eq!(text(&[]), "nothing endangers this cluster\n");
    }

    #[test]
    fn every_step_of_a_backup_is_examined() {
        assert_eq!(Step::ALL.map(Step::name), BACKUP_STEPS);
    }
}
