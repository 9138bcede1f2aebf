//! Formats and parses bytes like Go programs: `%q`, `%x` and base64.

use base64::prelude::{BASE64_STANDARD, Engine as _};
pub(crate) use kvd_inspect::text::{escape, hex, is_printable, quote};

/// Base64 with padding, as JSON carries bytes.
pub(crate) fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// Resolves the escapes of a string between double quotes. `None` if an escape is unknown.
pub(crate) fn unquote(quoted: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(quoted.len());
    let mut rest = quoted;
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        if byte != b'\\' {
            bytes.push(byte);
            continue;
        }
        let (&escape, after) = rest.split_first()?;
        rest = after;
        let simple = match escape {
            b'a' => 0x07,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b,
            b'\\' | b'"' => escape,
            _ => {
                rest = unquote_number(escape, rest, &mut bytes)?;
                continue;
            }
        };
        bytes.push(simple);
    }
    Some(bytes)
}

/// `\xNN` and `\NNN` are bytes, `\uNNNN` and `\UNNNNNNNN` characters.
fn unquote_number<'a>(escape: u8, rest: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let number = |digits: &[u8], radix| {
        let digits = str::from_utf8(digits).ok()?;
        let plain = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        plain.then(|| u32::from_str_radix(digits, radix).ok()).flatten()
    };
    let (digits, after) = match escape {
        b'x' => rest.split_at_checked(2)?,
        b'u' => rest.split_at_checked(4)?,
        b'U' => rest.split_at_checked(8)?,
        b'0'..=b'7' => {
            let (digits, after) = rest.split_at_checked(2)?;
            let value = 64 * u32::from(escape - b'0') + number(digits, 8)?;
            bytes.push(u8::try_from(value).ok()?);
            return Some(after);
        }
        _ => return None,
    };
    let value = number(digits, 16)?;
    if escape == b'x' {
        bytes.push(u8::try_from(value).ok()?);
    } else {
        let character = char::from_u32(value)?;
        bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Some(after)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encodes_base64() {
        let pairs =
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")];
        for (plain, encoded) in pairs {
            assert_eq!(base64(plain.as_bytes()), encoded);
        }
        assert_eq!(base64(&[0x80, 1, 0x22, 0x5c, 0x78]), "gAEiXHg=");
    }

    #[test]
    fn unquotes_every_escape() {
        let all = br#"a\a\b\f\n\r\t\v\\\"\x41\101\u00e9\U0001F600"#;
        let expected = [b"a\x07\x08\x0c\n\r\t\x0b\\\"AA".as_slice(), "é😀".as_bytes()].concat();
        assert_eq!(unquote(all), Some(expected));
        for wrong in [r"\", r"\q", r"\x4", r"\x+1", r"\777", r"\ud800", r"\U00110000"] {
            assert_eq!(unquote(wrong.as_bytes()), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn what_is_quoted_can_be_unquoted(bytes: Vec<u8>) {
            let quoted = quote(&bytes);
            prop_assert_eq!(unquote(&quoted.as_bytes()[1..quoted.len() - 1]), Some(bytes));
        }
    }
}
