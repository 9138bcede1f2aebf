//! Reads the flags of one command, as Go's library pflag does. A flag may repeat: a list collects all values, and any
//! other flag keeps the last one.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::{Context as _, anyhow, ensure};
use clap::{Arg, ArgAction, Command};

use super::name::Name;
use super::quote::quote;
use super::values;

/// The flags for help, which clap adds only while it parses. The id of each is its word.
static HELP: LazyLock<[Arg; 2]> = LazyLock::new(|| {
    [Arg::new("--help").long("help"), Arg::new("-h").short('h')].map(|it| it.require_equals(true))
});

/// The name of a flag as it was typed, without dashes.
#[derive(Clone, Copy)]
pub(super) enum FlagName<'a> {
    Long(&'a [u8]),
    Short(u8),
}

impl FlagName<'_> {
    pub(super) fn is_of(self, flag: &Arg) -> bool {
        match self {
            Self::Long(name) => {
                let aliases = flag.get_all_aliases().unwrap_or_default();
                flag.get_long().into_iter().chain(aliases).any(|long| long.as_bytes() == name)
            }
            Self::Short(letter) => flag.get_short() == Some(letter.into()),
        }
    }
}

/// Whether a flag is a boolean, which takes a value only after `=`.
pub(super) fn is_switch(flag: &Arg) -> bool {
    flag.is_require_equals_set()
}

/// The flags of a command: its own, then the global ones of its parents.
pub(super) struct Flags<'a>(Vec<&'a Arg>);

/// A flag and its value.
type Given<'a, 'w> = (&'a Arg, &'w [u8]);

impl<'a> Flags<'a> {
    /// `path` leads from the program to the command.
    pub(super) fn of(path: &[&'a Command]) -> Self {
        let declared = path.iter().rev().enumerate().flat_map(|(height, &command)| {
            command.get_arguments().filter(move |flag| height == 0 || flag.is_global_set())
        });
        Self(declared.chain(HELP.iter()).collect())
    }

    pub(super) fn find(&self, name: FlagName<'_>) -> Option<&'a Arg> {
        self.0.iter().copied().find(|flag| name.is_of(flag))
    }

    /// Reads `--name`, `--name=value` or `--name value`. Takes the `next` word if it is the value.
    fn long<'w>(
        &self,
        word: &'w [u8],
        next: &mut Option<&'w [u8]>,
    ) -> anyhow::Result<Vec<Given<'a, 'w>>> {
        let shown = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        ensure!(!matches!(word, [b'-' | b'=', ..]), "bad flag syntax: --{}", shown(word));
        let mut parts = word.splitn(2, |byte| *byte == b'=');
        let name = parts.next().unwrap_or_default();
        let flag = self.find(FlagName::Long(name));
        let flag = flag.with_context(|| format!("unknown flag: --{}", shown(name)))?;
        let value = match parts.next() {
            Some(value) => value,
            None if is_switch(flag) => b"true",
            None => {
                next.take().with_context(|| format!("flag needs an argument: --{}", shown(name)))?
            }
        };
        Ok(vec![(flag, value)])
    }

    /// Reads the letters after one dash: any number of booleans, and then perhaps a flag with a value.
    fn short<'w>(
        &self,
        mut letters: &'w [u8],
        next: &mut Option<&'w [u8]>,
    ) -> anyhow::Result<Vec<Given<'a, 'w>>> {
        let mut given = Vec::new();
        while let [letter, after @ ..] = letters {
            let place =
                format!("{:?} in -{}", char::from(*letter), String::from_utf8_lossy(letters));
            let flag = self.find(FlagName::Short(*letter));
            let flag = flag.with_context(|| format!("unknown shorthand flag: {place}"))?;
            let (value, rest): (&[u8], &[u8]) = match after {
                [b'=', value @ ..] if !value.is_empty() => (value, &[]),
                _ if is_switch(flag) => (b"true", after),
                [] => {
                    (next.take().with_context(|| format!("flag needs an argument: {place}"))?, &[])
                }
                value => (value, &[]),
            };
            given.push((flag, value));
            letters = rest;
        }
        Ok(given)
    }
}

/// The words of one command, by kind.
#[derive(Default)]
pub(super) struct Line<'a> {
    flags: Vec<(&'a Arg, OsString)>,
    arguments: Vec<OsString>,
    /// The flag that asks for help.
    help: Option<&'a Arg>,
    /// The words that were not read: those from `--` on, or from a mistake that clap shall explain.
    rest: Vec<OsString>,
}

/// Sorts the words of a command. Fails only under etcd's names.
pub(super) fn read<'a>(
    flags: &Flags<'a>,
    called: Name,
    mut words: &[OsString],
) -> anyhow::Result<Line<'a>> {
    // kvctl has negative numbers as arguments.
    let is_flag = |word: &[u8]| matches!(word, [b'-', second, ..] if called.is_etcds() || !second.is_ascii_digit());
    let mut line = Line::default();
    while let [word, after @ ..] = words
        && word != "--"
    {
        // kvctl takes no flag as a value, so that an empty variable of the shell cannot swallow `--dry-run`.
        let offered = after.first().map(|next| next.as_bytes());
        let offered = offered.filter(|next| called.is_etcds() || !is_flag(next));
        let mut next = offered;
        let given = match word.as_bytes() {
            [b'-', b'-', name @ ..] => flags.long(name, &mut next),
            flag @ [_, letters @ ..] if is_flag(flag) => flags.short(letters, &mut next),
            _ => {
                line.arguments.push(word.clone());
                Ok(Vec::new())
            }
        };
        if given.is_err() && !called.is_etcds() {
            break;
        }
        for (flag, value) in given? {
            line.set(flag, OsStr::from_bytes(value), called)?;
        }
        words = &after[usize::from(next != offered)..];
    }
    Ok(Line { rest: words.to_vec(), ..line })
}

impl<'a> Line<'a> {
    pub(super) fn has_arguments(&self) -> bool {
        !self.arguments.is_empty() || !self.rest.is_empty()
    }

    /// Leaves out everything but a request for help.
    pub(super) fn only_help(self) -> Self {
        Self { help: self.help, ..Self::default() }
    }

    /// The words for clap. Each flag is one word.
    pub(super) fn into_words(self) -> impl Iterator<Item = OsString> {
        let word = |(flag, value): (&Arg, OsString)| {
            let mut word = OsString::from(names(flag).pop().unwrap_or_default() + "=");
            word.push(value);
            word
        };
        let help = self.help.map(|flag| flag.get_id().as_str().into());
        self.flags.into_iter().map(word).chain(self.arguments).chain(help).chain(self.rest)
    }

    fn set(&mut self, flag: &'a Arg, typed: &OsStr, called: Name) -> anyhow::Result<()> {
        let value = match called.is_etcds() {
            true => in_go(flag, typed).map_err(|reason| {
                let (typed, names) = (quote(typed.as_bytes()), names(flag).join(", "));
                anyhow!("invalid argument {typed} for {names:?} flag: {reason}")
            })?,
            false => typed.to_owned(),
        };
        if HELP.iter().any(|help| help.get_id() == flag.get_id()) {
            self.help = (value != "false").then_some(flag);
            return Ok(());
        }
        if !matches!(flag.get_action(), ArgAction::Append) {
            self.flags.retain(|(earlier, _)| earlier.get_id() != flag.get_id());
        }
        // For etcd's tools, an empty path means the default.
        if !(called.is_etcds() && value.is_empty() && has_type::<PathBuf>(flag)) {
            self.flags.push((flag, value));
        }
        Ok(())
    }
}

/// Reads a value as Go does, and spells it for clap.
fn in_go(flag: &Arg, typed: &OsStr) -> anyhow::Result<OsString> {
    let text = typed.to_string_lossy();
    let value = if is_switch(flag) {
        values::boolean(&text)?.to_string()
    } else if has_type::<i64>(flag) {
        values::integer(&text)?.to_string()
    } else if has_type::<u64>(flag) {
        values::unsigned(&text)?.to_string()
    } else if flag.get_value_names().is_some_and(|names| names.iter().any(|it| it == "DURATION")) {
        values::duration(&text)?.to_owned()
    } else {
        return Ok(typed.to_owned());
    };
    Ok(value.into())
}

fn has_type<T: 'static>(flag: &Arg) -> bool {
    flag.get_value_parser().type_id() == TypeId::of::<T>()
}

/// The short and the long name of a flag, with dashes.
fn names(flag: &Arg) -> Vec<String> {
    let short = flag.get_short().map(|letter| format!("-{letter}"));
    short.into_iter().chain(flag.get_long().map(|name| format!("--{name}"))).collect()
}
