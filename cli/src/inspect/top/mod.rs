//! `top`: the state of all members on one screen. It reads only what etcd serves too: the list of members, their status,
//! and their metrics.

mod screen;
mod text;

use std::io::{IsTerminal as _, stdin, stdout};
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt as _};
use tokio::time::{MissedTickBehavior, interval};

use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::{Global, bounded};
use crate::output::{Format, Outcome, own_json};
use crate::survey::{Reader, View};
use crate::system::Signals;

/// Members need time to answer, too.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Show the state of all members on one screen, and refresh it
///
/// Above the members are the leader, alarms, and why members do not respond. BEHIND counts the log entries that a member
/// does not know yet, FSYNC P99 is the 99th percentile of the recent fsync latency of the WAL. Columns stay empty if
/// a member does not serve /metrics. `q`, Esc or Ctrl-C ends the command.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl top
  kvctl top --once -o json")]
pub(crate) struct Top {
    /// Print the state once, with the rates of one interval; the default if there is no terminal
    #[arg(long)]
    once: bool,
    /// Interval between two polls
    #[arg(long, value_name = "DURATION", default_value = "2s")]
    interval: String,
}

impl Run for Top {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Own])?;
        let pause = bounded(&self.interval)?;
        if pause < INTERVAL_MIN {
            return Err(Failure::bad_args(format!("--interval must be at least {INTERVAL_MIN:?}")));
        }
        let has_screen = stdin().is_terminal() && stdout().is_terminal();
        if self.once || global.printer.format != Format::Simple || !has_screen {
            return once(global, views(Reader::new(global)?, pause)).await;
        }
        let mut signals = Signals::new()?;
        let pages = views(Reader::new(global)?, pause).map(|view| text::lines(&view));
        screen::show(pages, &mut signals).await?;
        Ok(Outcome::printed(""))
    }
}

/// Reads the state again and again. The first view has no rates yet.
fn views(reader: Reader<'_>, pause: Duration) -> impl Stream<Item = View> {
    let mut ticks = interval(pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    unfold((reader, ticks, None), async |(mut reader, mut ticks, before)| {
        ticks.tick().await;
        let now = reader.read().await;
        let view = View::new(before.as_ref(), &now);
        Some((view, (reader, ticks, Some(now))))
    })
}

async fn once(global: &Global, views: impl Stream<Item = View>) -> Result<Outcome, Failure> {
    let mut views = pin!(views);
    let mut view = views.next().await.unwrap_or_default();
    if view.has_answer() {
        view = views.next().await.unwrap_or(view);
    }
    let printed = match global.printer.format {
        Format::Own => own_json::line(&view.json()),
        _ => text::lines(&view).into_iter().map(|line| line.text + "\n").collect(),
    };
    match view.has_answer() {
        true => Ok(Outcome::printed(printed)),
        false => Ok(Outcome::failed(printed.into(), Failure::error("no member answers"))),
    }
}
