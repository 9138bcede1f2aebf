//! Wrong command lines, as etcd's tools report them: scripts that call `etcdctl` or `etcdutl` compare these lines.

use std::error::Error as _;
use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::name::Name;

/// The error for a command that the tool does not have.
pub(crate) fn unknown_command(command: &str, called: Name) -> String {
    format!("unknown command {command:?} for {:?}", called.text())
}

/// The first command of a line that asks for help, if the tool does not have it.
pub(crate) fn stranger(arguments: &[OsString], called: Name, syntax: &Command) -> Option<String> {
    let first = arguments.get(1)?.to_str()?;
    let is_command = syntax.find_subcommand(first).is_some();
    (is_command && !called.has(first)).then(|| first.to_owned())
}

/// The error for arguments that clap has refused; `None` if etcd's tools have no such error.
pub(crate) fn explain(error: &clap::Error, arguments: &[OsString], called: Name) -> Option<String> {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.as_str(),
        _ => "",
    };
    // clap adds the name of the value: `--limit <LIMIT>`.
    let flag = context(ContextKind::InvalidArg).split([' ', '=', '[']).next().unwrap_or_default();
    let value = context(ContextKind::InvalidValue);
    let text = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            unknown_command(context(ContextKind::InvalidSubcommand), called)
        }
        ErrorKind::UnknownArgument => match flag.strip_prefix('-') {
            Some(letter) if !letter.starts_with('-') => {
                format!("unknown shorthand flag: '{letter}' in -{letter}")
            }
            _ => format!("unknown flag: {flag}"),
        },
        ErrorKind::InvalidValue if value.is_empty() => {
            let last = arguments.last().map(|word| word.to_string_lossy()).unwrap_or_default();
            match last.strip_prefix('-') {
                Some(letter) if !letter.starts_with('-') => {
                    format!("flag needs an argument: '{letter}' in -{letter}")
                }
                _ => format!("flag needs an argument: {flag}"),
            }
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let reason = reason(error, flag);
            format!(
                "invalid argument {value:?} for {flag:?} flag: {reason} {value:?}: {}",
                fault(error)
            )
        }
        _ => return None,
    };
    Some(text)
}

/// The error for a global flag with an invalid duration. kvctl's own error, `reason`, does not name the flag.
pub(crate) fn of_duration(variable: &str, value: &str, reason: String) -> String {
    let flag = variable.to_ascii_lowercase().replace('_', "-");
    let reason = match value.parse::<f64>() {
        Ok(_) => format!("time: missing unit in duration {value:?}"),
        Err(_) => reason,
    };
    format!("invalid argument {value:?} for \"--{flag}\" flag: {reason}")
}

/// Whether the words before an unknown one name a family of commands. Its help is then the answer, and no error.
pub(crate) fn family(
    error: &clap::Error,
    arguments: &[OsString],
    syntax: &Command,
) -> Option<usize> {
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    let at = arguments.iter().position(|word| word == unknown.as_str())?;
    let names =
        |word: &OsString| word.to_str().is_some_and(|word| syntax.find_subcommand(word).is_some());
    arguments[..at].iter().skip(1).any(names).then_some(at)
}

/// The parser that Go would have used.
fn reason(error: &clap::Error, flag: &str) -> &'static str {
    match error
        .source()
        .is_some_and(|source| source.is::<std::num::ParseIntError>() || is_range(source))
    {
        true if flag == "--max-txn-ops" => "strconv.ParseUint: parsing",
        true => "strconv.ParseInt: parsing",
        false => "strconv.ParseBool: parsing",
    }
}

fn fault(error: &clap::Error) -> &'static str {
    let text = error.source().map(ToString::to_string).unwrap_or_default();
    if text.contains("too large") || text.contains("too small") {
        return "value out of range";
    }
    "invalid syntax"
}

fn is_range(source: &(dyn std::error::Error + 'static)) -> bool {
    source.to_string().contains(" is not in ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(line: &str) -> String {
        let arguments: Vec<OsString> =
            ["etcdctl"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        let error =
            crate::program::syntax(Name::Etcdctl).try_get_matches_from(&arguments).expect_err(line);
        explain(&error, &arguments, Name::Etcdctl).unwrap()
    }

    #[test]
    fn errors_are_those_of_gos_tools() {
        for (line, expected) in [
            ("bogus", "unknown command \"bogus\" for \"etcdctl\""),
            ("get a --bogus", "unknown flag: --bogus"),
            ("get a --bogus=1", "unknown flag: --bogus"),
            ("get -x", "unknown shorthand flag: 'x' in -x"),
            ("get a --limit", "flag needs an argument: --limit"),
            ("get a -w", "flag needs an argument: 'w' in -w"),
            (
                "get a --limit=x",
                "invalid argument \"x\" for \"--limit\" flag: strconv.ParseInt: parsing \"x\": invalid syntax",
            ),
            (
                "get a --rev 99999999999999999999",
                "invalid argument \"99999999999999999999\" for \"--rev\" flag: strconv.ParseInt: parsing \
                 \"99999999999999999999\": value out of range",
            ),
            (
                "get a --prefix=perhaps",
                "invalid argument \"perhaps\" for \"--prefix\" flag: strconv.ParseBool: parsing \"perhaps\": \
                 invalid syntax",
            ),
            (
                "make-mirror a --max-txn-ops=x",
                "invalid argument \"x\" for \"--max-txn-ops\" flag: strconv.ParseUint: parsing \"x\": invalid syntax",
            ),
        ] {
            assert_eq!(told(line), expected, "{line}");
        }
    }
}
