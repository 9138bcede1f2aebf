//! Flags set by environment variables: `ETCD_` or `KVD_`, and the flag's name in capitals.

use super::ConfigError;
use super::args::Given;
use super::flags::{self, Flag};
use super::nearest::nearest;

/// Prefix of etcd's variables.
const ETCD: &str = "ETCD_";

/// Prefix for operators who run both etcd and kvd on a host.
const KVD: &str = "KVD_";

/// If this variable is set, the process stops when its standard input closes, because the process that started it has
/// ended.
pub const EXIT_WITH_STDIN: &str = "KVD_EXIT_WITH_STDIN";

/// The flag that a variable sets.
pub(crate) fn flag_of(variable: &str) -> Option<&'static Flag> {
    let name = variable.strip_prefix(ETCD).or_else(|| variable.strip_prefix(KVD))?;
    flags::all().find(|flag| flags::env_name(flag) == name)
}

/// The configuration file that the environment names. `KVD_CONFIG_FILE` takes precedence.
pub(crate) fn config_file(environment: &[(String, String)]) -> Option<&str> {
    let named = |prefix: &str| {
        let is_it = |name: &str| name.strip_prefix(prefix) == Some("CONFIG_FILE");
        environment.iter().find(|(name, path)| is_it(name) && !path.is_empty())
    };
    named(KVD).or_else(|| named(ETCD)).map(|(_, path)| path.as_str())
}

/// Adds the values from the environment, and returns the names of unknown variables. As in etcd, a flag set both by a
/// variable and on the command line is refused.
pub(crate) fn read(
    environment: Vec<(String, String)>,
    given: &mut Given,
) -> Result<Vec<String>, ConfigError> {
    let mut unknown = Vec::new();
    for (name, value) in environment {
        let Some(flag) = flag_of(&name) else {
            if (name.starts_with(ETCD) || name.starts_with(KVD)) && name != EXIT_WITH_STDIN {
                unknown.push(with_nearest(&name));
            }
            continue;
        };
        if value.is_empty() {
            continue;
        }
        if flag.name == "version" {
            // Container images put their own version there.
            unknown.push(name);
            continue;
        }
        if given.names(flag) {
            return Err(ConfigError::Invalid(format!(
                "conflicting environment variable {name:?} is shadowed by corresponding command-line \
                 flag (either unset environment variable or disable flag)"
            )));
        }
        let value = flags::units::plain(flag, value);
        if let Some(complaint) = flag.kind.complaint(&value) {
            return Err(ConfigError::Invalid(format!(
                "invalid value {value:?} for {name}: {complaint}"
            )));
        }
        given.set(flag, value);
    }
    Ok(unknown)
}

/// A variable's name, with the one that was probably meant. The value is left out, because it may be a secret.
fn with_nearest(variable: &str) -> String {
    let Some((prefix, name)) = variable.split_once('_') else { return variable.to_owned() };
    let known: Vec<String> = flags::all().map(flags::env_name).collect();
    match nearest(name, known.iter().map(String::as_str)) {
        Some(meant) => format!("{variable} (did you mean {prefix}_{meant}?)"),
        None => variable.to_owned(),
    }
}
