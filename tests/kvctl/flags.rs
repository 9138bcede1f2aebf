//! Under the names of etcd's tools, kvctl accepts every flag in the help of their releases 3.5 to 3.7, before, between and
//! after the words of its command.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Result, ensure};
use kvd_kit::programs::Etcd;
use kvd_kit::running;
use tempfile::TempDir;

use crate::kvctl::support::{bare, link, works};

/// A flag with its dashes, and a value of its type.
type Flag = (String, &'static str);

/// The flags of each command that has no subcommands.
type Commands = BTreeMap<Vec<String>, BTreeSet<Flag>>;

/// The value of a boolean, in a spelling that is rare outside Go.
const BOOLEAN: &str = "F";

#[test]
fn every_flag_of_etcdctl_is_accepted_in_each_position() -> Result<()> {
    accepts("etcdctl", 150)
}

#[test]
fn every_flag_of_etcdutl_is_accepted_in_each_position() -> Result<()> {
    accepts("etcdutl", 20)
}

fn accepts(tool: &str, flags_min: usize) -> Result<()> {
    let mut commands = Commands::new();
    for release in [Etcd::V3_5, Etcd::V3_6, Etcd::V3_7] {
        let program = release.program(tool)?;
        // 3.7 shows the global flags of etcdctl only in this command.
        let global = running::output(bare(&program).arg("options"), b"")?;
        let global =
            if global.status.success() { String::from_utf8(global.stdout)? } else { String::new() };
        walk(&program, &[], &global, &mut commands)?;
    }
    // etcd 3.6 removed this command, and the page of differences says so.
    commands.retain(|path, _| path != &["backup"]);
    let count: usize = commands.values().map(BTreeSet::len).sum();
    ensure!(count >= flags_min, "the help was not understood: {commands:?}");
    let folder = TempDir::new()?;
    let ours = link(folder.path(), tool)?;
    for (path, flags) in &commands {
        // Flags are checked before the help is printed, and the help shows which command was found.
        let help = works(bare(&ours).args(path).arg("--help"))?;
        let usage = format!("Usage: {tool} {}", path.join(" "));
        ensure!(help.contains(&usage) || path[0] == "completion", "{path:?}: {help}");
        // Each flag stands there twice, in both of its forms.
        let words = flags.iter().flat_map(|(flag, value)| {
            let apart =
                [flag.clone(), (*value).to_owned()].into_iter().filter(|_| *value != BOOLEAN);
            apart.chain([format!("{flag}={value}")])
        });
        let words: Vec<String> = words.collect();
        for at in 0..=path.len() {
            let line = [&path[..at], &words, &path[at..]].concat();
            ensure!(works(bare(&ours).args(&line).arg("--help"))? == help, "{line:?}");
        }
    }
    Ok(())
}

/// Collects the flags of a command, or of its subcommands.
fn walk(program: &Path, path: &[String], global: &str, commands: &mut Commands) -> Result<()> {
    // cobra completes a subcommand as its name, a tab and its description.
    let offered = works(bare(program).arg("__complete").args(path).arg(""))?;
    let names = offered.lines().filter_map(|line| Some(line.split_once('\t')?.0));
    let names: Vec<&str> = names.filter(|name| !name.starts_with('-') && *name != "help").collect();
    if names.is_empty() {
        let help = running::output(bare(program).args(path).arg("--help"), b"")?;
        let help = String::from_utf8([help.stdout, help.stderr].concat())?;
        let flags = help.lines().chain(global.lines()).flat_map(flags_in);
        commands.entry(path.to_vec()).or_default().extend(flags);
    }
    names
        .into_iter()
        .try_for_each(|name| walk(program, &[path, &[name.to_owned()]].concat(), global, commands))
}

/// The names of the flag that a line of help describes, such as `-w, --write-out="simple"` or `--rev int`.
fn flags_in(line: &str) -> Vec<Flag> {
    let line = line.trim_start();
    let (short, line) = match line.split_once(", ") {
        Some((short, long)) if short.len() == 2 && short.starts_with('-') => (Some(short), long),
        _ => (None, line),
    };
    let declared = line.split('\t').next().and_then(|it| it.split("  ").next()).unwrap_or_default();
    let (long, kind) = declared.split_at(declared.find(['=', '[', ' ']).unwrap_or(declared.len()));
    if !long.starts_with("--") || long == "---" {
        return Vec::new();
    }
    let value = match kind.trim_start_matches(['=', ' ']) {
        "" | "[=false]" | "[=true]" => BOOLEAN,
        kind if kind.ends_with("int") || kind.parse::<u64>().is_ok() => "0x1_0000_0000",
        kind if kind == "duration" || kind.starts_with(|it: char| it.is_ascii_digit()) => "-1.5h",
        // A value may look like a command.
        _ => "version",
    };
    short.into_iter().chain([long]).map(|name| (name.to_owned(), value)).collect()
}
