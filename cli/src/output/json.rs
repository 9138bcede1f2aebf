//! The JSON format. It is not proto3's JSON mapping, but the encoding of Go's JSON package: 64-bit numbers are numbers,
//! bytes are base64, zero values are left out, and fields keep the order of the message.

use std::fmt::{self, Display};

use kvd_client::proto::etcdserverpb::ResponseHeader;

use super::terminal;
use crate::compat::quote::base64;

/// Writes a JSON object. Only [`Object::raw`] adds a zero value.
#[derive(Default)]
pub(crate) struct Object(String);

impl Object {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// A response that begins with its header, if it has one.
    pub(crate) fn response(header: Option<ResponseHeader>) -> Self {
        Self::new().object("header", header.map(|header| Self::header(Some(header))))
    }

    /// The fields of a header. etcdctl's responses about leases continue in the same object.
    pub(crate) fn header(header: Option<ResponseHeader>) -> Self {
        let header = header.unwrap_or_default();
        Self::new()
            .int("cluster_id", header.cluster_id)
            .int("member_id", header.member_id)
            .int("revision", header.revision)
            .int("raft_term", header.raft_term)
    }

    /// Adds a field even if its value is zero; `value` is JSON.
    pub(crate) fn raw(mut self, name: &str, value: impl Display) -> Self {
        if !self.0.is_empty() {
            self.0.push(',');
        }
        self.0.push_str(&format!("\"{name}\":{value}"));
        self
    }

    pub(crate) fn int<I: Display + Default + PartialEq>(self, name: &str, value: I) -> Self {
        self.unless(value == I::default(), name, &value)
    }

    pub(crate) fn flag(self, name: &str, value: bool) -> Self {
        self.unless(!value, name, value)
    }

    pub(crate) fn text(self, name: &str, value: &str) -> Self {
        self.unless(value.is_empty(), name, string(value))
    }

    pub(crate) fn bytes(self, name: &str, value: &[u8]) -> Self {
        self.unless(value.is_empty(), name, bytes(value))
    }

    /// Adds a field if it has a value, which is JSON.
    pub(crate) fn object(self, name: &str, value: Option<impl Display>) -> Self {
        value.into_iter().fold(self, |object, value| object.raw(name, value))
    }

    pub(crate) fn list(self, name: &str, values: impl ExactSizeIterator<Item: Display>) -> Self {
        self.unless(values.len() == 0, name, array(values))
    }

    /// The object as a command's output.
    pub(crate) fn line(self) -> Vec<u8> {
        line(self)
    }

    fn unless(self, is_zero: bool, name: &str, value: impl Display) -> Self {
        if is_zero { self } else { self.raw(name, value) }
    }
}

impl Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{}}}", self.0)
    }
}

/// A JSON value as a command's output.
pub(crate) fn line(value: impl Display) -> Vec<u8> {
    terminal::json(format!("{value}\n")).into_bytes()
}

pub(crate) fn array(values: impl Iterator<Item: Display>) -> String {
    let values: Vec<String> = values.map(|value| value.to_string()).collect();
    format!("[{}]", values.join(","))
}

pub(crate) fn bytes(bytes: &[u8]) -> String {
    format!("\"{}\"", base64(bytes))
}

pub(crate) fn string(text: impl AsRef<str>) -> String {
    escaped(&text.as_ref().into())
}

/// Go also escapes characters that could end a script element.
pub(crate) fn escaped(value: &serde_json::Value) -> String {
    let text = value.to_string();
    text.replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
        .replace('\u{2028}', "\\u2028")
        .replace('\u{2029}', "\\u2029")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_as_go_does() {
        assert_eq!(string("a<b>&\"\n\u{2028}"), r#""a\u003cb\u003e\u0026\"\n\u2028""#);
    }
}
