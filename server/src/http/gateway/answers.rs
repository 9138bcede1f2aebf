//! Converts the answers of a call to JSON, in chunks. A large message is converted while it arrives, one field at a time,
//! so it takes little memory whatever its size.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kvd_member::budget::Budgets;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

use super::call::Call;
use super::json;

/// Bytes up to which a message or a field is converted at once. It is a multiple of three, so that the base64 of such
/// pieces can be joined.
pub(super) const WHOLE_BYTES: usize = 48 << 10;

/// The most bytes of a field's key and of the varint after it.
const FIELD_HEAD_BYTES: usize = 15;

/// The answers of one call.
pub(super) struct Answers {
    call: Call,
    budgets: Arc<Budgets>,
    kind: MessageDescriptor,
    /// The texts before and after each message.
    around: (&'static str, &'static str),
    /// The messages that are begun, the outermost first.
    open: Vec<Open>,
    /// Bytes that are left of a long value.
    value_left: usize,
}

/// A message whose fields are being converted. Our encoders write each field once, and the items of a list together.
struct Open {
    kind: MessageDescriptor,
    left: usize,
    last: Option<FieldDescriptor>,
}

impl Answers {
    pub(super) fn new(
        call: Call,
        budgets: Arc<Budgets>,
        kind: MessageDescriptor,
        around: (&'static str, &'static str),
    ) -> Self {
        Self { call, budgets, kind, around, open: Vec::new(), value_left: 0 }
    }

    /// Whether the last chunk has ended a message.
    pub(super) fn is_between_messages(&self) -> bool {
        self.open.is_empty()
    }

    /// The next chunk; `None` after the call has ended successfully.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let (before, after) = self.around;
        let mut out = Vec::new();
        if self.open.is_empty() {
            let Some(length) = self.call.next_length().await? else { return Ok(None) };
            if length <= WHOLE_BYTES {
                let json = json::write(&self.kind, self.call.take(length).await?, before, after)?;
                return Ok(Some(self.call.counted(json)));
            }
            out.extend_from_slice(before.as_bytes());
            self.begin(self.kind.clone(), length, &mut out);
        }
        // The step must not wait for the bytes that it converts.
        let left = self.value_left + self.open.iter().map(|open| open.left).sum::<usize>();
        self.call.peek(left.min(2 * WHOLE_BYTES + FIELD_HEAD_BYTES)).await?;
        let budgets = Arc::clone(&self.budgets);
        let convert = async {
            while out.len() < WHOLE_BYTES && !self.open.is_empty() {
                self.step(&mut out).await?;
            }
            Ok::<_, Status>(())
        };
        budgets.long_step(convert).await?;
        if self.open.is_empty() {
            out.extend_from_slice(after.as_bytes());
        }
        Ok(Some(self.call.counted(out)))
    }

    fn begin(&mut self, kind: MessageDescriptor, left: usize, out: &mut Vec<u8>) {
        out.push(b'{');
        self.open.push(Open { kind, left, last: None });
    }

    /// Converts a field or a part of it, or ends a message.
    async fn step(&mut self, out: &mut Vec<u8>) -> Result<(), Status> {
        if self.value_left > 0 {
            let piece = self.call.take(self.value_left.min(WHOLE_BYTES)).await?;
            self.value_left -= piece.len();
            out.extend_from_slice(STANDARD.encode(piece).as_bytes());
            out.extend((self.value_left == 0).then_some(b'"'));
            return Ok(());
        }
        let Some(open) = self.open.last_mut() else { return Ok(()) };
        if open.left == 0 {
            open.end_list(out);
            out.push(b'}');
            self.open.pop();
            return Ok(());
        }
        let head = self.call.peek(open.left.min(FIELD_HEAD_BYTES)).await?;
        let (field, head, body) = field_at(&open.kind, head).ok_or_else(unreadable)?;
        open.left = open.left.checked_sub(head + body).ok_or_else(unreadable)?;
        match field.kind() {
            kind @ (Kind::Message(_) | Kind::Bytes) if body > WHOLE_BYTES => {
                open.name(field, out);
                self.call.take(head).await?;
                if let Kind::Message(kind) = kind {
                    self.begin(kind, body, out);
                } else {
                    out.push(b'"');
                    self.value_left = body;
                }
            }
            _ => {
                // The library converts a message that has only this field: `{"name":value}` or `{"name":[value]}`.
                let alone = json::write(&open.kind, self.call.take(head + body).await?, "", "")?;
                let brackets = 1 + usize::from(field.is_list());
                let start = field.name().len() + r#""":"#.len() + brackets;
                if let Some(value) = alone.get(start..alone.len() - brackets) {
                    open.name(field, out);
                    out.extend_from_slice(value);
                }
            }
        }
        Ok(())
    }
}

impl Open {
    /// Writes what stands before a value of this field.
    fn name(&mut self, field: FieldDescriptor, out: &mut Vec<u8>) {
        if self.last.as_ref() == Some(&field) {
            return out.push(b',');
        }
        self.end_list(out);
        out.extend(self.last.as_ref().map(|_| b','));
        out.extend_from_slice(format!("\"{}\":", field.name()).as_bytes());
        out.extend(field.is_list().then_some(b'['));
        self.last = Some(field);
    }

    fn end_list(&self, out: &mut Vec<u8>) {
        out.extend(self.last.as_ref().filter(|last| last.is_list()).map(|_| b']'));
    }
}

/// The field that begins here, with the bytes of its head and of its body.
fn field_at(kind: &MessageDescriptor, bytes: &[u8]) -> Option<(FieldDescriptor, usize, usize)> {
    let mut rest = bytes;
    let (number, wire) = decode_key(&mut rest).ok()?;
    let body = match wire {
        WireType::Varint => decode_varint(&mut rest).map(|_| 0).ok()?,
        WireType::LengthDelimited => u32::try_from(decode_varint(&mut rest).ok()?).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((kind.get_field(number)?, bytes.len() - rest.len(), body as usize))
}

fn unreadable() -> Status {
    Status::internal("grpc: error unmarshalling: the answer does not fit its description")
}
