//! The program `kvd-chaos`.

#![expect(clippy::print_stdout, reason = "the verdict is this program's output")]

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Parser;
use kvd_chaos::outcome::Outcome;
use kvd_chaos::report::Verdict;
use kvd_chaos::run::run;
use kvd_chaos::settings::{Judges, Settings};

/// Fault tests in the style of Jepsen, for kvd, etcd and other programs that take etcd's flags.
#[derive(Parser)]
#[command(version, after_help = "Exit codes: 0 valid, 1 invalid, 2 error, 3 undecided.")]
enum Command {
    /// Start a cluster, put it under faults, and judge what its clients saw
    Run(Box<Settings>),
    /// Judge a recorded history of registers, sets or transactions
    Check {
        /// The history, in Jepsen's EDN format
        history: PathBuf,
        /// Also write the verdict, with the timeline of a violation, to this HTML file
        #[arg(long, value_name = "FILE")]
        html: Option<PathBuf>,
        #[command(flatten)]
        judges: Judges,
    },
}

fn main() -> ExitCode {
    match execute(Command::parse()) {
        Ok(outcome) => {
            print!("{outcome}");
            ExitCode::from(match outcome.verdict() {
                Verdict::Valid => 0,
                Verdict::Invalid => 1,
                Verdict::Undecided => 3,
            })
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn execute(command: Command) -> anyhow::Result<Outcome> {
    match command {
        Command::Run(settings) => run(*settings),
        Command::Check { history, html, judges } => {
            let place = |path: &PathBuf| path.canonicalize().ok();
            let is_history = |html| place(html).is_some() && place(html) == place(&history);
            ensure!(!html.as_ref().is_some_and(is_history), "--html would overwrite the history");
            let mut outcome = Outcome::new(history.display().to_string());
            let porcupine = judges.porcupine(&mut outcome.notes);
            outcome.judge(&history, porcupine.as_deref())?;
            if let Some(html) = html {
                let written = std::fs::write(&html, outcome.html()?);
                written.with_context(|| format!("writing {}", html.display()))?;
            }
            Ok(outcome)
        }
    }
}
