//! A value as YAML, text, JSON or hex, and the differences between two values; pure.

use std::fmt::Write as _;
use std::time::Duration;

use kvd_inspect::kubernetes::{self, Change, Object, Summary};
use kvd_inspect::text::{self, escape, is_printable};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use similar::{ChangeTag, TextDiff};

use crate::units;

/// The bytes of text that are made of a value. A browser takes long to lay out more.
const SHOWN_BYTES: usize = 128 << 10;
/// The bytes of a value in a table's cell.
const PREVIEW_BYTES: usize = 80;
/// The bytes in a line of hex, and the length of that line.
const HEX_BYTES: usize = 16;
const HEX_LINE_BYTES: usize = 4 * HEX_BYTES + 12;
/// Lines of differences that are shown.
const DIFF_LINES_MAX: usize = 500;
/// After this time, a comparison settles for more differences than the fewest.
const DIFF_TIME: Duration = Duration::from_millis(100);

/// How a value is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// Only for an object of Kubernetes.
    Yaml,
    Text,
    Json,
    Hex,
}

/// The text of a value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shown {
    pub(crate) text: String,
    /// Whether it is only the beginning.
    pub(crate) is_cut: bool,
}

impl Form {
    pub(crate) const NAMES: [(Self, &str); 4] =
        [(Self::Yaml, "YAML"), (Self::Text, "text"), (Self::Json, "JSON"), (Self::Hex, "hex")];

    /// The forms that a value can have, the best first.
    pub(crate) fn of(value: &[u8]) -> Vec<Self> {
        let is_text = |text: &str| text.chars().all(|it| is_printable(it) || "\n\r\t".contains(it));
        let is_json = matches!(value.trim_ascii_start().first(), Some(b'{' | b'['))
            && serde_json::from_slice::<IgnoredAny>(value).is_ok();
        let plain: &[Self] = match is_json {
            true => &[Self::Json, Self::Text, Self::Hex],
            false if str::from_utf8(value).is_ok_and(is_text) => &[Self::Text, Self::Hex],
            false => &[Self::Hex, Self::Text],
        };
        Object::decode(value, true).map(|_| Self::Yaml).iter().chain(plain).copied().collect()
    }

    pub(crate) fn show(self, value: &[u8]) -> Shown {
        let text = |bytes: &[u8]| {
            let shown = units::start(bytes, SHOWN_BYTES);
            Shown { text: escape(shown, &['\n', '\t']), is_cut: shown.len() < bytes.len() }
        };
        match self {
            Self::Yaml => {
                text(Object::decode(value, true).map(|it| it.yaml()).unwrap_or_default().as_bytes())
            }
            Self::Text => text(value),
            Self::Json => text(&indented(value)),
            Self::Hex => {
                let lines = SHOWN_BYTES / HEX_LINE_BYTES;
                let text = value.chunks(HEX_BYTES).take(lines).enumerate().map(hex_line).collect();
                Shown { text, is_cut: value.len() > lines * HEX_BYTES }
            }
        }
    }
}

fn hex_line((number, bytes): (usize, &[u8])) -> String {
    let mut hex = String::new();
    for byte in bytes {
        write!(hex, "{byte:02x} ").expect("writing to a string does not fail");
    }
    let letter = |byte: &u8| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' };
    let letters: String = bytes.iter().map(letter).collect();
    format!("{:08x}  {hex:width$} {letters}\n", number * HEX_BYTES, width = 3 * HEX_BYTES)
}

/// JSON with one item on each line, a little beyond what is shown. A parser would change the order of fields, repeated
/// fields and long numbers.
fn indented(json: &[u8]) -> Vec<u8> {
    let (mut text, mut depth, mut in_string, mut is_escaped) = (Vec::new(), 0_usize, false, false);
    let mut before = b' ';
    for &byte in json {
        if text.len() > SHOWN_BYTES {
            break;
        }
        if in_string {
            (in_string, is_escaped) = (is_escaped || byte != b'"', !is_escaped && byte == b'\\');
        } else if byte.is_ascii_whitespace() {
            continue;
        } else {
            let (has_opened, closes) = (b"{[".contains(&before), b"}]".contains(&byte));
            depth = (depth + usize::from(has_opened)).saturating_sub(usize::from(closes));
            if has_opened != closes || before == b',' {
                text.push(b'\n');
                text.resize(text.len() + 2 * depth, b' ');
            } else if before == b':' {
                text.push(b' ');
            }
            (in_string, before) = (byte == b'"', byte);
        }
        text.push(byte);
    }
    text
}

/// Whether a key has one of Kubernetes' secrets, whatever the API server's `--etcd-prefix` is, or a copy of one.
pub(crate) fn is_secret(key: &[u8], value: &[u8]) -> bool {
    const DIRECTORY: &[u8] = b"/secrets/";
    key.starts_with(&DIRECTORY[1..])
        || key.windows(DIRECTORY.len()).any(|part| part == DIRECTORY)
        || Summary::of(value).is_some_and(|object| object.kind == "Secret")
}

/// A value on one short line.
pub(crate) fn preview(key: &[u8], value: &[u8]) -> String {
    // Live changes are too many to parse each value, and of an encoded object only the name is shown.
    if is_secret(key, b"") && !value.is_empty() {
        return "(hidden)".to_owned();
    }
    let name = kubernetes::name(value);
    let whole = name.as_ref().map_or(value, String::as_bytes);
    let shown = units::start(whole, PREVIEW_BYTES);
    text::key(shown) + if shown.len() < whole.len() { "…" } else { "" }
}

/// The lines in which two values differ, with their neighbours.
pub(crate) fn differences(form: Form, old: &[u8], new: &[u8]) -> Value {
    if let (Form::Yaml, Some(was), Some(is)) =
        (form, Object::decode(old, true), Object::decode(new, true))
    {
        return by_field(&was, &is, old == new);
    }
    // Indenting is right only for JSON.
    let form = if Form::of(old).contains(&form) { form } else { Form::Text };
    let (is_equal, old, new) = (old == new, form.show(old), form.show(new));
    let diff = TextDiff::configure().timeout(DIFF_TIME).diff_lines(&old.text, &new.text);
    let mut lines = Vec::new();
    for group in diff.grouped_ops(3) {
        lines.extend((!lines.is_empty()).then_some(("gap", "")));
        let changes = group.iter().flat_map(|operation| diff.iter_changes(operation));
        lines.extend(changes.map(|change| {
            let kind = match change.tag() {
                ChangeTag::Equal => "same",
                ChangeTag::Delete => "del",
                ChangeTag::Insert => "ins",
            };
            (kind, change.value().trim_end_matches('\n'))
        }));
    }
    let is_cut = !is_equal && (old.is_cut || new.is_cut || lines.len() > DIFF_LINES_MAX);
    lines.truncate(DIFF_LINES_MAX);
    json!({ "lines": lines, "is_cut": is_cut, "is_equal": is_equal })
}

fn by_field(old: &Object, new: &Object, is_equal: bool) -> Value {
    let mut lines = Vec::new();
    for Change { path, old, new } in Object::changes(Some(old), Some(new)) {
        for (kind, value) in [("del", old), ("ins", new)] {
            lines.extend(value.map(|value| (kind, units::name(&format!("{path}: {value}")))));
        }
    }
    let is_cut = lines.len() > DIFF_LINES_MAX || lines.iter().any(|(_, line)| line.ends_with('…'));
    lines.truncate(DIFF_LINES_MAX);
    json!({ "lines": lines, "is_cut": is_cut, "is_equal": is_equal })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_its_order_and_its_digits() {
        let json = br#" {"z" :[1.10,{}, [ ]],"z":"a\\","s":"{\",: "}"#;
        assert_eq!(Form::of(json)[0], Form::Json);
        let lines = [
            "{",
            r#"  "z": ["#,
            "    1.10,",
            "    {},",
            "    []",
            "  ],",
            r#"  "z": "a\\","#,
            r#"  "s": "{\",: ""#,
            "}",
        ];
        assert_eq!(Form::Json.show(json).text, lines.join("\n"));
    }

    #[test]
    fn any_value_has_a_bounded_text() {
        let nested = [b"[".repeat(500_000), b"]".repeat(500_000)].concat();
        for value in [nested, vec![0xff; 1 << 20], vec![b'a'; 1 << 20]] {
            for form in Form::of(&value) {
                let shown = form.show(&value);
                assert!(shown.is_cut && shown.text.len() <= 4 * SHOWN_BYTES, "{form:?}");
            }
        }
        assert_eq!(Form::of(b"\xff"), [Form::Hex, Form::Text]);
        assert_eq!(Form::Hex.show(b"a\xff").text, format!("00000000  {:48} a.\n", "61 ff"));
    }

    #[test]
    fn a_difference_beyond_the_shown_text_is_not_denied() {
        let long = |last: u8| [vec![b'a'; 1 << 20], vec![last]].concat();
        let found = differences(Form::Text, &long(b'1'), &long(b'2'));
        assert_eq!(found, json!({ "lines": [], "is_cut": true, "is_equal": false }));
        let found = differences(Form::Text, b"a\nb\n", b"a\nc\n");
        assert_eq!(found["lines"], json!([["same", "a"], ["del", "b"], ["ins", "c"]]));
    }

    #[test]
    fn secrets_have_no_preview() {
        for key in ["/registry/secrets/a/b", "/own/prefix/secrets/a/b", "secrets/a"] {
            assert_eq!(preview(key.as_bytes(), b"password"), "(hidden)");
        }
        assert_eq!(preview(b"/registry/pods/a/secrets", b"a\nb"), "a\\nb");
    }
}
