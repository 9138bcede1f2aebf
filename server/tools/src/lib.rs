//! The subcommands of `kvd` that run no member: a local cluster, a demonstration, a gateway, and a virtual address.
//!
//! They reach members only over the network. Each tool is a module with its `Flags` and its `run`.

mod demo;
mod dev;
mod gateway;
mod local_cluster;
mod vip;

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use kvd_config::{LogConfig, LogFormat, LogLevel, LogOutput};
use kvd_net::shutdown::{Shutdown, stop_on_signals};

/// Runs the tool that the first argument names; `None` if it names none.
#[must_use]
pub fn run(args: &[String]) -> Option<ExitCode> {
    let (name, words) = args.split_first()?;
    // The number is the exit code for wrong flags.
    Some(match name.as_str() {
        "dev" => launch(words, dev::run, 2),
        "demo" => launch(words, demo::run, 2),
        "gateway" => launch(words, gateway::run, 1),
        "grpc-proxy" => launch(words, gateway::refuse_grpc_proxy, 1),
        "vip" => launch(words, vip::run, 1),
        _ => return None,
    })
}

fn launch<Flags: Parser>(
    words: &[String],
    run: fn(&Flags) -> anyhow::Result<()>,
    usage_code: u8,
) -> ExitCode {
    if words.first().is_some_and(|word| ["version", "--version", "-V"].contains(&word.as_str())) {
        say(kvd_config::version().trim_end());
        return ExitCode::SUCCESS;
    }
    match parse(words).map(|flags| run(&flags)) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(error)) => {
            eprintln!("{}: {error:#}", Flags::command().get_name());
            ExitCode::FAILURE
        }
        Err(usage) => {
            // The output may be closed.
            let _printed = usage.print();
            ExitCode::from(if usage.use_stderr() { usage_code } else { 0 })
        }
    }
}

/// Parses flags as Go's programs spell them: the number of dashes does not matter, a value may begin with a dash, and
/// the last occurrence of a flag counts.
fn parse<Flags: Parser>(words: &[String]) -> Result<Flags, clap::Error> {
    let command = Flags::command().no_binary_name(true).args_override_self(true);
    let name = command.get_name().to_owned();
    let takes_value = |flag: &str| {
        let mut known = command.get_arguments();
        known.any(|known| known.get_long() == Some(flag) && known.get_action().takes_values())
    };
    let wants_help = words.first().is_some_and(|word| word == "help")
        || words.iter().any(|word| word == "--help" || word == "-h");
    let mut spelled = Vec::from_iter(wants_help.then(|| "--help".to_owned()));
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        let flag = word.trim_start_matches('-');
        spelled.push(match flag.split_once('=') {
            Some((name, _)) if takes_value(name) => format!("--{flag}"),
            None if takes_value(flag) => format!("--{flag}={}", words.next().unwrap_or_default()),
            _ => word.to_owned(),
        });
    }
    Flags::from_arg_matches(&command.bin_name(name).try_get_matches_from(spelled)?)
}

/// Parses a duration in Go's notation.
fn duration(text: &str) -> anyhow::Result<Duration> {
    kvd_config::parse_duration(text).context("expected a duration, such as 500ms or 1m30s")
}

/// Prints a line. Ignores errors, so that the program continues if its output is closed.
fn say(line: &str) {
    let _written = writeln!(io::stdout().lock(), "{line}");
}

fn block_on(tool: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(tool)
}

/// Makes this process log to standard error, in a member's format, and returns its signal to stop.
fn become_service() -> anyhow::Result<Shutdown> {
    let log = LogConfig {
        level: LogLevel::Info,
        format: LogFormat::Json,
        outputs: vec![LogOutput::Stderr],
        audit: None,
    };
    kvd_telemetry::logs::install(&log)?;
    let shutdown = Shutdown::new();
    // The first process of a container ignores signals for which it has no handler.
    stop_on_signals(shutdown.clone())?;
    Ok(shutdown)
}

#[cfg(test)]
fn parse_line<Flags: Parser>(line: &str) -> Result<Flags, clap::Error> {
    parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
}
