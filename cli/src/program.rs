//! The program as a whole: its families of commands, the parser and the help that follow from them, and the way from a
//! command line to its command.

#[cfg(test)]
mod reference;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory, FromArgMatches, Parser};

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
/// Flags may stand before or after the command. If a flag is repeated, the last value counts; --endpoints collects all.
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
pub(crate) fn run(called: Name, arguments: &[OsString]) -> Result<Outcome, Failure> {
    let (program, words) = arguments.split_at(arguments.len().min(1));
    if called == Name::Kvctl && words.first().is_some_and(|it| it == "-V" || it == "--version") {
        return Ok(Outcome::printed(setup::version::text(called)));
    }
    let mut parser = syntax(called);
    let words = cobra::arrange(&parser, called, words);
    let words = words.map_err(|mistake| Failure::error(mistake.to_string()))?;
    let matches = match parser.try_get_matches_from_mut(program.iter().chain(&words)) {
        Ok(matches) => matches,
        Err(error) if is_help(&error) => return Ok(Outcome::printed(error.to_string())),
        Err(error) => {
            if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
                && words.first().is_none_or(|first| parser.find_subcommand(first).is_none())
                && let Some(meant) = abbreviations::synonym(word)
            {
                return Err(Failure::error(format!(
                    "unrecognized subcommand '{word}'; use `kvctl {meant}`"
                )));
            }
            return Err(Failure::from_syntax(&abbreviations::suggest_harmless(error, &parser)));
        }
    };
    let (name, of_command) = matches.subcommand().expect("the parser requires a command");
    let entry = entries().find(|entry| entry.name == name).expect("the parser has only entries");
    let line = CommandLine::from_arg_matches(&matches);
    let flags = line.map_err(|error| Failure::from_syntax(&error))?.global;
    let outcome = (entry.start)(of_command, Invocation { called, flags, syntax });
    if called.is_etcds() { outcome.map_err(Failure::with_status) } else { outcome }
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
        // Only `migrate` takes a lock. It declares the flag itself, with the same id.
        let timeout = Arg::new("timeout").long("timeout").value_name("DURATION");
        syntax = syntax.arg(timeout.global(true).hide(true));
    }
    let syntax = abbreviations::accept(switches::take_values(syntax), called);
    let syntax = syntax.mut_subcommands(|command| {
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
    fn a_common_word_leads_to_its_command() {
        let told = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(OsString::from));
            run(Name::Kvctl, &words).err().unwrap().text
        };
        assert!(told("kvctl delete a").ends_with("use `kvctl del`"));
        assert!(told("kvctl --endpoints=a:1 status").ends_with("use `kvctl endpoint status`"));
        assert!(!told("kvctl member delete a").contains("kvctl del"));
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
