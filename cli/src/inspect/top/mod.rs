//! `top`: the state of all members on one screen. It reads only what etcd serves too: the list of members, their status,
//! and their metrics. With `--by`, it shows the causes of the load instead.

mod json;
mod lines;
mod load;
mod screen;
mod text;

use std::io::{IsTerminal as _, stdin, stdout};
use std::pin::pin;
use std::time::Duration;

use clap::{Args, value_parser};
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt as _};
use kvd_inspect::survey::View;
use tokio::time::{MissedTickBehavior, interval};

use self::load::{By, LOADS_MAX};
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::{Global, bounded};
use crate::output::{Format, Outcome, own_json};
use crate::survey::Reader;
use crate::system::Signals;

/// Members need time to answer, too.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Show the state of all members on one screen, and refresh it
///
/// Above the members are the leader, alarms, and why members do not respond. BEHIND counts the log entries that a member
/// does not know yet, FSYNC P99 is the 99th percentile of the recent fsync latency of the WAL. Columns stay empty if
/// a member does not serve /metrics. `q`, Esc or Ctrl-C ends the command.
///
/// With --by, it ranks the clients or the key prefixes by the load that they cause on all members, and lists the slowest
/// requests of the last minutes with their steps. A client is a user, a certificate and an address; a prefix is the first
/// two directories of a key. SHARE is the part of the total cost, which counts bytes, requests, keys and watches.
/// WAITING/S is the time per second that requests waited for their turn or for memory. By prefix, the largest prefixes are
/// listed too, even without load; HISTORY is the part that a compaction would free. By key, a sentence names the main
/// cause, for Kubernetes with its last writer, above the busiest keys and their directories. --by needs kvd, and the role root if
/// authentication is on, but no quorum.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl top
  kvctl top --once -o json
  kvctl top --by client
  kvctl top --by key
  kvctl top --by prefix --over 10m --limit 30")]
pub(crate) struct Top {
    /// Print the state once, with the rates of one interval or of --over; the default if there is no terminal
    #[arg(long)]
    once: bool,
    /// Interval between two polls
    #[arg(long, value_name = "DURATION", default_value = "2s")]
    interval: String,
    /// Rank the causes of the load: `client`, `prefix` or `key`
    #[arg(long, value_name = "SUBJECT", hide_possible_values = true)]
    by: Option<By>,
    /// Time that --by looks back, from 1s to 1h
    #[arg(long, value_name = "DURATION", default_value = "5s", requires = "by")]
    over: String,
    /// Number of rows of --by, at most 100; up to as many large prefixes are added
    #[arg(long, value_name = "N", default_value = "10", requires = "by")]
    #[arg(value_parser = value_parser!(u32).range(1..=i64::from(LOADS_MAX)))]
    limit: u32,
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
        let is_once = self.once || global.printer.format != Format::Simple || !has_screen;
        if let Some(by) = self.by {
            let reader = load::Reader::new(global, by, &self.over, self.limit)?;
            // Before the screen opens, so that an error stays visible.
            let first = Box::pin(global.explained(reader.read())).await?;
            if is_once {
                return Ok(Outcome::printed(load::printed(&first, global.printer.format)));
            }
            Box::pin(screen::show(reader.pages(first, pause), &mut Signals::new()?)).await?;
            return Ok(Outcome::printed(""));
        }
        if is_once {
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
        Format::Own => own_json::line(&json::state(&view)),
        _ => lines::printed(text::lines(&view)),
    };
    match view.has_answer() {
        true => Ok(Outcome::printed(printed)),
        false => Ok(Outcome::failed(printed.into(), Failure::error("no member answers"))),
    }
}
