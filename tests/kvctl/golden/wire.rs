//! Protobuf messages as text, so that single fields can be masked.

use prost::encoding::decode_varint;

/// The fields of a message, or its bytes if it is none.
pub(crate) fn text(message: &[u8]) -> String {
    fields(message).unwrap_or_else(|| format!("{:?}", String::from_utf8_lossy(message)))
}

fn fields(mut rest: &[u8]) -> Option<String> {
    let mut text = String::new();
    while !rest.is_empty() {
        let tag = decode_varint(&mut rest).ok()?;
        let (field, kind) = (tag >> 3, tag & 7);
        // No message of etcd has such a field, so these are the bytes of a text.
        if field == 0 || field > 20 {
            return None;
        }
        let value = match kind {
            0 => decode_varint(&mut rest).ok()?.to_string(),
            2 => {
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                let (value, after) = rest.split_at_checked(length)?;
                rest = after;
                let is_message = fields(value).filter(|_| !value.is_empty());
                is_message.map_or_else(
                    || format!("{:?}", String::from_utf8_lossy(value)),
                    |inner| format!("{{ {inner}}}"),
                )
            }
            _ => return None,
        };
        text.push_str(&format!("{field}: {value} "));
    }
    Some(text)
}
