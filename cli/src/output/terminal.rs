//! Keys, values and names as a terminal shows them. Bytes that a terminal would obey instead of show are escaped, and
//! objects of Kubernetes are named, because their encoding is not readable.
//!
//! All output passes [`stdout`] or [`stderr`], so no command can send an escape sequence by mistake. Only the code that
//! composes a text knows which line breaks are its own, so it passes foreign text through [`inline`] or [`key`].

use std::borrow::Cow;
use std::io::{self, IsTerminal as _};
use std::sync::LazyLock;

use kvd_inspect::kubernetes;
pub(crate) use kvd_inspect::text::key;

use super::size;
use crate::compat::name::Name;
use crate::compat::quote::{escape, is_printable};

static IS_STDOUT_A_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// Bytes for stdout. In place of etcdctl they stay unchanged, because scripts read binary values through the terminal of
/// `kubectl exec -t`.
pub(super) fn stdout(called: Name, bytes: &[u8]) -> Cow<'_, [u8]> {
    match *IS_STDOUT_A_TERMINAL && !called.is_etcds() {
        true => escape(bytes, &['\n', '\t']).into_bytes().into(),
        false => bytes.into(),
    }
}

/// A line for stderr. It is always escaped, because stderr often goes to a log.
pub(crate) fn stderr(line: &str) -> String {
    escape(line.as_bytes(), &['\t'])
}

/// A name, a URL or an error text within a line of stdout. It is escaped for a terminal, and unchanged for a program.
pub(crate) fn inline(text: impl AsRef<[u8]>) -> String {
    match *IS_STDOUT_A_TERMINAL {
        true => key(text.as_ref()),
        false => String::from_utf8_lossy(text.as_ref()).into_owned(),
    }
}

/// JSON for stdout. For a terminal, its strings have JSON's escapes for all characters that cannot be printed.
pub(crate) fn json(json: String) -> String {
    if *IS_STDOUT_A_TERMINAL { escape_json(&json, |it| !is_printable(it)) } else { json }
}

/// Writes the chosen characters as `\uNNNN`. Line breaks stay, because JSON has them only between values.
pub(super) fn escape_json(json: &str, is_chosen: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        if character == '\n' || !is_chosen(character) {
            text.push(character);
        } else {
            let mut units = [0; 2];
            let units = character.encode_utf16(&mut units).iter();
            text.extend(units.map(|unit| format!("\\u{unit:04x}")));
        }
    }
    text
}

/// A value, which may have several lines.
pub(crate) fn value(value: &[u8]) -> String {
    match kubernetes::name(value) {
        Some(name) => {
            let bytes = i64::try_from(value.len()).unwrap_or(i64::MAX);
            format!("{}, {}", escape(name.as_bytes(), &[]), size(bytes))
        }
        None => escape(value, &['\n', '\t']),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_no_commands() {
        assert_eq!(
            value(b"a\x1b[2J\r\n\t\"b\\\x9b \xc2\x9b\xc3\xa9"),
            "a\\x1b[2J\\r\n\t\"b\\\\x9b \\u009b\u{e9}"
        );
        assert_eq!(key(b"a\nb"), "a\\nb");
        assert_eq!(stderr("a\n\tb\u{202e}"), "a\\n\tb\\u202e");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!({ "é": "\u{7f}\u{202e}\u{e0001}\n" });
        let text = escape_json(&format!("{value}\n"), |it| !is_printable(it));
        assert_eq!(text, "{\"é\":\"\\u007f\\u202e\\udb40\\udc01\\n\"}\n");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), value);
    }
}
