//! `cluster rolling-restart`: restarts the members one by one, while the others serve.

use std::ffi::OsString;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Subcommand};
use kvd_inspect::survey::{Row, State, View, name};
use tokio::time::{Instant, sleep};

use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::{Global, bounded};
use crate::output::progress::note;
use crate::output::{Format, Outcome, terminal};
use crate::survey::Reader;

/// Log entries that a member may lack when the next one stops. It gets them within a moment.
const BEHIND_MAX: u64 = 1000;
/// Pause between two checks.
const LOOK: Duration = Duration::from_millis(200);

/// Do a rolling restart of all members, or recover from the loss of the quorum
#[derive(Args)]
#[command(disable_help_subcommand = true)]
pub(crate) struct Cluster {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Subcommand)]
enum ClusterCommand {
    // The help text is at the type.
    RollingRestart(RollingRestart),
    Recover(super::recover::Recover),
}

/// Restart all members one by one, the leader last, while clients are served
///
/// Runs your command for each member. The command finds the member in `KVD_MEMBER_NAME`, `KVD_MEMBER_HOST` and
/// `KVD_MEMBER_ID`, and restarts it. The next member is restarted only after this one has started again and caught up.
/// Nothing is restarted while any member is missing. If members do not serve /metrics to clients, the command must wait
/// until the old process has ended.
#[derive(Args)]
#[command(after_help = "\
Example:
  kvctl cluster rolling-restart -- sh -c 'ssh -- \"$KVD_MEMBER_HOST\" systemctl restart kvd'")]
struct RollingRestart {
    /// Timeout for each member to start and to catch up
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    patience: String,
    /// Command that restarts one member
    #[arg(last = true, required = true, value_name = "COMMAND [ARGUMENT]...")]
    command: Vec<OsString>,
}

impl Run for Cluster {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        match self.command {
            ClusterCommand::RollingRestart(restart) => restart.run(global).await,
            ClusterCommand::Recover(recover) => recover.run(global).await,
        }
    }
}

impl RollingRestart {
    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple])?;
        let patience = bounded(&self.patience)?;
        let mut reader = Reader::new(global)?;
        let view = View::new(None, &reader.read().await);
        if let Some(obstacle) = obstacle(&view) {
            let obstacle = terminal::key(obstacle.as_bytes());
            return Err(Failure::error(format!("nothing was restarted: {obstacle}")));
        }
        let mut members = view.rows;
        members.sort_by_key(|row| Some(row.id) == view.leader);
        let voters = members.iter().filter(|row| !row.is_learner).count();
        if voters < 3 {
            note(&format!("with {voters} voting members, writes wait during each restart"));
        }
        for (at, member) in members.iter().enumerate() {
            let name = name(member);
            let failed = |reason: anyhow::Error| {
                let reason = terminal::key(format!("{reason:#}").as_bytes());
                Failure::error(format!("{name}: {reason}; {at} members were restarted before it"))
            };
            note(&format!("restarting {name}"));
            self.restart(member).await.map_err(failed)?;
            returned(&mut reader, member, patience).await.map_err(failed)?;
        }
        Ok(Outcome::printed(format!("{} members were restarted\n", members.len())))
    }

    async fn restart(&self, member: &Row) -> anyhow::Result<()> {
        let Some((program, arguments)) = self.command.split_first() else { return Ok(()) };
        let mut command = Command::new(program);
        command.args(arguments);
        command.env("KVD_MEMBER_NAME", &member.name);
        // ssh takes addresses of IPv6 without brackets.
        command.env("KVD_MEMBER_HOST", &member.host);
        command.env("KVD_MEMBER_ID", format!("{:x}", member.id));
        let status = tokio::task::spawn_blocking(move || command.status()).await?;
        let status = status.with_context(|| program.display().to_string())?;
        ensure!(status.success(), "the command failed: {status}");
        Ok(())
    }
}

/// Waits until a member has started again, and the cluster can miss the next one.
async fn returned(reader: &mut Reader<'_>, member: &Row, patience: Duration) -> anyhow::Result<()> {
    let started = member.state.as_ref().ok().and_then(|state| state.started);
    let deadline = Instant::now() + patience;
    loop {
        let view = View::new(None, &reader.read().await);
        let mut states =
            view.rows.iter().filter_map(|row| Some((row.id, row.state.as_ref().ok()?)));
        let is_old = started.is_some()
            && states.any(|(id, state)| {
                // It is unknown for a moment if the metrics were not read in time.
                id == member.id && (state.started.is_none() || state.started == started)
            });
        let obstacle = match is_old {
            true => Some("it was not restarted".to_owned()),
            false => obstacle(&view),
        };
        match obstacle {
            None => return Ok(()),
            Some(obstacle) if Instant::now() >= deadline => bail!(obstacle),
            Some(_) => sleep(LOOK).await,
        }
    }
}

/// Why no member may stop.
fn obstacle(view: &View) -> Option<String> {
    let of_member = |row: &Row| match &row.state {
        Err(reason) => Some(format!("{} does not answer: {reason}", name(row))),
        // Such as that it knows no leader, because its peers cannot reach it.
        Ok(State { errors, .. }) if !errors.is_empty() => {
            Some(format!("{} reports: {}", name(row), errors.join(", ")))
        }
        Ok(state) => {
            let behind = state.behind.filter(|behind| *behind > BEHIND_MAX)?;
            Some(format!("{} is {behind} log entries behind the leader", name(row)))
        }
    };
    let silent = view.rows.iter().find_map(of_member);
    silent.or_else(|| view.leader.is_none().then(|| "no member leads".to_owned()))
}
