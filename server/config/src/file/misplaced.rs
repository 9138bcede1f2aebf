//! Finds settings that protect a member, but stand where they have no effect: under a wrong or misspelt key, in a
//! section that a later one replaces, in a further document, or beside the file. The member then does not start, because
//! it would admit clients that its operator means to refuse.

use serde_json::Value;
use serde_saphyr::DuplicateKeyPolicy;

use super::{documents, invalid, keys, text_of, value_at};
use crate::ConfigError;
use crate::args::Given;
use crate::flags::{self, Flag, Kind};

/// The flags that protect: for clients, for members, and further endings by which a key means them. etcd had `ca-file`
/// until 3.3.
const PROTECTING: &[(&str, &str, &[&str])] = &[
    ("trusted-ca-file", "peer-trusted-ca-file", &["ca-file", "trusted-ca", "cacert"]),
    ("client-cert-auth", "peer-client-cert-auth", &["cert-auth"]),
    ("client-crl-file", "peer-crl-file", &["crl-file", "crl"]),
    ("client-cert-allowed-cn", "peer-cert-allowed-cn", &["allowed-cn"]),
    ("client-cert-allowed-hostname", "peer-cert-allowed-hostname", &["allowed-hostname"]),
    both("tls-min-version"),
    both("cipher-suites"),
    both("client-networks"),
    both("host-whitelist"),
    both("cors"),
    ("audit-log", "audit-log", &["audit-log-path", "audit-log-file"]),
    both("backup-key-file"),
];

/// A misspelt key may have one wrong letter among so many.
const LETTERS_PER_SLIP: usize = 6;

const fn both(flag: &'static str) -> (&'static str, &'static str, &'static [&'static str]) {
    (flag, flag, &[])
}

/// Checks all keys in the `text` of a file. `read` is the part that counts, and `given` has its values.
pub(super) fn check_file(text: &str, read: &Value, given: &Given) -> Result<(), ConfigError> {
    let policies = [DuplicateKeyPolicy::LastWins, DuplicateKeyPolicy::FirstWins];
    let all = policies.into_iter().flat_map(|policy| documents(text, policy, usize::MAX));
    all.flatten().try_for_each(|document| check_below(&document, &[], read, given))
}

/// Checks a flag or a variable, called `source`, which the file makes void. The file may give the flag another value.
pub(crate) fn check_beside(
    source: &str,
    flag: &Flag,
    value: &str,
    of_file: &Given,
) -> Result<(), ConfigError> {
    let protects =
        PROTECTING.iter().any(|(clients, peers, _)| [*clients, *peers].contains(&flag.name));
    if !protects || is_off(flag, value) || !is_off(flag, in_force(flag, of_file)) {
        return Ok(());
    }
    Err(refusal(&format!("{source} has no effect with a configuration file"), flag))
}

fn check_below(
    values: &Value,
    path: &[&str],
    read: &Value,
    given: &Given,
) -> Result<(), ConfigError> {
    for item in values.as_array().into_iter().flatten() {
        // Other programs take a list of flags.
        let flag = item.as_str().filter(|text| text.starts_with("--"));
        let flag = flag.map(|flag| Value::from_iter([(flag, "true")]));
        check_below(flag.as_ref().unwrap_or(item), path, read, given)?;
    }
    for (name, value) in values.as_object().into_iter().flatten() {
        // Without a blank after the colon, YAML takes the value for a part of the key.
        let joined = name.split_once([':', '=']).map(|(name, value)| (name, Value::from(value)));
        let (name, value) = joined.as_ref().map_or((name.as_str(), value), |it| (it.0, &it.1));
        let path = [path, &[name]].concat();
        if let Some(flag) = meant(&path).filter(|flag| is_lost(flag, &path, value, read, given)) {
            let key = path.join(".");
            let what =
                format!("the key {key:?} has no effect at its place in the configuration file");
            return Err(refusal(&what, flag));
        }
        check_below(value, &path, read, given)?;
    }
    Ok(())
}

/// Whether the value at `path` asks for a protection that the member would not have.
fn is_lost(flag: &Flag, path: &[&str], value: &Value, read: &Value, given: &Given) -> bool {
    let text = text_of(flag.kind, value).or_else(|| text_of(Kind::Text, value));
    if value.is_null() || text.as_ref().is_some_and(|text| is_off(flag, text)) {
        return false;
    }
    // The last of two equal keys wins, as in etcd, unless it turns the protection off.
    let is_at = |key: &&str| key.split('.').eq(path.iter().copied());
    if keys(flag).into_iter().filter(is_at).any(|key| value_at(read, key).is_some()) {
        return text.is_some() && is_off(flag, in_force(flag, given));
    }
    text.is_none_or(|text| text != in_force(flag, given))
}

/// The value that a flag has in effect. Naming the authorities is enough to demand certificates.
fn in_force<'a>(flag: &Flag, given: &'a Given) -> &'a str {
    let port = flag.name.strip_suffix("client-cert-auth");
    let is_implied = port.is_some_and(|port| given.has(&format!("{port}trusted-ca-file")));
    if is_implied { "true" } else { given.text(flag.name) }
}

fn is_off(flag: &Flag, value: &str) -> bool {
    let is_false = flag.kind == Kind::Bool && flags::parse_bool(value) == Some(false);
    is_false || value.is_empty() || value == flag.default
}

/// The protecting flag that the key at `path` stands for, however it is spelt.
fn meant(path: &[&str]) -> Option<&'static Flag> {
    // The keys of a discovery service name its CA, not the clients'.
    let key = letters(path.last().filter(|_| !path.iter().any(|it| it.starts_with("discovery")))?);
    // `tls-max-version` is no misspelt `tls-min-version`.
    let is_flag = flags::all().any(|flag| letters(flag.name) == key);
    let is_like = |name: &&str| {
        let name = letters(name);
        let slips = if is_flag { 0 } else { name.len() / LETTERS_PER_SLIP };
        key.ends_with(&name) || strsim::osa_distance(&key, &name) <= slips
    };
    let (clients, peers, _) = PROTECTING
        .iter()
        .find(|(clients, peers, endings)| [*clients, *peers].iter().chain(*endings).any(is_like))?;
    let is_of_peers = path.iter().any(|part| letters(part).contains("peer"));
    flags::find(if is_of_peers { peers } else { clients })
}

/// The letters and digits of a name, in lower case.
fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|it| it.to_ascii_lowercase()).collect()
}

fn refusal(what: &str, flag: &Flag) -> ConfigError {
    let key = keys(flag).concat();
    let place = match key.split_once('.') {
        Some((section, key)) => format!("{key} in the only section {section}"),
        None => format!("{key} at the top level"),
    };
    invalid(&format!(
        "{what}, so the member would lack this protection: set {place} of the file's first document, or remove the \
         setting"
    ))
}
