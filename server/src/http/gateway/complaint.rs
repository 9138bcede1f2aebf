//! Error texts for invalid JSON messages, as in etcd's gateway: those of Go's JSON library for invalid JSON, and those
//! of Go's protobuf library for a value that does not fit its field.

use std::collections::BTreeMap;

use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

/// Maximum size and nesting depth of a message that is searched for the error. Beyond them, the error text is the
/// library's. Each level is parsed again, so a client could make the search expensive.
const BYTES_MAX: usize = 64 << 10;
const DEPTH_MAX: usize = 16;

/// Go's name for a place in JSON, by a character that may stand there. The first row that fits counts.
const PLACES: &[(u8, &str)] = &[
    (b'x', "in string literal"),
    (b'/', "in string escape code"),
    (b'A', "in string escape code"),
    (b'[', "looking for beginning of value"),
    (b'"', "looking for beginning of object key string"),
    (b':', "after object key"),
    (b'}', "after object key:value pair"),
    (b']', "after array element"),
    (b'0', "in numeric literal"),
];

/// The reason why `json` is not a valid message of this kind.
pub(super) fn text(kind: &MessageDescriptor, json: &[u8], error: &serde_json::Error) -> String {
    if error.is_eof() {
        return "unexpected EOF".to_owned();
    }
    let said = error.to_string();
    if error.is_syntax() {
        return invalid_character(json, error).unwrap_or(said);
    }
    let Ok(json) = std::str::from_utf8(json) else { return said };
    if json.len() > BYTES_MAX {
        return said;
    }
    match serde_json::from_str(json).ok().and_then(|value| first_wrong(kind, value, 0)) {
        Some(wrong) => match wrong.field {
            Some(field) => wrong_value(json, &field, wrong.value),
            None => {
                let (line, column) = position(json, wrong.value);
                let token = token(wrong.value);
                format!("proto: syntax error (line {line}:{column}): unexpected token {token}")
            }
        },
        None => said,
    }
}

/// The error text for a value that does not fit its field. `value` is a slice of `json`.
pub(super) fn wrong_value(json: &str, field: &FieldDescriptor, value: &str) -> String {
    let (line, column) = position(json, value);
    let (kind, name) = (kind_name(&field.kind()), field.json_name());
    format!("proto: (line {line}:{column}): invalid value for {kind} field {name}: {value}")
}

/// Go's text for the character at which the library stopped. The library has no type for what it expected there, so
/// this tries which characters it accepts instead.
fn invalid_character(json: &[u8], error: &serde_json::Error) -> Option<String> {
    let lines = json.split_inclusive(|byte| *byte == b'\n').take(error.line().checked_sub(1)?);
    let at = lines.map(<[u8]>::len).sum::<usize>() + error.column().checked_sub(1)?;
    let (before, rest) = json.split_at_checked(at)?;
    let accepts = |next: u8| {
        let parsed = serde_json::from_slice::<IgnoredAny>(&[before, &[next]].concat());
        parsed.err().is_none_or(|error| error.is_eof())
    };
    if accepts(*rest.first()?) {
        // The text is valid JSON so far, and has reached a limit of the library.
        return None;
    }
    let found = rest.utf8_chunks().next()?.valid().chars().next()?;
    let (_, place) = PLACES.iter().find(|(next, _)| accepts(*next))?;
    Some(format!("invalid character {found:?} {place}"))
}

/// A value that does not fit.
struct Wrong<'a> {
    /// The value's field; `None` if an object or a list was expected.
    field: Option<FieldDescriptor>,
    value: &'a str,
}

/// The first value in the message that does not fit its field. `depth` is the nesting depth of the message.
fn first_wrong<'a>(
    kind: &MessageDescriptor,
    message: &'a RawValue,
    depth: usize,
) -> Option<Wrong<'a>> {
    if depth > DEPTH_MAX {
        return None;
    }
    let text = message.get();
    let Ok(fields) = serde_json::from_str::<BTreeMap<String, &RawValue>>(text) else {
        return Some(Wrong { field: None, value: text });
    };
    let mut fields: Vec<(String, &RawValue)> = fields.into_iter().collect();
    fields.sort_by_key(|(_, value)| value.get().as_ptr().addr());
    fields.iter().find_map(|(name, value)| {
        let known = kind.get_field_by_json_name(name).or_else(|| kind.get_field_by_name(name))?;
        if !known.is_list() {
            return value_if_wrong(&known, value, depth);
        }
        match serde_json::from_str::<Vec<&RawValue>>(value.get()) {
            Ok(values) => values.iter().find_map(|value| value_if_wrong(&known, value, depth)),
            Err(_) => Some(Wrong { field: None, value: value.get() }),
        }
    })
}

fn value_if_wrong<'a>(
    field: &FieldDescriptor,
    value: &'a RawValue,
    depth: usize,
) -> Option<Wrong<'a>> {
    let text = value.get();
    if text == "null" {
        return None;
    }
    if let Kind::Message(kind) = field.kind() {
        return first_wrong(&kind, value, depth + 1);
    }
    // Parses a message with only this field.
    let name = field.json_name();
    let alone = if field.is_list() {
        format!("{{\"{name}\":[{text}]}}")
    } else {
        format!("{{\"{name}\":{text}}}")
    };
    let mut source = serde_json::Deserializer::from_str(&alone);
    let options = DeserializeOptions::new();
    let parent = field.parent_message().clone();
    let read = DynamicMessage::deserialize_with_options(parent, &mut source, &options);
    read.is_err().then(|| Wrong { field: Some(field.clone()), value: text })
}

fn kind_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Bool => "bool",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Enum(_) => "enum",
        Kind::Message(_) => "message",
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "int32",
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "int64",
        Kind::Uint32 | Kind::Fixed32 => "uint32",
        Kind::Uint64 | Kind::Fixed64 => "uint64",
        Kind::Float => "float",
        Kind::Double => "double",
    }
}

/// Line and column, counted from 1, of a slice of the text.
pub(super) fn position(json: &str, part: &str) -> (usize, usize) {
    let at = part.as_ptr().addr().saturating_sub(json.as_ptr().addr());
    let before = json.get(..at).unwrap_or_default();
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    (before.matches('\n').count() + 1, at - line_start + 1)
}

/// The first token of a value: for an object or a list, only its bracket.
fn token(value: &str) -> &str {
    if value.starts_with(['{', '[']) { &value[..1] } else { value }
}
