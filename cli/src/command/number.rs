//! Parses numbers on the command line; errors use etcdctl's words.

use std::num::{IntErrorKind, ParseIntError};

use crate::compat::quote::quote;
use crate::failure::Failure;

/// A decimal number.
pub(crate) fn decimal(text: &str) -> Result<i64, Failure> {
    text.parse().map_err(|error| refusal("ParseInt", text, &error))
}

/// A hexadecimal number, as in lease ids.
pub(crate) fn hexadecimal(text: &str) -> Result<i64, Failure> {
    i64::from_str_radix(text, 16).map_err(|error| refusal("ParseInt", text, &error))
}

/// A member id in hexadecimal.
pub(crate) fn member(text: &str) -> Result<u64, Failure> {
    u64::from_str_radix(text, 16).map_err(|error| refusal("ParseUint", text, &error))
}

fn refusal(function: &str, text: &str, error: &ParseIntError) -> Failure {
    let reason = match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    Failure::error(format!("strconv.{function}: parsing {}: {reason}", quote(text.as_bytes())))
}
