//! The program as a whole: its families of commands, the parser and the help that follow from them, and the way from a
//! command line to its command.

#[cfg(test)]
mod reference;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Command, CommandFactory, FromArgMatches, Parser};

use crate::command::{Entry, Family, Invocation};
use crate::compat::name::Name;
use crate::compat::{abbreviations, cobra, switches};
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::Outcome;
use crate::{access, cluster, deploy, inspect, keys, setup, transfer};

/// The families, in the order of `--help`.
const FAMILIES: &[Family] = &[
    keys::FAMILY,
    cluster::FAMILY,
    access::FAMILY,
    inspect::FAMILY,
    transfer::FAMILY,
    deploy::FAMILY,
    setup::FAMILY,
];

/// Command-line client for kvd and etcd.
///
/// Commands may be abbreviated as long as they are unambiguous. Those that destroy something accept only etcdctl's
/// abbreviations.
#[derive(Parser)]
#[command(name = "kvctl", subcommand_required = true, arg_required_else_help = true)]
struct CommandLine {
    #[command(flatten)]
    global: GlobalArgs,
}

/// Runs the command that the arguments name.
pub(crate) fn run(called: Name, mut arguments: Vec<OsString>) -> Result<Outcome, Failure> {
    abbreviations::complete_help(&mut arguments);
    if called == Name::Kvctl
        && arguments.get(1).is_some_and(|first| first == "-V" || first == "--version")
    {
        return Ok(Outcome::printed(setup::version::text(called)));
    }
    let matches = match syntax(called).try_get_matches_from_mut(&arguments) {
        Ok(matches) => matches,
        Err(error) => {
            let error = abbreviations::suggest_harmless(error, &syntax(called));
            return refuse(&error, &arguments, called);
        }
    };
    let (name, of_command) = matches.subcommand().expect("the parser requires a command");
    let entry = entries().find(|entry| entry.name == name && called.has(name));
    let entry =
        entry.ok_or_else(|| cobra::unknown_command(name, called)).map_err(Failure::error)?;
    let line = CommandLine::from_arg_matches(&matches);
    let flags = line.map_err(|error| Failure::from_syntax(&error))?.global;
    (entry.start)(of_command, Invocation { called, flags, syntax })
}

fn entries() -> impl Iterator<Item = &'static Entry> {
    FAMILIES.iter().flat_map(|family| family.commands)
}

/// The commands and flags.
pub(crate) fn syntax(called: Name) -> Command {
    let commands = entries().map(|entry| (entry.syntax)(Command::new(entry.name)));
    let mut syntax = CommandLine::command().subcommands(commands);
    if called == Name::Etcdutl {
        syntax = syntax.mut_subcommand("migrate", |kvctls| transfer::migrate::of_etcdutl(&kvctls));
    }
    let syntax = abbreviations::accept(switches::take_values(syntax)).mut_subcommands(|command| {
        let is_hidden = command.is_hide_set() || !called.has(command.get_name());
        command.hide(is_hidden)
    });
    let template = help_template(&syntax);
    syntax.help_template(template)
}

/// The layout of the program's `--help`. clap itself would list all commands under one heading.
fn help_template(syntax: &Command) -> String {
    let width = entries().map(|entry| entry.name.len()).max().unwrap_or(0);
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for family in FAMILIES {
        let line = |command: &Command| {
            let about = command.get_about().unwrap_or_default();
            format!("  {:width$}  {about}\n", command.get_name())
        };
        let lines: String = shown(family, syntax).map(line).collect();
        if !lines.is_empty() {
            template.push_str(&format!("\nCommands for {}:\n{lines}", family.subject));
        }
    }
    template
        + "\n`help COMMAND` shows the flags and examples of a command.\n\nGlobal options:\n{options}"
}

/// The commands of a family that are not hidden.
fn shown<'a>(family: &'a Family, syntax: &'a Command) -> impl Iterator<Item = &'a Command> {
    let commands = family.commands.iter().filter_map(|entry| syntax.find_subcommand(entry.name));
    commands.filter(|command| !command.is_hide_set())
}

/// Answers a command line that asks for help, or is wrong.
fn refuse(error: &clap::Error, arguments: &[OsString], called: Name) -> Result<Outcome, Failure> {
    if is_help(error) {
        return match cobra::stranger(arguments, called, &syntax(called)) {
            Some(command) => Err(Failure::error(cobra::unknown_command(&command, called))),
            None => Ok(Outcome::printed(error.to_string())),
        };
    }
    if called == Name::Kvctl {
        return Err(Failure::from_syntax(error));
    }
    if let Some(end) = cobra::family(error, arguments, &syntax(called))
        && let Err(help) = syntax(called).try_get_matches_from_mut(&arguments[..end])
        && is_help(&help)
    {
        return Ok(Outcome::printed(help.to_string()));
    }
    Err(cobra::explain(error, arguments, called)
        .map_or_else(|| Failure::from_syntax(error), Failure::error))
}

/// A command family without a subcommand prints its help, which is not a failure.
fn is_help(error: &clap::Error) -> bool {
    !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The commands that `--help` lists, each with the subject of its heading.
    fn listed(called: Name) -> Vec<(String, String)> {
        let help = syntax(called).render_help().to_string();
        let mut listed = Vec::new();
        for section in help.split("\n\n").filter_map(|text| text.strip_prefix("Commands for ")) {
            let (subject, lines) = section.split_once(":\n").unwrap();
            let names = lines.lines().filter_map(|line| line.split_whitespace().next());
            listed.extend(names.map(|name| (subject.to_owned(), name.to_owned())));
        }
        listed
    }

    #[test]
    fn help_groups_the_commands_of_the_called_program() {
        let kvctl = listed(Name::Kvctl);
        assert_eq!(kvctl.len(), entries().count() - 1, "only the guard is hidden");
        assert!(kvctl.contains(&("backup and migration".to_owned(), "snapshot".to_owned())));
        let etcdutl: Vec<String> = listed(Name::Etcdutl).into_iter().map(|it| it.1).collect();
        assert_eq!(etcdutl, ["defrag", "snapshot", "hashkv", "migrate", "completion", "version"]);
    }
}
