//! The file of `--config-file`: YAML with etcd's keys, where times are in nanoseconds. As in etcd, keys are matched in
//! any case, the last of two equal keys wins, and only the first document is read.

mod misplaced;

use std::borrow::Cow;

use serde_json::{Number, Value};
use serde_saphyr::DuplicateKeyPolicy;

pub(crate) use self::misplaced::check_beside;
use super::ConfigError;
use super::args::Given;
use super::flags::{self, Flag, Kind, Role};
use super::nearest::nearest;

/// Flags whose key differs from their name, with the path of the key.
const NESTED: &[(&str, &str)] = &[
    ("auto-tls", "client-transport-security.auto-tls"),
    ("cert-file", "client-transport-security.cert-file"),
    ("client-cert-allowed-cn", "client-transport-security.allowed-cn"),
    ("client-cert-allowed-hostname", "client-transport-security.allowed-hostname"),
    ("client-cert-auth", "client-transport-security.client-cert-auth"),
    ("client-cert-file", "client-transport-security.client-cert-file"),
    ("client-key-file", "client-transport-security.client-key-file"),
    ("discovery-cacert", "discovery-config.client.secure.cacert"),
    ("discovery-cert", "discovery-config.client.secure.cert"),
    ("discovery-dial-timeout", "discovery-config.client.dial-timeout"),
    ("discovery-endpoints", "discovery-config.client.endpoints"),
    (
        "discovery-insecure-skip-tls-verify",
        "discovery-config.client.secure.insecure-skip-tls-verify",
    ),
    ("discovery-insecure-transport", "discovery-config.client.secure.insecure-transport"),
    ("discovery-keepalive-time", "discovery-config.client.keepalive-time"),
    ("discovery-keepalive-timeout", "discovery-config.client.keepalive-timeout"),
    ("discovery-key", "discovery-config.client.secure.key"),
    ("discovery-password", "discovery-config.client.auth.password"),
    ("discovery-request-timeout", "discovery-config.client.request-timeout"),
    ("discovery-token", "discovery-config.token"),
    ("discovery-user", "discovery-config.client.auth.username"),
    ("experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries"),
    ("experimental-snapshot-catchup-entries", "experimental-snapshot-catchup-entries"),
    ("key-file", "client-transport-security.key-file"),
    ("peer-auto-tls", "peer-transport-security.auto-tls"),
    ("peer-cert-allowed-cn", "peer-transport-security.allowed-cn"),
    ("peer-cert-allowed-hostname", "peer-transport-security.allowed-hostname"),
    ("peer-cert-file", "peer-transport-security.cert-file"),
    ("peer-client-cert-auth", "peer-transport-security.client-cert-auth"),
    ("peer-client-cert-file", "peer-transport-security.client-cert-file"),
    ("peer-client-key-file", "peer-transport-security.client-key-file"),
    ("peer-key-file", "peer-transport-security.key-file"),
    ("peer-skip-client-san-verification", "peer-transport-security.skip-client-san-verification"),
    ("peer-trusted-ca-file", "peer-transport-security.trusted-ca-file"),
    ("socket-reuse-address", "socket-options.reuse-address"),
    ("socket-reuse-port", "socket-options.reuse-port"),
    ("trusted-ca-file", "client-transport-security.trusted-ca-file"),
];

/// Flags that have no key in files.
const ABSENT: &[&str] = &["config-file", "raft-read-timeout", "raft-write-timeout", "version"];

/// Parses a file. Returns the values, and the keys that belong to no flag.
pub(crate) fn read(bytes: &[u8]) -> Result<(Given, Vec<String>), ConfigError> {
    let text = text(bytes)?;
    let values = documents(&text, DuplicateKeyPolicy::LastWins, 1).pop().transpose();
    let values = values.map_err(|error| invalid(&format!("error converting YAML: {error}")))?;
    let values = values.unwrap_or(Value::Null);
    if !values.is_object() && !values.is_null() {
        return Err(invalid("the configuration file holds no keys"));
    }
    let mut given = Given::default();
    let mut known = Vec::new();
    for flag in flags::all().filter(stands_in_files) {
        for key in keys(flag) {
            known.push(key);
            let Some(value) = value_at(&values, key) else { continue };
            let value = match (flag.name, value, text_of(flag.kind, value)) {
                // YAML 1.1 reads the word `off` as a boolean.
                ("proxy", Value::Bool(on), _) => (if *on { "on" } else { "off" }).to_owned(),
                (_, _, Some(value)) => value,
                // etcd ignores the keys of older releases, whatever their values.
                (_, _, None) if matches!(flag.role, Role::Moot(_)) => continue,
                (_, value, None) => {
                    let wanted = wanted(flag);
                    return Err(invalid(&format!(
                        "invalid value {value} for key {key}: expected {wanted}"
                    )));
                }
            };
            if value.is_empty() {
                continue;
            }
            let value = flags::units::plain(flag, value);
            if let Some(complaint) = flag.kind.complaint(&value) {
                return Err(invalid(&format!(
                    "invalid value {value:?} for key {key}: {complaint}"
                )));
            }
            given.set(flag, value);
        }
    }
    misplaced::check_file(&text, &values, &given)?;
    let mut unknown = Vec::new();
    find_unknown(&values, "", &known, &mut unknown);
    Ok((given, unknown))
}

fn invalid(message: &str) -> ConfigError {
    ConfigError::Invalid(message.to_owned())
}

fn stands_in_files(flag: &&Flag) -> bool {
    flag.role != Role::Ignored && !ABSENT.contains(&flag.name)
}

/// The keys of a flag.
fn keys(flag: &Flag) -> Vec<&'static str> {
    let nested: Vec<&str> =
        NESTED.iter().filter(|(name, _)| *name == flag.name).map(|(_, key)| *key).collect();
    if nested.is_empty() { vec![flag.name] } else { nested }
}

/// Decodes a file in UTF-8, or in UTF-16 as Windows saves it.
fn text(bytes: &[u8]) -> Result<Cow<'_, str>, ConfigError> {
    let pairs = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| unit([pair[0], *pair.get(1).unwrap_or(&0)]));
        char::decode_utf16(units).collect::<Result<String, _>>().ok().map(Cow::Owned)
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => pairs(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => pairs(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => std::str::from_utf8(rest).ok().map(Cow::Borrowed),
        _ => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
    };
    text.ok_or_else(|| invalid("the configuration file is no text in UTF-8 or UTF-16"))
}

/// Parses at most `most` YAML documents. An error is the last item.
fn documents(
    text: &str,
    duplicate_keys: DuplicateKeyPolicy,
    most: usize,
) -> Vec<Result<Value, serde_saphyr::Error>> {
    let options = serde_saphyr::options! {
        duplicate_keys: duplicate_keys,
        legacy_octal_numbers: true,
        with_snippet: false,
    };
    let (mut text, mut documents) = (text.as_bytes(), Vec::new());
    for document in serde_saphyr::read_with_options(&mut text, options).take(most) {
        let is_last = Result::is_err(&document);
        documents.push(document);
        if is_last {
            break;
        }
    }
    documents
}

/// The value of a key whose parts are separated by dots, unless it is null.
fn value_at<'a>(values: &'a Value, key: &str) -> Option<&'a Value> {
    key.split('.').try_fold(values, member).filter(|value| !value.is_null())
}

/// The value of a key in any case. An exact match wins.
fn member<'a>(values: &'a Value, key: &str) -> Option<&'a Value> {
    let values = values.as_object()?;
    let alike = || values.iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
    values.get(key).or_else(|| alike().map(|(_, value)| value))
}

/// Adds the keys below `path` that belong to no flag, each with the nearest known key.
fn find_unknown(values: &Value, path: &str, known: &[&str], unknown: &mut Vec<String>) {
    for (name, value) in values.as_object().into_iter().flatten() {
        let key = format!("{path}{}", name.to_ascii_lowercase());
        let below = format!("{key}.");
        if known.contains(&key.as_str()) {
            continue;
        }
        if known.iter().any(|known| known.starts_with(&below)) {
            find_unknown(value, &below, known, unknown);
            continue;
        }
        // Operators often write the name of the flag instead of the key.
        let of_flag = NESTED.iter().find(|(flag, _)| *flag == key).map(|(_, key)| *key);
        let meant = of_flag.or_else(|| nearest(&key, known.iter().copied()));
        let meant = meant.map(|known| format!(" (did you mean {known}?)")).unwrap_or_default();
        unknown.push(format!("{path}{name}{meant}"));
    }
}

/// The kind of value that a flag's key needs, for an error message.
fn wanted(flag: &Flag) -> &'static str {
    match flag.kind {
        Kind::Bool => "true or false, without quotes",
        Kind::Uint | Kind::Uint32 | Kind::Int => "a whole number, without quotes",
        Kind::Duration => "a number of nanoseconds, without quotes",
        Kind::Text => "a text; numbers need quotes to be one",
        Kind::Urls => "URLs in one text, separated by commas",
    }
}

/// The value as it would be written on the command line; `None` if it is of another kind.
fn text_of(kind: Kind, value: &Value) -> Option<String> {
    match (kind, value) {
        (Kind::Text | Kind::Urls, Value::String(text)) => Some(text.clone()),
        (Kind::Text, Value::Array(items)) => {
            let texts: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            texts.map(|texts| texts.join(","))
        }
        // A number with a unit.
        (Kind::Uint | Kind::Int | Kind::Duration, Value::String(text))
            if text.starts_with(|it: char| it.is_ascii_digit())
                && text.ends_with(char::is_alphabetic) =>
        {
            Some(text.clone())
        }
        (Kind::Bool, Value::Bool(value)) => Some(value.to_string()),
        (Kind::Uint | Kind::Uint32 | Kind::Int, Value::Number(number)) => whole(number),
        (Kind::Duration, Value::Number(number)) => {
            whole(number).map(|nanoseconds| format!("{nanoseconds}ns"))
        }
        _ => None,
    }
}

/// A whole number, also as Helm writes large ones: `8.589934592e+09`.
fn whole(number: &Number) -> Option<String> {
    if number.is_f64() {
        let number = number.as_f64().filter(|number| number.fract() == 0.0)?;
        return Some(format!("{number:.0}"));
    }
    Some(number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(text: &str) -> Given {
        read(text.as_bytes()).unwrap_or_else(|error| panic!("{text}: {error}")).0
    }

    fn quota(text: &str) -> String {
        given(text).text("quota-backend-bytes").to_owned()
    }

    /// The expected values are those of etcd 3.6.14.
    #[test]
    fn numbers_and_keys_are_read_as_etcd_reads_them() {
        for written in ["8.589934592e+09", "8589934592", "8_589_934_592", "0x200000000"] {
            assert_eq!(quota(&format!("quota-backend-bytes: {written}")), "8589934592");
        }
        assert_eq!(quota("quota-backend-bytes: 4e9"), "4000000000");
        assert_eq!(quota("Quota-Backend-BYTES: 7"), "7");
        assert_eq!(quota("quota-backend-bytes: 1\nquota-backend-bytes: 2"), "2", "the last one");
        assert_eq!(quota("quota-backend-bytes: 1\n---\nquota-backend-bytes: 2"), "1");
        assert_eq!(quota("---\nx: &a {quota-backend-bytes: 5}\n<<: *a"), "5");
        assert!(!given("strict-reconfig-check: no").bool("strict-reconfig-check"));
        assert_eq!(quota("quota-backend-bytes:"), "0", "the default");
        assert_eq!(given("{\"name\": \"json\"}").text("name"), "json");
        assert!(!given("").has("name"));
    }

    #[test]
    fn no_key_is_taken_for_a_misspelt_protection() {
        // These stop the start in any case.
        let is_old = |flag: &Flag| ["ca-file", "peer-ca-file"].contains(&flag.name);
        for flag in flags::all().filter(stands_in_files).filter(|flag| !is_old(flag)) {
            let value = match flag.kind {
                Kind::Bool => "true",
                Kind::Text => "text",
                Kind::Urls => "'http://a:1'",
                Kind::Uint | Kind::Uint32 | Kind::Int | Kind::Duration => "7",
            };
            for key in keys(flag) {
                let nest = |inner, part| format!("{{{part}: {inner}}}");
                assert!(given(&key.rsplit('.').fold(value.to_owned(), nest)).names(flag), "{key}");
            }
        }
    }

    #[test]
    fn a_file_may_come_from_windows() {
        let text = "name: \"\u{fc}\"\r\n";
        let units = |bytes: fn(u16) -> [u8; 2]| {
            "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(bytes).collect::<Vec<_>>()
        };
        let saved = [
            text.into(),
            format!("\u{feff}{text}").into_bytes(),
            units(u16::to_le_bytes),
            units(u16::to_be_bytes),
        ];
        for bytes in saved {
            assert_eq!(read(&bytes).unwrap().0.text("name"), "\u{fc}", "{bytes:x?}");
        }
        assert!(read(b"name: \xfc").unwrap_err().to_string().contains("UTF-8"));
    }

    #[test]
    fn what_a_file_says_wrongly_is_named() {
        let error = |text: &str| read(text.as_bytes()).unwrap_err().to_string();
        assert!(error("name: [").starts_with("error converting YAML: "));
        assert_eq!(error("name: [").lines().count(), 1, "{}", error("name: ["));
        assert!(error("- a").contains("no keys"));
        let cases = [
            ("watch-progress-notify-interval: soon", "a number of nanoseconds"),
            ("strict-reconfig-check: maybe", "expected true or false"),
            ("quota-backend-bytes: \"4\"", "expected a whole number, without quotes"),
            ("quota-backend-bytes: 1.5", "expected a whole number"),
            ("name: 12", "numbers need quotes"),
            ("election-timeout: -1", "key election-timeout: parse error"),
            ("listen-peer-urls: ftp://a:1", "URL scheme must be http"),
        ];
        for (text, says) in cases {
            assert!(error(text).contains(says), "{text}: {}", error(text));
        }
    }

    #[test]
    fn unknown_keys_are_named_with_the_one_that_was_meant() {
        let unknown = |text: &str| read(text.as_bytes()).unwrap().1;
        assert_eq!(
            unknown("quota-backend-byte: 1"),
            ["quota-backend-byte (did you mean quota-backend-bytes?)"]
        );
        let nested = "peer-transport-security: {cert-file: a, cert-fle: b}\ncert-file: c";
        let named = unknown(nested).join("; ");
        assert!(named.contains("client-transport-security.cert-file?"), "{named}");
        assert!(named.contains("peer-transport-security.cert-fle"), "{named}");
        let old = "proxy: off\nenable-v2: 'true'\nproxy-failure-wait: '5000'";
        assert_eq!(given(old).text("proxy"), "off");
        assert!(unknown("client-transport-security:\ncors:\ndiscovery-fallback: proxy").is_empty());
    }
}
