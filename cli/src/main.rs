//! kvctl: the command line client of kvd, with etcdctl's commands, flags, output formats and exit codes. It offers only
//! what is implemented. It accesses clusters through the client library, and the files of stopped members through the
//! server's code.

// `progress::note` escapes what it prints.
#![warn(clippy::print_stderr)]

mod access;
mod cluster;
mod command;
mod commands;
mod compat;
mod connect;
mod deploy;
mod failure;
mod global;
mod inspect;
mod keys;
mod output;
mod preview;
mod setup;
mod survey;
mod system;
mod transfer;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser};

use crate::commands::{Action, Needs};
use crate::compat::name::{self, Name};
use crate::compat::{abbreviations, cobra, switches};
use crate::connect::context::{Context, Contexts, Store};
use crate::connect::diagnosis;
use crate::failure::Failure;
use crate::global::{Global, GlobalArgs};
use crate::output::{Outcome, progress};
use crate::transfer::migrate;

/// Command-line client for kvd and etcd.
///
/// Commands may be abbreviated as long as they are unambiguous. Those that destroy something accept only etcdctl's
/// abbreviations.
#[derive(Parser)]
#[command(name = "kvctl")]
struct CommandLine {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    action: Action,
}

fn main() -> ExitCode {
    let outcome = run(std::env::args_os());
    finish(&outcome.unwrap_or_else(|failure| Outcome::failed(Vec::new(), failure)))
}

fn run(arguments: impl Iterator<Item = OsString>) -> Result<Outcome, Failure> {
    let mut arguments: Vec<OsString> = arguments.collect();
    abbreviations::complete_help(&mut arguments);
    let called = name::called();
    if called == Name::Kvctl
        && arguments.get(1).is_some_and(|first| first == "-V" || first == "--version")
    {
        return Ok(Outcome::printed(commands::version()));
    }
    let matches = match syntax().try_get_matches_from_mut(&arguments) {
        Ok(matches) => matches,
        Err(error) => {
            let error = abbreviations::suggest_harmless(error, &syntax());
            return refuse(&error, &arguments, called);
        }
    };
    if let (Some(known), Some(command)) = (called.commands(), matches.subcommand_name())
        && !known.contains(&command)
    {
        return Err(cobra::unknown_command(command, called));
    }
    let line = CommandLine::from_arg_matches(&matches);
    let line = line.map_err(|error| Failure::from_syntax(&error))?;
    let env = |name: &str| std::env::var(name).ok();
    if let Action::Context(command) = line.action {
        return command.run(&line.global, env);
    }
    let context = chosen_context(line.global.context.clone(), env)?;
    let global = Global::resolve(line.global, env, &context)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(error.to_string()))?;
    let needs = line.action.needs();
    runtime.block_on(async {
        let global = global.discovered().await?;
        let outcome = Box::pin(line.action.run(&global));
        match needs {
            Needs::Nothing => outcome.await,
            Needs::Answer => diagnosis::explained(&global, outcome).await,
            Needs::Endpoints => diagnosis::annotated(&global, outcome).await,
        }
    })
}

/// The context that the command line or a variable names, or else the one in use. In place of etcdctl, the program
/// uses only a context that is named.
fn chosen_context(
    typed: Option<String>,
    env: impl Fn(&str) -> Option<String>,
) -> Result<Context, Failure> {
    let name = typed.or_else(|| env("KVCTL_CONTEXT"));
    match Store::find(env) {
        Some(store) if name.is_some() || !name::is_etcds() => store.load()?.find(name.as_deref()),
        _ => Contexts::default().find(name.as_deref()),
    }
}

/// The commands and flags.
fn syntax() -> clap::Command {
    let (called, mut syntax) = (name::called(), CommandLine::command());
    if called == Name::Etcdutl {
        syntax = syntax.mut_subcommand("migrate", |kvctls| migrate::of_etcdutl(&kvctls));
    }
    let syntax = abbreviations::accept(switches::take_values(syntax));
    let Some(known) = called.commands() else { return syntax };
    syntax.mut_subcommands(|command| {
        let is_known = known.contains(&command.get_name());
        command.hide(!is_known)
    })
}

/// Answers a command line that asks for help, or is wrong.
fn refuse(error: &clap::Error, arguments: &[OsString], called: Name) -> Result<Outcome, Failure> {
    if is_help(error) {
        return match cobra::stranger(arguments, called) {
            Some(command) => Err(cobra::unknown_command(&command, called)),
            None => Ok(Outcome::printed(error.to_string())),
        };
    }
    if called == Name::Kvctl {
        return Err(Failure::from_syntax(error));
    }
    if let Some(end) = cobra::family(error, arguments, &syntax())
        && let Err(help) = syntax().try_get_matches_from_mut(&arguments[..end])
        && is_help(&help)
    {
        return Ok(Outcome::printed(help.to_string()));
    }
    Err(cobra::explain(error, arguments, called))
}

/// A command family without a subcommand prints its help, which is not a failure.
fn is_help(error: &clap::Error) -> bool {
    !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
}

fn finish(outcome: &Outcome) -> ExitCode {
    let written = output::now(&outcome.stdout);
    outcome.stderr.iter().for_each(|line| progress::note(line));
    match written {
        // The reader may have closed the pipe, as in `kvctl get a z | head`.
        Ok(_) => ExitCode::from(outcome.code),
        Err(failure) => {
            progress::note(&format!("Error: {}", failure.text));
            ExitCode::FAILURE
        }
    }
}
