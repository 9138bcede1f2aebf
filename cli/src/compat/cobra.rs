//! Finds the command in a command line, as Go's library cobra does: flags may stand before, between and after its words.
//!
//! clap declares the commands and flags, but reads them only in one order. So [`arrange`] reads the line first, and
//! writes it anew for clap. Under etcd's names it also reports mistakes, in the words that scripts compare. kvctl leaves
//! mistakes to clap, which suggests corrections.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use anyhow::bail;
use clap::{Args, Command};

use super::name::Name;
use super::pflag::{self, FlagName, Flags, is_switch};
use super::quote::quote;
use super::switches;

/// The words after the program's name, in the order and the spelling that clap reads.
pub(crate) fn arrange(
    program: &Command,
    called: Name,
    words: &[OsString],
) -> anyhow::Result<Vec<OsString>> {
    let (mut words, mut path) = (words.to_vec(), vec![program]);
    let help = first_word(&path, None, called, &words);
    let help = help.filter(|at| program.has_subcommands() && means_help(called, &words[*at]));
    if let Some(at) = help {
        words[at] = "--help".into();
    }
    let mut command = program;
    while let Some((at, found)) = subcommand(&path, called, &words) {
        words.remove(at);
        path.push(found);
        command = found;
    }
    let is_family = command.is_subcommand_required_set();
    if called.is_etcds()
        && is_family
        && path.len() == 1
        && help.is_none()
        && let Some(at) = first_word(&path, None, called, &words)
    {
        bail!("unknown command {} for {:?}", quote(words[at].as_bytes()), called.text());
    }
    let mut line = pflag::read(&Flags::of(&path), called, &words)?;
    // A family without a command prints its help. etcd's tools also do so for an unknown command.
    if is_family && (called.is_etcds() || !line.has_arguments()) {
        line = line.only_help();
    }
    let names = path.iter().skip(1).map(|command| command.get_name().into());
    Ok(names.chain(line.into_words()).collect())
}

/// Parses the arguments of a command that `txn` or `watch` reads from stdin. Mistakes get etcdctl's words under any name.
pub(crate) fn parse<T: Args>(called: Name, words: &[OsString]) -> anyhow::Result<T> {
    let syntax = switches::take_values(T::augment_args(Command::new("line").no_binary_name(true)));
    let matches = syntax.clone().try_get_matches_from(arrange(&syntax, called, words)?);
    matches.and_then(|matches| T::from_arg_matches(&matches)).or_else(|error| {
        arrange(&syntax, Name::Etcdctl, words)?;
        bail!("{}", error.to_string().trim_start_matches("error: ").trim_end())
    })
}

/// Whether a word is the command `help`, or its abbreviation. clap adds this command only while it parses.
fn means_help(called: Name, word: &OsString) -> bool {
    // etcdutl also has `hashkv`.
    let shortest = if called == Name::Etcdutl { 2 } else { 1 };
    word.len() >= shortest && b"help".starts_with(word.as_bytes())
}

/// The subcommand of the path's last command that the words name, and the position of its name.
fn subcommand<'a>(
    path: &[&'a Command],
    called: Name,
    words: &[OsString],
) -> Option<(usize, &'a Command)> {
    let named = |command: &'a Command| {
        let at = first_word(path, Some(command), called, words)?;
        let mut names = command.get_all_aliases().chain([command.get_name()]);
        names.any(|name| words[at] == name).then_some((at, command))
    };
    let parent: &'a Command = path.last()?;
    let offered = parent.get_subcommands().filter(|it| path.len() > 1 || called.has(it.get_name()));
    offered.filter_map(named).min_by_key(|(at, _)| *at)
}

/// The position of the first word that is neither a flag nor a flag's value.
///
/// A flag may belong to a subcommand that is not known yet. cobra assumes that it has a value, so `--prefix get del`
/// deletes keys. kvctl asks the `candidate` instead, and finds no word if that lacks the flag.
fn first_word(
    path: &[&Command],
    candidate: Option<&Command>,
    called: Name,
    words: &[OsString],
) -> Option<usize> {
    let has_value = |name: FlagName<'_>| match Flags::of(path).find(name) {
        Some(flag) => Some(!is_switch(flag)),
        None if called.is_etcds() => Some(true),
        None => has_value_in(candidate?, name),
    };
    let mut at = 0;
    loop {
        let has_value = match words.get(at)?.as_bytes() {
            b"--" => return None,
            b"" | b"-" if called.is_etcds() => false,
            [b'-', b'-', name @ ..] if !name.contains(&b'=') => has_value(FlagName::Long(name))?,
            [b'-', letter] => has_value(FlagName::Short(*letter))?,
            [b'-', _, ..] => false,
            _ => return Some(at),
        };
        at += 1 + usize::from(has_value);
    }
}

/// Whether a flag of a command or of its subcommands has a value; `None` if there is no such flag.
fn has_value_in(command: &Command, name: FlagName<'_>) -> Option<bool> {
    let own = command.get_arguments().find(|flag| name.is_of(flag)).map(|flag| !is_switch(flag));
    own.or_else(|| command.get_subcommands().find_map(|command| has_value_in(command, name)))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;
    use crate::program::syntax;

    /// Each line becomes the other line, or that error.
    fn check(called: Name, cases: &[(&str, &str)]) {
        let program = syntax(called);
        for (line, expected) in cases {
            let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
            let arranged = match arrange(&program, called, &words) {
                Ok(words) => words.join(OsStr::new(" ")).display().to_string(),
                Err(error) => error.to_string(),
            };
            assert_eq!(arranged, *expected, "{} {line}", called.text());
        }
    }

    #[test]
    fn flags_may_stand_anywhere_and_repeat() {
        let cases = [
            (
                "--data-dir get snapshot --name a restore f",
                "snapshot restore --data-dir=get --name=a f",
            ),
            ("--limit 1 -wjson get a --limit=2 -w=fields", "get --limit=2 --write-out=fields a"),
            ("--endpoints a:1 get --endpoints=b:1 k", "get --endpoints=a:1 --endpoints=b:1 k"),
            ("--cluster=false endpoint --cluster he", "endpoint health --cluster=true"),
            (
                "watch -iw json a -- echo --rev",
                "watch --interactive=true --write-out=json a -- echo --rev",
            ),
            ("get --limit -1 - --help=false", "get --limit=-1 -"),
            ("-w json he member list", "member list --write-out=json --help"),
            ("member -w json", "member"),
        ];
        check(Name::Kvctl, &cases);
        check(Name::Etcdctl, &cases);
    }

    #[test]
    fn kvctl_knows_the_flags_of_a_later_command_and_leaves_mistakes_to_clap() {
        let cases = [
            ("--prefix get del", "get --prefix=true del"),
            ("--prefix get lease", "get --prefix=true lease"),
            ("--prefix a/ make-mirror b:1", "make-mirror --prefix=a/ b:1"),
            ("get a --limit=010 --prefix=yes", "get --limit=010 --prefix=yes a"),
            ("del a --password --dry-run", "del a --password --dry-run"),
            ("--bogus get a", "--bogus get a"),
            (" del --prefix", " del --prefix"),
            ("compaction -1", "compaction -1"),
        ];
        check(Name::Kvctl, &cases);
    }

    #[test]
    fn etcds_tools_have_gos_values_and_errors() {
        let cases = [
            ("get a --limit=010 --prefix=F", "get --limit=8 --prefix=false a"),
            ("get a --password --prefix", "get --password=--prefix a"),
            ("snapshot restore f --data-dir=d --data-dir=", "snapshot restore f"),
            ("snapshot s f", "snapshot save f"),
            ("member bogus", "member"),
            ("--prefix get a", "unknown command \"a\" for \"etcdctl\""),
            ("hist a", "unknown command \"hist\" for \"etcdctl\""),
            ("get a --bogus=1", "unknown flag: --bogus"),
            ("get ---a", "bad flag syntax: ---a"),
            ("watch -ixy", "unknown shorthand flag: 'x' in -xy"),
            ("get a --limit", "flag needs an argument: --limit"),
            ("get a -w", "flag needs an argument: 'w' in -w"),
            (
                "txn -i=yes -i",
                "invalid argument \"yes\" for \"-i, --interactive\" flag: strconv.ParseBool: parsing \"yes\": \
                 invalid syntax",
            ),
        ];
        check(Name::Etcdctl, &cases);
        check(
            Name::Etcdutl,
            &[("d --timeout -1s", "defrag --timeout=0s"), ("s s f", "snapshot status f")],
        );
    }
}
