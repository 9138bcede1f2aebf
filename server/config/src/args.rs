//! Parses the command line like Go's flag package: one dash or two, `=` or a blank before the value, and booleans
//! without a value. Knows the kinds of values, not their meaning.

use std::collections::BTreeMap;

use super::ConfigError;
use super::flags::{self, Flag, Kind, Role};
use super::nearest::nearest;

/// The result of parsing a command line.
#[derive(Debug)]
pub(crate) enum Read {
    /// It asks for help.
    Help,
    /// It gives flags.
    Given(Given),
}

/// The given values, each valid for its flag's kind, by the name that was used.
#[derive(Clone, Debug, Default)]
pub(crate) struct Given(BTreeMap<&'static str, String>);

impl Given {
    /// Sets a value; the last one wins.
    pub(crate) fn set(&mut self, flag: &'static Flag, value: String) {
        self.0.insert(flag.name, flag.kind.plain(value));
    }

    /// Whether a flag was given by exactly this name.
    pub(crate) fn names(&self, flag: &Flag) -> bool {
        self.0.contains_key(flag.name)
    }

    /// Whether a flag was given, by this name or an older one.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    /// The value of a flag, or its default.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.value(name).unwrap_or_else(|| flags::find(name).map_or("", |flag| flag.default))
    }

    /// The value of a boolean flag.
    pub(crate) fn bool(&self, name: &str) -> bool {
        flags::parse_bool(self.text(name)).unwrap_or_default()
    }

    /// The value of a numeric flag, checked against the range of `T`.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<T, ConfigError> {
        let text = self.text(name);
        text.parse().map_err(|_out_of_range| {
            ConfigError::Usage(format!(
                "invalid value {text:?} for flag -{name}: value out of range"
            ))
        })
    }

    /// All given values, by the names that were used.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// A value given by the flag's older name takes precedence.
    fn value(&self, name: &str) -> Option<&str> {
        let older = flags::all().find_map(|flag| match flag.role {
            Role::Alias(of) if of == name => self.0.get(flag.name),
            _ => None,
        });
        older.or_else(|| self.0.get(name)).map(String::as_str)
    }
}

/// Parses a command line without the program's name.
pub(crate) fn read(args: &[String]) -> Result<Read, ConfigError> {
    let mut given = Given::default();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let Some(flag) = arg.strip_prefix('-').filter(|name| !name.is_empty()) else {
            return Err(stray(arg));
        };
        let flag = flag.strip_prefix('-').unwrap_or(flag);
        if flag.is_empty() {
            // Arguments after `--` are not flags.
            return args.next().map_or(Ok(Read::Given(given)), |arg| Err(stray(arg)));
        }
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(ConfigError::Usage(format!("bad flag syntax: {arg}")));
        }
        let Some(flag) = flags::find(name) else {
            if name == "h" || name == "help" {
                return Ok(Read::Help);
            }
            return Err(ConfigError::Usage(undefined(name)));
        };
        let value = match (value, flag.kind) {
            (Some(value), _) => value,
            (None, Kind::Bool) => "true".to_owned(),
            (None, _) => args
                .next()
                .cloned()
                .ok_or_else(|| ConfigError::Usage(format!("flag needs an argument: -{name}")))?,
        };
        if flag.kind == Kind::Urls && value.is_empty() {
            // As in etcd, an empty value changes nothing: the variable of a script may be unset.
            continue;
        }
        let value = flags::units::plain(flag, value);
        if let Some(complaint) = flag.kind.complaint(&value) {
            let kind = if flag.kind == Kind::Bool { "boolean value" } else { "value" };
            return Err(ConfigError::Usage(format!(
                "invalid {kind} {value:?} for flag -{name}: {complaint}"
            )));
        }
        given.set(flag, value);
    }
    Ok(Read::Given(given))
}

/// etcd's error text, plus the flag that was probably meant.
fn undefined(name: &str) -> String {
    let meant = nearest(name, flags::all().map(|flag| flag.name));
    let meant = meant.map(|flag| format!("; did you mean --{flag}?")).unwrap_or_default();
    format!("flag provided but not defined: -{name}{meant}")
}

fn stray(arg: &str) -> ConfigError {
    let hint = match arg {
        "start" | "run" | "serve" | "server" | "up" => {
            "; `kvd` alone starts a member, and `kvd dev` a local cluster"
        }
        "get" | "put" | "set" | "del" | "delete" | "watch" | "status" | "member" | "backup" => {
            "; kvd is the server, and kvctl its client"
        }
        _ => "",
    };
    ConfigError::Invalid(format!("{arg:?} is not a valid flag{hint}"))
}
