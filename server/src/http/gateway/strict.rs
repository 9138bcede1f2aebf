//! Rules of etcd's gateway that differ from those of the JSON library here: a field may occur only once, and a whole
//! number in quotes must have the form of a JSON number: `"1e2"` is accepted, `"01"` is not.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use prost_reflect::{Kind, MessageDescriptor};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use tonic::Status;

use super::complaint;

/// Maximum nesting depth that is checked. Each level is parsed again, so a client could make deep nesting expensive.
const DEPTH_MAX: usize = 32;

/// Rewrites a message so that the library reads it like etcd, or refuses it. Text that is not a JSON object
/// is passed on, because the library reports it.
pub(super) fn adapted<'a>(kind: &MessageDescriptor, json: &'a str) -> Result<Cow<'a, str>, Status> {
    let Ok(message) = serde_json::from_str::<&RawValue>(json) else { return Ok(json.into()) };
    let mut walk = Walk { json, numbers: Vec::new() };
    walk.message(kind, message, 0)?;
    let mut adapted = String::new();
    let mut copied = 0;
    for (place, number) in &walk.numbers {
        adapted.push_str(&json[copied..place.start]);
        adapted.push_str(number);
        copied = place.end;
    }
    if copied == 0 {
        return Ok(json.into());
    }
    adapted.push_str(&json[copied..]);
    Ok(adapted.into())
}

struct Walk<'a> {
    json: &'a str,
    /// Numbers to rewrite for the library, in the order of the text.
    numbers: Vec<(Range<usize>, String)>,
}

impl<'a> Walk<'a> {
    fn message(
        &mut self,
        kind: &MessageDescriptor,
        message: &'a RawValue,
        depth: usize,
    ) -> Result<(), Status> {
        let Ok(Fields(fields)) = serde_json::from_str(message.get()) else { return Ok(()) };
        let mut seen = BTreeSet::new();
        for (name, value) in fields {
            let known =
                kind.get_field_by_json_name(&name).or_else(|| kind.get_field_by_name(&name));
            let Some(field) = known else { continue };
            if !seen.insert(field.number()) {
                return Err(self.stands_twice(&name, value));
            }
            let values = if field.is_list() {
                serde_json::from_str::<Vec<&RawValue>>(value.get()).unwrap_or_default()
            } else {
                vec![value]
            };
            for value in values {
                match field.kind() {
                    Kind::Message(kind) if depth < DEPTH_MAX => {
                        self.message(&kind, value, depth + 1)?;
                    }
                    Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 => {
                        self.number(value).map_err(|()| {
                            Status::invalid_argument(complaint::wrong_value(
                                self.json,
                                &field,
                                value.get(),
                            ))
                        })?;
                    }
                    Kind::Enum(_) => self.enumerated(value),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// An enum value. The library accepts numbers for it only as digits.
    fn enumerated(&mut self, value: &'a RawValue) {
        let number = value.get();
        let is_digits = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
        if !is_digits
            && let Ok(number) = serde_json::from_str::<f64>(number)
            && number.fract() == 0.0
        {
            self.instead(value, format!("{number:.0}"));
        }
    }

    fn instead(&mut self, value: &'a RawValue, text: String) {
        let start = value.get().as_ptr().addr() - self.json.as_ptr().addr();
        self.numbers.push((start..start + value.get().len(), text));
    }

    /// A whole number. In quotes, it may have any form of a JSON number.
    fn number(&mut self, value: &'a RawValue) -> Result<(), ()> {
        let Ok(text) = serde_json::from_str::<String>(value.get()) else { return Ok(()) };
        let digits = text.strip_prefix('-').unwrap_or(&text);
        let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit());
        let is_written_out = value.get().len() == text.len() + 2;
        if is_written_out
            && is_plain
            && (digits == "0" || !digits.is_empty() && !digits.starts_with('0'))
        {
            return Ok(());
        }
        if text != text.trim() {
            return Err(());
        }
        // The text must be a JSON number without a fraction.
        let number = serde_json::from_str::<f64>(&text).map_err(|_no_number| ())?;
        if number.fract() != 0.0 {
            return Err(());
        }
        self.instead(value, text);
        Ok(())
    }

    /// etcd's error, with the position of the second occurrence.
    fn stands_twice(&self, name: &str, value: &'a RawValue) -> Status {
        let before = value.get().as_ptr().addr() - self.json.as_ptr().addr();
        let named = self.json[..before].rfind(&format!("\"{name}\"")).unwrap_or(before);
        let (line, column) = complaint::position(self.json, &self.json[named..]);
        Status::invalid_argument(format!("proto: (line {line}:{column}): duplicate field {name:?}"))
    }
}

/// The fields of an object, including duplicates.
struct Fields<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        struct All;
        impl<'de> Visitor<'de> for All {
            type Value = Fields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }
        source.deserialize_map(All)
    }
}
