//! Converts messages from and to proto3 JSON by their descriptors: field names as in the .proto files, 64-bit numbers
//! as text, bytes in base64, and defaults left out.

use std::borrow::Cow;

use bytes::Bytes;
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use tonic::Status;

use super::{complaint, strict};

/// Unknown fields are ignored.
const READ: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);

const WRITE: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);

/// Converts a JSON object to an encoded message. Empty input is the empty message.
pub(super) fn read(kind: &MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    if json.trim_ascii().is_empty() {
        return Ok(Bytes::new());
    }
    let json = match std::str::from_utf8(json) {
        Ok(json) => match strict::adapted(kind, json)? {
            Cow::Borrowed(json) => Cow::Borrowed(json.as_bytes()),
            Cow::Owned(json) => Cow::Owned(json.into_bytes()),
        },
        // The library reports the error.
        Err(_no_text) => Cow::Borrowed(json),
    };
    let mut source = serde_json::Deserializer::from_slice(&json);
    match DynamicMessage::deserialize_with_options(kind.clone(), &mut source, &READ) {
        Ok(message) => Ok(message.encode_to_vec().into()),
        Err(error) => Err(Status::invalid_argument(complaint::text(kind, &json, &error))),
    }
}

/// Converts an encoded message to a JSON object, between `before` and `after`.
pub(super) fn write(
    kind: &MessageDescriptor,
    message: Bytes,
    before: &str,
    after: &str,
) -> Result<Vec<u8>, Status> {
    let unreadable =
        |error: String| Status::internal(format!("grpc: error unmarshalling: {error}"));
    let message = DynamicMessage::decode(kind.clone(), message)
        .map_err(|error| unreadable(error.to_string()))?;
    let mut json = before.as_bytes().to_vec();
    let mut target = serde_json::Serializer::new(&mut json);
    message
        .serialize_with_options(&mut target, &WRITE)
        .map_err(|error| unreadable(error.to_string()))?;
    json.extend_from_slice(after.as_bytes());
    Ok(json)
}

/// Finds the end of a JSON object that arrives in pieces. Each byte is examined once.
#[derive(Default)]
pub(super) struct Scan {
    seen: usize,
    depth: usize,
    quoted: bool,
    escaped: bool,
    /// Grows with the memory that parsing will take: by one for each value after a comma, and by more for each object.
    pub(super) weight: usize,
}

/// The most [`Scan::weight`] of one comparison or operation of a transaction: two objects with a few fields.
pub(super) const TXN_PART_WEIGHT: usize = 16;

impl Scan {
    /// The end of the first object in `json`, which starts with the bytes of the previous call; `None` if the object is
    /// incomplete.
    pub(super) fn end(&mut self, json: &[u8]) -> Option<usize> {
        while let Some(byte) = json.get(self.seen) {
            self.seen += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.quoted => self.escaped = true,
                b'"' if self.depth > 0 => self.quoted = !self.quoted,
                _ if self.quoted => {}
                b'{' => (self.depth, self.weight) = (self.depth + 1, self.weight + 4),
                b'[' => self.depth += 1,
                b',' if self.depth > 0 => self.weight += 1,
                b'}' | b']' if self.depth > 1 => self.depth -= 1,
                b'}' | b']' => return Some(self.seen),
                _ if self.depth > 0 || byte.is_ascii_whitespace() => {}
                // Not an object. The parser reports the error.
                _ => return Some(json.len()),
            }
        }
        None
    }
}
