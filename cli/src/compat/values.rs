//! The values of flags in Go's syntax, with Go's errors.

use std::num::IntErrorKind;

use anyhow::{anyhow, bail, ensure};
use kvd_config::{parse_bool, parse_duration};

use super::quote::quote;

const SYNTAX: &str = "invalid syntax";
const RANGE: &str = "value out of range";

pub(super) fn boolean(text: &str) -> anyhow::Result<bool> {
    parse_bool(text).ok_or_else(|| refusal("ParseBool", text, SYNTAX))
}

/// An integer with an optional sign, such as `-1`, `1_000`, `0x10` or `010`, which is octal.
pub(crate) fn integer(text: &str) -> anyhow::Result<i64> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let number = magnitude(text.strip_prefix(['+', '-']).unwrap_or(text));
    let number = number.and_then(|number| i64::try_from(sign * i128::from(number)).or(Err(RANGE)));
    number.map_err(|reason| refusal("ParseInt", text, reason))
}

/// The same without a sign.
pub(super) fn unsigned(text: &str) -> anyhow::Result<u64> {
    magnitude(text).map_err(|reason| refusal("ParseUint", text, reason))
}

fn magnitude(text: &str) -> Result<u64, &'static str> {
    let (radix, digits) = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &text[2..]),
        [b'0', b'o' | b'O', ..] => (8, &text[2..]),
        [b'0', b'b' | b'B', ..] => (2, &text[2..]),
        [b'0', ..] => (8, text),
        _ => (10, text),
    };
    // An underscore separates digits, or the prefix from the digits.
    if text.split('_').any(str::is_empty) || digits.contains('+') {
        return Err(SYNTAX);
    }
    u64::from_str_radix(&digits.replace('_', ""), radix).map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow => RANGE,
        _ => SYNTAX,
    })
}

fn refusal(function: &str, text: &str, reason: &str) -> anyhow::Error {
    anyhow!("strconv.{function}: parsing {}: {reason}", quote(text.as_bytes()))
}

/// Checks a duration, and returns it without a sign. A negative one becomes zero.
pub(super) fn duration(text: &str) -> anyhow::Result<&str> {
    let shown = quote(text.as_bytes());
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if !unsigned.starts_with('+') && parse_duration(unsigned).is_some() {
        return Ok(if text.starts_with('-') { "0s" } else { unsigned });
    }
    let is_number = |character: char| character.is_ascii_digit() || character == '.';
    let mut rest = unsigned;
    loop {
        let (number, after) = rest.split_at(rest.find(|it| !is_number(it)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_number).unwrap_or(after.len()));
        ensure!(number.parse::<f64>().is_ok(), "time: invalid duration {shown}");
        ensure!(!unit.is_empty(), "time: missing unit in duration {shown}");
        if parse_duration(&format!("1{unit}")).is_none() {
            bail!("time: unknown unit {} in duration {shown}", quote(unit.as_bytes()));
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_have_gos_syntax() {
        for (text, number) in [
            ("0", 0),
            ("+7", 7),
            ("-0x_1F", -31),
            ("0o17", 15),
            ("0_17", 15),
            ("0b1_0", 2),
            ("1_000", 1000),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(integer(text).unwrap(), number, "{text}");
        }
        for text in
            ["", "-", "--1", "++1", "08", "0x", "0_x1", "0x+1", "_1", "1_", "1__0", " 1", "1e3"]
        {
            assert!(integer(text).unwrap_err().to_string().ends_with(SYNTAX), "{text}");
        }
        assert!(integer("9223372036854775808").unwrap_err().to_string().ends_with(RANGE));
        assert_eq!(unsigned("18446744073709551615").unwrap(), u64::MAX);
        assert!(unsigned("+1").is_err() && unsigned("-0").is_err());
    }

    #[test]
    fn durations_have_gos_syntax() {
        for (text, expected) in [
            ("1h.5m", "1h.5m"),
            ("+0", "0"),
            ("-1s", "0s"),
            ("", "time: invalid duration \"\""),
            ("-+1s", "time: invalid duration \"-+1s\""),
            ("1m5", "time: missing unit in duration \"1m5\""),
            ("1d", "time: unknown unit \"d\" in duration \"1d\""),
        ] {
            assert_eq!(duration(text).map_or_else(|error| error.to_string(), Into::into), expected);
        }
    }
}
