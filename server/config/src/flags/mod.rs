//! The single table of flags, with their types, defaults and whether kvd serves them. Help, docs and environment names
//! are generated from it, so they cannot disagree.
//!
//! `resolve` checks combinations of flags.

mod help;
mod table;
pub(crate) mod units;
mod unserved;

pub(crate) use self::help::help;

/// The kind of value that a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `true` or `false`. Without a value on the command line it means `true`.
    Bool,
    /// An unsigned 64-bit number.
    Uint,
    /// An unsigned 32-bit number.
    Uint32,
    /// A signed 64-bit number.
    Int,
    /// Any text.
    Text,
    /// URLs separated by commas.
    Urls,
    /// A Go duration: `1.5s`, `2h0m0s`.
    Duration,
}

/// What kvd does with a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// kvd does what the flag's help says.
    Served,
    /// The same, for a flag that etcd does not have.
    Own,
    /// Another name for this flag.
    Alias(&'static str),
    /// The flag has no effect, as in etcd.
    Ignored,
    /// kvd always does what the flag asks for; any value is accepted. With the explanation.
    Always(&'static str),
    /// The flag concerns a feature that kvd does not have, so it has no effect. With the explanation.
    Moot(&'static str),
    /// Only the default is accepted. With the reason.
    Refused(&'static str),
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flag {
    /// Name without dashes.
    pub(crate) name: &'static str,
    /// Kind of value.
    pub(crate) kind: Kind,
    /// The default as text. `data-dir` and `initial-cluster` derive theirs from other flags.
    pub(crate) default: &'static str,
    /// What kvd does with it.
    pub(crate) role: Role,
    /// One sentence for `--help`; empty unless served.
    pub(crate) help: &'static str,
}

impl Kind {
    /// The name of the kind in help and docs, as in etcd's help.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Uint => "uint",
            Self::Uint32 => "uint32",
            Self::Int => "int",
            Self::Text => "string",
            Self::Urls => "url-list",
            Self::Duration => "duration",
        }
    }

    /// Converts a value to the form that the rest of the program reads: numbers in decimal.
    pub(crate) fn plain(self, text: String) -> String {
        match self {
            Self::Uint | Self::Uint32 | Self::Int => {
                number(&text).map_or(text, |number| number.to_string())
            }
            _ => text,
        }
    }

    /// Why a text is not a valid value of this kind; `None` if it is valid.
    pub(crate) fn complaint(self, text: &str) -> Option<String> {
        let parses = match self {
            Self::Bool => parse_bool(text).is_some(),
            Self::Uint => !text.starts_with('+') && is::<u64>(text),
            Self::Uint32 => !text.starts_with('+') && is::<u32>(text),
            Self::Int => is::<i64>(text),
            Self::Text => true,
            Self::Duration => super::duration::parse(text).is_some(),
            Self::Urls => {
                return super::url::parse_list(text).err().map(|error| error.to_string());
            }
        };
        (!parses).then(|| "parse error".to_owned())
    }
}

fn is<T: TryFrom<i128>>(text: &str) -> bool {
    number(text).is_some_and(|number| T::try_from(number).is_ok())
}

/// Parses a whole number like Go: `0x`, `0o`, `0` and `0b` are prefixes of other bases, and `_` may separate digits.
fn number(text: &str) -> Option<i128> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let lower = digits.to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2)];
    let prefixed =
        prefixes.iter().find_map(|(prefix, base)| Some((lower.strip_prefix(prefix)?, *base)));
    let (digits, base) = match prefixed {
        Some(found) => found,
        None if lower.len() > 1 && lower.starts_with('0') => (&lower[1..], 8),
        None => (lower.as_str(), 10),
    };
    if digits.ends_with('_') || digits.contains("__") || digits.starts_with(['+', '-']) {
        return None;
    }
    let number = i128::from_str_radix(&digits.replace('_', ""), base).ok()?;
    Some(if negative { -number } else { number })
}

/// All flags: the served ones in the order of the manual, then the others by name.
pub(crate) fn all() -> impl Iterator<Item = &'static Flag> {
    table::SERVED.iter().chain(unserved::OTHERS)
}

/// Finds a flag by name.
pub(crate) fn find(name: &str) -> Option<&'static Flag> {
    all().find(|flag| flag.name == name)
}

/// The environment variable of a flag, without its prefix.
pub(crate) fn env_name(flag: &Flag) -> String {
    flag.name.to_ascii_uppercase().replace('-', "_")
}

/// Parses a boolean like Go's flag package.
#[must_use]
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// The text of `server/docs/flags.md`; a test compares them.
#[cfg(test)]
pub(crate) fn markdown() -> String {
    let mut text = String::from(
        "# The flags of kvd\n\n\
         kvd has etcd's flags, and its own, which are marked \"Only in kvd\".\n\
         [Some defaults](differences.md#defaults-that-depend-on-the-programs-name) depend on the program's name.\n\
         You can set a flag in three ways:\n\n\
         - on the command line: `--name=value` or `--name value`, also with a single dash;\n\
         - in the environment: `ETCD_NAME=value` or `KVD_NAME=value`, in capitals and with `_` in place of `-`;\n\
         - in the YAML file that `--config-file` names: `name: value`, with times in nanoseconds.\n\n\
         Unlike in etcd, sizes and times may have units: `8GiB` or `8Gi`, `500MB`, `2s`, `7d`.\n\
         As in etcd, most TLS flags have keys in the sections `client-transport-security` and `peer-transport-security`.\n\
         `client-crl-file` and `peer-crl-file` stand outside of them.\n\
         With `--config-file`, kvd ignores all other flags and environment variables.\n\
         If a setting that protects the member would be ignored, kvd does not start, and names the right key.\n\n\
         This page is generated from the source code.\n\n\
         | flag | type | default | meaning |\n|---|---|---|---|\n",
    );
    for flag in table::SERVED {
        text.push_str(&row(flag, &meaning(flag).replace('|', "\\|")));
    }
    /// The note on a flag in a section; `None` if the flag belongs to another section.
    type Why = fn(Role) -> Option<&'static str>;
    let sections: [(&str, &str, Why); 5] = [
        (
            "Other names",
            "Older names of other flags, mostly from when these were experimental in etcd.",
            |role| match role {
                Role::Alias(of) => Some(of),
                _ => None,
            },
        ),
        (
            "Always done",
            "kvd always does what these flags ask for, so it accepts any value.",
            |role| match role {
                Role::Always(why) => Some(why),
                _ => None,
            },
        ),
        ("No effect in kvd", "If you change one of them, a warning at startup says so.", |role| {
            match role {
                Role::Moot(why) => Some(why),
                _ => None,
            }
        }),
        ("No effect in etcd either", "A warning at startup names these flags.", |role| {
            (role == Role::Ignored).then_some("only older versions of etcd have it")
        }),
        (
            "Refused",
            "The member does not start unless the flag has its default.",
            |role| match role {
                Role::Refused(why) => Some(why),
                _ => None,
            },
        ),
    ];
    for (title, note, reason) in sections {
        text.push_str(&format!(
            "\n## {title}\n\n{note}\n\n| flag | type | default | meaning |\n|---|---|---|---|\n"
        ));
        for flag in unserved::OTHERS {
            if let Some(reason) = reason(flag.role) {
                text.push_str(&row(flag, reason));
            }
        }
    }
    text
}

#[cfg(test)]
fn row(flag: &Flag, note: &str) -> String {
    let default =
        if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
    format!("| `--{}` | {} | {default} | {note} |\n", flag.name, flag.kind.word())
}

fn meaning(flag: &Flag) -> String {
    let origin = if flag.role == Role::Own { " Only in kvd." } else { "" };
    format!("{}{origin}", flag.help)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_defaults_are_values() {
        let mut names = BTreeSet::new();
        for flag in all() {
            assert!(names.insert(flag.name), "{} stands twice", flag.name);
            let complaint = flag.kind.complaint(flag.default);
            let may_be_empty = flag.kind == Kind::Urls && flag.default.is_empty();
            assert!(complaint.is_none() || may_be_empty, "{}: {complaint:?}", flag.name);
            assert_eq!(
                flag.help.is_empty(),
                !matches!(flag.role, Role::Served | Role::Own),
                "{}",
                flag.name
            );
        }
        let etcds = all().filter(|flag| flag.role != Role::Own).count();
        assert_eq!(etcds, 167, "etcd's flags of 3.4 to 3.8");
        for flag in unserved::OTHERS {
            let Role::Alias(of) = flag.role else { continue };
            let named = find(of).is_some_and(|named| named.kind == flag.kind);
            assert!(named, "{} is no other name of {of}", flag.name);
        }
    }

    /// The expected values are those of etcd 3.6.14.
    #[test]
    fn numbers_are_gos() {
        let read = |text: &str| number(text).map(|number| number.to_string());
        let cases = [
            ("7", "7"),
            ("-7", "-7"),
            ("0", "0"),
            ("0x100000000", "4294967296"),
            ("0100", "64"),
            ("1_000", "1000"),
            ("0b11", "3"),
        ];
        for (text, value) in cases {
            assert_eq!(read(text).as_deref(), Some(value), "{text}");
        }
        for bad in ["", "-", "0x", "08", "1__0", "1_", "1.5", "a", "--1", "1e3"] {
            assert_eq!(read(bad), None, "{bad}");
        }
        assert!(Kind::Uint.complaint("+5").is_some() && Kind::Int.complaint("+5").is_none());
    }

    /// `KVD_RECORD=1 cargo test -p kvd-config flags` updates the file.
    #[test]
    fn the_docs_are_not_stale() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/flags.md");
        if kvd_kit::settings::is_recording() {
            std::fs::write(path, markdown()).unwrap();
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert_eq!(
            written,
            markdown(),
            "stale; KVD_RECORD=1 cargo test -p kvd-config flags writes it"
        );
    }
}
