//! Which abbreviations of commands are accepted, and which commands an error suggests.
//!
//! etcdctl accepts the beginning of a command's name if no other command begins with it. Here the same abbreviations
//! mean the same commands, however many commands kvctl adds. Everything else that leads to a command that destroys
//! something must be typed in full, so that no typo runs it.

use clap::error::{ContextKind, ContextValue};
use clap::{Command, Error};

use super::name::{ETCDCTL_COMMANDS, ETCDUTL_COMMANDS, Name};

/// The commands of etcdctl 3.5 to 3.7, by family; the first family has no name.
const ETCDCTL: &[(&str, &str)] = &[
    ("", ETCDCTL_COMMANDS),
    ("alarm", "disarm list"),
    ("auth", "disable enable status"),
    ("downgrade", "cancel enable validate"),
    ("endpoint", "hashkv health status"),
    ("lease", "grant keep-alive list revoke timetolive"),
    ("member", "add list promote remove update"),
    ("role", "add delete get grant-permission list revoke-permission"),
    ("snapshot", "restore save status"),
    ("user", "add delete get grant-role list passwd revoke-role"),
];

/// Commands of any family that destroy data, history, members or access.
const DESTRUCTIVE: &[&str] = &[
    "compaction",
    "defrag",
    "del",
    "delete",
    "disable",
    "disarm",
    "remove",
    "replace",
    "revoke",
    "revoke-permission",
    "revoke-role",
    "switch",
];

/// Adds the abbreviations to all commands of the program.
pub(crate) fn accept(program: Command, called: Name) -> Command {
    let program = program.mut_subcommands(|command| in_family(command, called));
    abbreviated(program.infer_subcommands(false), &of_etcd(called, ""))
}

fn in_family(command: Command, called: Name) -> Command {
    let theirs = of_etcd(called, command.get_name());
    let command = command.mut_subcommands(|command| in_family(command, called));
    abbreviated(command.infer_subcommands(false), &theirs)
}

/// The commands that a family has in the tool of etcd whose abbreviations apply.
fn of_etcd(called: Name, family: &str) -> Vec<&'static str> {
    let commands = match (called, family) {
        (Name::Etcdutl, "") => ETCDUTL_COMMANDS,
        // Since 3.6, the tools share these commands between them.
        (Name::Etcdutl, "snapshot") => "restore status",
        (Name::Etcdctl, "snapshot") => "save",
        _ => ETCDCTL.iter().find(|(known, _)| *known == family).map_or("", |found| found.1),
    };
    commands.split_whitespace().collect()
}

fn abbreviated(parent: Command, theirs: &[&str]) -> Command {
    let names = |command: &Command| {
        let own = command.get_name().to_owned();
        command.get_all_aliases().map(ToOwned::to_owned).chain([own]).collect::<Vec<_>>()
    };
    let ours: Vec<String> = parent.get_subcommands().flat_map(names).collect();
    parent.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        let shorter = (1..name.len()).filter_map(|end| name.get(..end));
        let accepted = shorter.filter(|short| means(short, &ours, theirs) == Some(&name));
        let accepted: Vec<String> = accepted.map(ToOwned::to_owned).collect();
        command.aliases(accepted)
    })
}

/// The command that an abbreviation means.
fn means<'a>(short: &str, ours: &'a [String], theirs: &[&'a str]) -> Option<&'a str> {
    if ours.iter().any(|name| name == short) {
        return None;
    }
    let ours = only(ours.iter().map(String::as_str), short);
    only(theirs.iter().copied(), short).or(ours.filter(|name| !DESTRUCTIVE.contains(name)))
}

/// The only name that begins like this.
fn only<'a>(mut names: impl Iterator<Item = &'a str>, short: &str) -> Option<&'a str> {
    let found = names.find(|name| name.starts_with(short))?;
    names.all(|name| !name.starts_with(short)).then_some(found)
}

/// Words that other programs use, and the commands that they mean. Such a word is no typo, so its command may destroy.
const SYNONYMS: [(&[&str], &str); 8] = [
    (&["set", "add", "create", "write", "update"], "put"),
    (&["delete", "rm", "remove", "unset"], "del"),
    (&["read", "cat", "show"], "get"),
    (&["list", "keys", "dir"], "ls"),
    (&["status", "info"], "endpoint status"),
    (&["health", "ping", "cluster-health"], "endpoint health"),
    (&["backup", "dump", "save"], "snapshot save"),
    (&["restore"], "snapshot restore"),
];

/// The command that a word means, if kvctl has no command with that name.
pub(crate) fn synonym(word: &str) -> Option<&'static str> {
    SYNONYMS.iter().find(|(words, _)| words.contains(&word)).map(|(_, command)| *command)
}

/// Leaves only full names of harmless commands among the suggestions of an error.
pub(crate) fn suggest_harmless(mut error: Error, program: &Command) -> Error {
    if let Some(suggested) = error.remove(ContextKind::SuggestedSubcommand) {
        let names = match suggested {
            ContextValue::String(name) => vec![name],
            ContextValue::Strings(names) => names,
            _ => Vec::new(),
        };
        let is_good = |name: &String| is_command(program, name) && !DESTRUCTIVE.contains(&&**name);
        let names: Vec<String> = names.into_iter().filter(is_good).collect();
        if !names.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
        }
    }
    error
}

/// Whether a command of any family has this name.
fn is_command(parent: &Command, name: &str) -> bool {
    parent.get_subcommands().any(|command| command.get_name() == name || is_command(command, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::syntax;

    /// The shortest abbreviations that etcdctl 3.5.16 and 3.6 accept for commands that both tools have.
    const SHORTEST: &[(&str, &str)] = &[
        ("", "al au compa def del do el en g le lo me mo p r s t u v w"),
        ("alarm", "d l"),
        ("auth", "d e s"),
        ("downgrade", "c e v"),
        ("endpoint", "ha he s"),
        ("lease", "g k l r t"),
        ("member", "a l p r u"),
        ("role", "a d ge gr l r"),
        ("snapshot", "r sa st"),
        ("user", "a d ge gr l p r"),
    ];

    fn family(name: &str) -> Command {
        let program = syntax(Name::Kvctl);
        if name.is_empty() { program } else { program.find_subcommand(name).unwrap().clone() }
    }

    #[test]
    fn etcdctls_abbreviations_mean_the_same() {
        for (name, shortest) in SHORTEST {
            let family = family(name);
            let theirs = ETCDCTL.iter().find(|(known, _)| known == name).unwrap().1;
            for short in shortest.split(' ') {
                let meant = theirs.split_whitespace().find(|name| name.starts_with(short)).unwrap();
                let found = family.find_subcommand(short).map(Command::get_name);
                assert_eq!(found, Some(meant), "{name} {short}");
            }
        }
    }

    #[test]
    fn a_new_command_takes_no_abbreviation_away() {
        let program = family("");
        let meant =
            ["con", "cont", "cons"].map(|it| program.find_subcommand(it).map(Command::get_name));
        assert_eq!(meant, ["context", "context", "console"].map(Some));
    }

    #[test]
    fn nothing_else_leads_to_destruction() {
        for (name, shortest) in SHORTEST {
            for command in family(name).get_subcommands() {
                if !DESTRUCTIVE.contains(&command.get_name()) {
                    continue;
                }
                for alias in command.get_all_aliases() {
                    let is_theirs = shortest.split(' ').any(|short| alias.starts_with(short));
                    assert!(is_theirs, "{alias} means {name} {}", command.get_name());
                }
            }
        }
    }

    #[test]
    fn no_typo_suggests_destruction() {
        let suggested = |words: &[&str]| {
            let mut program = syntax(Name::Kvctl);
            let words = [&["kvctl"], words].concat();
            let error = program.try_get_matches_from_mut(words).unwrap_err();
            suggest_harmless(error, &program).to_string()
        };
        for typo in [&["dell"][..], &["delete"], &["compactoin"], &["user", "delet2"]] {
            let text = suggested(typo);
            let tip = text.lines().find(|line| line.contains("tip:")).unwrap_or_default();
            let is_harmful = |name: &&str| tip.contains(&format!("'{name}'"));
            assert!(text.contains("unrecognized"), "{typo:?}: {text}");
            assert_eq!(DESTRUCTIVE.iter().find(|name| is_harmful(name)), None, "{typo:?}: {text}");
        }
        assert!(suggested(&["wacth"]).contains("'watch'"));
        assert!(suggested(&["comp"]).contains("unrecognized"), "etcdctl does not accept it either");
    }
}
