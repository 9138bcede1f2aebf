//! Rounds: each target is measured in each round, so a drift of the machine affects all alike.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::Common;
use crate::report::{Measurement, Report, say};
use crate::target::{Cluster, Target};

impl Common {
    /// Measures every target in every round, prints a line after each, and writes the report.
    pub(crate) async fn in_turns<Row: Measurement + Serialize>(
        &self,
        command: &'static str,
        rounds: usize,
        turn: impl AsyncFn(&mut Report<Row>, &Target, usize) -> Result<Row>,
        line: impl Fn(&Row) -> String,
        table: impl Fn(&[Row]) -> String,
    ) -> Result<()> {
        let turn = async |report: &mut Report<Row>, (): (), target: &Target, round: usize| {
            turn(report, target, round).await
        };
        self.cases_in_turns(command, &[()], rounds, turn, line, table).await
    }

    /// The same for each of several cases, with one report for all.
    pub(crate) async fn cases_in_turns<Case: Copy, Row: Measurement + Serialize>(
        &self,
        command: &'static str,
        cases: &[Case],
        rounds: usize,
        turn: impl AsyncFn(&mut Report<Row>, Case, &Target, usize) -> Result<Row>,
        line: impl Fn(&Row) -> String,
        table: impl Fn(&[Row]) -> String,
    ) -> Result<()> {
        self.ensure_targets()?;
        ensure!(rounds > 0, "--rounds must be at least one");
        let mut report = Report::new(command);
        for &case in cases {
            for round in 1..=rounds {
                for target in &self.targets {
                    let row = turn(&mut report, case, target, round).await;
                    let row = row.with_context(|| format!("target {}", target.name))?;
                    say(&format!("{:8} round {round}  {}", row.target(), line(&row)));
                    report.rows.push(row);
                }
            }
        }
        report.publish(&self.results, &table(&report.rows))
    }

    /// Fails if the command line names no target.
    pub(crate) fn ensure_targets(&self) -> Result<()> {
        ensure!(!self.targets.is_empty(), "there is nothing to measure; give --target");
        Ok(())
    }

    /// Starts a new cluster of a target, and notes the target in the report.
    pub(crate) async fn start<Row: Serialize>(
        &self,
        report: &mut Report<Row>,
        target: &Target,
    ) -> Result<Cluster> {
        let namesakes = self.targets.iter().filter(|it| it.name == target.name);
        ensure!(namesakes.count() <= 1, "two targets are called {}", target.name);
        let (apart, folder) = (Duration::from_millis(self.apart), self.disk_folder()?);
        let cluster =
            Cluster::start(target, self.members, apart, &folder, &self.server_flags).await?;
        report.note_target(target, cluster.version().await?);
        Ok(cluster)
    }
}
