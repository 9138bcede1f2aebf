//! Generates `server/docs/kvctl.md` from the help texts, and checks that the page is up to date.

use clap::{Arg, ArgAction, Command};

use super::{FAMILIES, shown, syntax};
use crate::compat::name::Name;

const INTRODUCTION: &str = "\
# kvctl reference

kvctl is the command-line client for kvd and etcd.
Under the name `etcdctl` or `etcdutl`, it has only that tool's commands, with their defaults and error messages.
A flag without a value is a boolean; it also accepts `=true` and `=false`.
Flags may stand before, between and after the words of a command.
If a flag is repeated, the last value counts; `--endpoints` collects all values.

This page is generated from the source code; `kvctl help COMMAND` shows the same text.
The page [Deploy](deploy.md) explains the description of a cluster that `generate`, `tls` and `doctor` read.
";

const GLOBAL_FLAGS: &str = "
## Global flags

Every command accepts these flags.
A setting for the connection comes from the first of these that has it: the flag, `KVCTL_NAME_OF_THE_FLAG`, \
`ETCDCTL_NAME_OF_THE_FLAG`, the [context](#context), the default.
Commands that work only on files or backups ignore these settings, and ask for no password.
";

fn page() -> String {
    let syntax = syntax(Name::Kvctl);
    let mut page = format!("{INTRODUCTION}\n| subject | commands |\n|---|---|\n");
    for family in FAMILIES {
        let link = |command: &Command| format!("[{0}](#{0})", command.get_name());
        let links: Vec<String> = shown(family, &syntax).map(link).collect();
        page.push_str(&format!("| {} | {} |\n", family.subject, links.join(", ")));
    }
    page.push_str(GLOBAL_FLAGS);
    page.push_str(&table(&syntax));
    for family in FAMILIES {
        page.push_str(&format!("\n## Commands for {}\n", family.subject));
        for command in shown(family, &syntax) {
            page.push_str(&format!("\n### {}\n", command.get_name()));
            page.push_str(&description("kvctl", command));
        }
    }
    page
}

/// A command with its arguments, flags, examples and subcommands.
fn description(parents: &str, command: &Command) -> String {
    let path = format!("{parents} {}", command.get_name());
    let about = command.get_long_about().or(command.get_about()).unwrap_or_default().to_string();
    let (summary, details) = about.split_once("\n\n").unwrap_or((&about, ""));
    let mut text = format!("\n`{}`: {}.", usage(&path, command), summary.trim_end_matches('.'));
    text.extend(details.split_terminator("\n\n").map(|paragraph| format!(" {paragraph}")));
    for argument in command.get_positionals() {
        let sentence = |meaning| format!(" `{}`: {meaning}.", value_name(argument));
        text.extend(meaning(argument).map(sentence));
    }
    text.push('\n');
    text.push_str(&table(command));
    if let Some(examples) = command.get_after_help() {
        text.push_str(&format!("\n```text\n{}\n```\n", without_heading(&examples.to_string())));
    }
    text.extend(command.get_subcommands().map(|subcommand| description(&path, subcommand)));
    text
}

fn usage(path: &str, command: &Command) -> String {
    let mut words = vec![path.to_owned()];
    for argument in command.get_positionals().filter(|argument| !argument.is_hide_set()) {
        let name = value_name(argument);
        // Commands that take a list count its items themselves, so clap does not know whether it may be empty.
        let is_single = matches!(argument.get_action(), ArgAction::Set);
        words.push(match argument.is_last_set() {
            true => format!("[-- {name}]"),
            false if is_single && !argument.is_required_set() => format!("[{name}]"),
            false => name,
        });
    }
    if command.has_subcommands() {
        words.push("…".to_owned());
    }
    words.join(" ")
}

fn table(command: &Command) -> String {
    let flags = command.get_arguments().filter(|argument| !argument.is_positional());
    let rows: String = flags.filter_map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| flag | meaning |\n|---|---|\n{rows}") }
}

fn row(flag: &Arg) -> Option<String> {
    let short = flag.get_short().map(|letter| format!("-{letter}"));
    let long = flag.get_long().map(|name| format!("--{name}"));
    let names: Vec<String> = short.into_iter().chain(long).collect();
    let is_switch = flag.is_require_equals_set();
    let value = if is_switch { String::new() } else { format!(" {}", value_name(flag)) };
    let required = if flag.is_required_set() { " [required]" } else { "" };
    let cells = [format!("`{}{value}`", names.join(", ")), meaning(flag)? + required];
    Some(format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | ")))
}

/// The short help text with the default; `None` for a hidden argument.
fn meaning(argument: &Arg) -> Option<String> {
    let help = argument.get_help().filter(|_| !argument.is_hide_set())?;
    Some(match argument.get_default_values() {
        [default] if !argument.is_hide_default_value_set() => {
            format!("{help} [default: {}]", default.display())
        }
        _ => help.to_string(),
    })
}

fn value_name(argument: &Arg) -> String {
    argument
        .get_value_names()
        .unwrap_or_default()
        .iter()
        .map(|name| name.as_str())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Examples without their heading and indentation. A text with more than examples stays as it is.
fn without_heading(text: &str) -> String {
    match text.strip_prefix("Examples:\n").or(text.strip_prefix("Example:\n")) {
        Some(examples) => examples.lines().map(str::trim_start).collect::<Vec<_>>().join("\n"),
        None => text.to_owned(),
    }
}

#[test]
fn the_reference_is_not_stale() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../server/docs/kvctl.md");
    if kvd_kit::settings::is_recording() {
        std::fs::write(path, page()).unwrap();
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        written == page(),
        "stale; KVD_RECORD=1 cargo test -p kvctl --bin kvctl reference writes it"
    );
}
