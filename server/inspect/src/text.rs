//! Keys, names and sizes as text for people. Bytes that cannot be printed get the escapes of Go's `%q`, as in etcdctl.

use std::fmt::Write;

use kvd_proto::insight::Client;

/// A key, on one line.
#[must_use]
pub fn key(key: &[u8]) -> String {
    escape(key, &[])
}

/// A key, on one line, so that different keys look different: backslashes are doubled, and blanks at either end of a part
/// of its path, combining accents and invisible joiners are escaped.
#[must_use]
pub fn distinct(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        let mut characters = chunk.valid().chars().peekable();
        let mut before = None;
        while let Some(character) = characters.next() {
            let is_edge = |neighbour: Option<char>| matches!(neighbour, None | Some('/' | ' '));
            match character {
                ' ' if is_edge(before) || is_edge(characters.peek().copied()) => {
                    push_hex(&mut text, b' ')
                }
                '\u{300}'..='\u{36f}' | '\u{200c}' | '\u{200d}' | '\u{fe00}'..='\u{fe0f}' => {
                    text += &format!("\\u{:04x}", u32::from(character));
                }
                '"' => text.push('"'),
                _ => push_quoted(&mut text, character),
            }
            before = Some(character);
        }
        chunk.invalid().iter().for_each(|byte| push_hex(&mut text, *byte));
    }
    text
}

/// A client, on one line: `alice (certificate web, 10.0.0.7)`, without the parts that it lacks. `local` is a client
/// that has none of them, such as one at a Unix socket.
#[must_use]
pub fn client(client: &Client) -> String {
    let Client { user, certificate, address } = client;
    // The user is often taken from the certificate.
    let has_own_name = !certificate.is_empty() && certificate != user;
    let certificate = has_own_name.then(|| format!("certificate {certificate}"));
    let parts = [user, &certificate.unwrap_or_default(), address].map(|part| key(part.as_bytes()));
    match &Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty()))[..] {
        [] => "local".to_owned(),
        [only] => only.clone(),
        [first, rest @ ..] => format!("{first} ({})", rest.join(", ")),
    }
}

/// A size for people: two digits and the unit, with steps of 1000.
#[must_use]
pub fn size(bytes: i64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    let bytes = u64::try_from(bytes).unwrap_or(0);
    if bytes < 1000 {
        return format!("{bytes} B");
    }
    let mut unit_bytes = 1000_u128;
    let mut at = 0;
    while u128::from(bytes) >= unit_bytes * 1000 && at + 1 < UNITS.len() {
        unit_bytes *= 1000;
        at += 1;
    }
    let tenths = (u128::from(bytes) * 10 + unit_bytes / 2) / unit_bytes;
    if tenths < 100 {
        return format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[at]);
    }
    // Rounded twice, to tenths and then to integers, half to even, like the library that etcdctl uses.
    let whole = match tenths % 10 {
        0..5 => tenths / 10,
        5 => tenths / 10 + tenths / 10 % 2,
        _ => tenths / 10 + 1,
    };
    format!("{whole} {}", UNITS[at])
}

/// Quotes the bytes, with escapes for characters that are not printable.
#[must_use]
pub fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_quoted(&mut quoted, character);
        }
        for byte in chunk.invalid() {
            push_hex(&mut quoted, *byte);
        }
    }
    quoted.push('"');
    quoted
}

/// Escapes characters that cannot be printed, except those in `kept`. Quotes and backslashes stay as they are.
#[must_use]
pub fn escape(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if matches!(character, '"' | '\\') || kept.contains(&character) {
                text.push(character);
            } else {
                push_quoted(&mut text, character);
            }
        }
        chunk.invalid().iter().for_each(|byte| push_hex(&mut text, *byte));
    }
    text
}

/// Every byte as `\xNN`: etcdctl's `--hex`.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let mut hex = String::with_capacity(4 * bytes.len());
    for byte in bytes {
        push_hex(&mut hex, *byte);
    }
    hex
}

/// Adds a character as [`quote`] writes it.
fn push_quoted(quoted: &mut String, character: char) {
    match character {
        '"' => quoted.push_str("\\\""),
        '\\' => quoted.push_str("\\\\"),
        '\u{7}' => quoted.push_str("\\a"),
        '\u{8}' => quoted.push_str("\\b"),
        '\u{c}' => quoted.push_str("\\f"),
        '\n' => quoted.push_str("\\n"),
        '\r' => quoted.push_str("\\r"),
        '\t' => quoted.push_str("\\t"),
        '\u{b}' => quoted.push_str("\\v"),
        _ if is_printable(character) => quoted.push(character),
        _ => {
            let value = u32::from(character);
            let written = match value {
                0..0x80 => write!(quoted, "\\x{value:02x}"),
                0x80..0x10000 => write!(quoted, "\\u{value:04x}"),
                _ => write!(quoted, "\\U{value:08x}"),
            };
            written.expect("writing to a string does not fail");
        }
    }
}

/// The standard library agrees with Go on which characters are printable, except for combining marks: it escapes them
/// only at the beginning of a string.
#[must_use]
pub fn is_printable(character: char) -> bool {
    match character.is_ascii() {
        true => !character.is_ascii_control(),
        false => format!("a{character}").escape_debug().count() == 2,
    }
}

/// Adds a byte as `\xNN`.
fn push_hex(text: &mut String, byte: u8) {
    write!(text, "\\x{byte:02x}").expect("writing to a string does not fail");
}

/// A longer time, from milliseconds.
#[must_use]
pub fn span(millis: u64) -> String {
    match millis.saturating_add(500) / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// A date and a time in UTC, from milliseconds since 1970.
#[must_use]
pub fn date(millis: u64) -> String {
    /// The last second of the year 9999. Later times cannot be formatted.
    const SECONDS_MAX: u64 = 253_402_300_799;
    let time =
        std::time::UNIX_EPOCH + std::time::Duration::from_secs(SECONDS_MAX.min(millis / 1000));
    humantime::format_rfc3339_seconds(time).to_string().replace('T', " ").replace('Z', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_keys_look_different() {
        let keys: [&[u8]; 7] =
            [b"\xff", b"\\xff", b"a b", b"a ", b" /a  b", "é".as_bytes(), "e\u{301}".as_bytes()];
        let expected = [r"\xff", r"\\xff", "a b", r"a\x20", r"\x20/a\x20\x20b", "é", r"e\u0301"];
        assert_eq!(keys.map(distinct), expected);
    }

    #[test]
    fn quotes_as_go_does() {
        assert_eq!(quote(b"\x80\x01\"\\x'\n"), r#""\x80\x01\"\\x'\n""#);
        assert_eq!(
            quote("é\u{301}\u{a0}\u{200b}\u{7f}世".as_bytes()),
            "\"é\u{301}\\u00a0\\u200b\\x7f世\""
        );
        assert_eq!(hex(b"a "), r"\x61\x20");
    }

    #[test]
    fn sizes_have_two_digits() {
        let sizes = [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (8192, "8.2 kB"),
            (20480, "20 kB"),
            (24576, "25 kB"),
            (2_147_483_648, "2.1 GB"),
            (i64::MAX, "9.2 EB"),
            (-1, "0 B"),
        ];
        for (bytes, text) in sizes {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn a_client_is_named_by_what_it_has() {
        for (parts, label) in [
            (["alice", "web", "10.0.0.7"], "alice (certificate web, 10.0.0.7)"),
            (["alice", "alice", "10.0.0.7"], "alice (10.0.0.7)"),
            (["", "web", "::1"], "certificate web (::1)"),
            (["", "", "10.0.0.7"], "10.0.0.7"),
            (["a\n\x1b[2J", "\u{202e}", ""], "a\\n\\x1b[2J (certificate \\u202e)"),
            (["", "", ""], "local"),
        ] {
            let [user, certificate, address] = parts.map(str::to_owned);
            assert_eq!(client(&Client { user, certificate, address }), label);
        }
    }
}
