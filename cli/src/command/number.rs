//! Parses numbers on the command line; errors use etcdctl's words.

use std::num::{IntErrorKind, ParseIntError};

/// A decimal number.
pub(crate) fn decimal(text: &str) -> Result<i64, String> {
    text.parse().map_err(|error| refusal("ParseInt", text, &error))
}

/// A hexadecimal number, as in lease ids.
pub(crate) fn hexadecimal(text: &str) -> Result<i64, String> {
    i64::from_str_radix(text, 16).map_err(|error| refusal("ParseInt", text, &error))
}

/// A member id in hexadecimal.
pub(crate) fn member(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|error| refusal("ParseUint", text, &error))
}

fn refusal(function: &str, text: &str, error: &ParseIntError) -> String {
    let reason = match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!(
        "strconv.{function}: parsing {}: {reason}",
        crate::compat::quote::quote(text.as_bytes())
    )
}
