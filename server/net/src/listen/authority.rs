//! Accepts requests with an invalid `:authority`. gRPC clients send the path of a Unix socket there, several addresses,
//! or nothing. etcd ignores the value, but the HTTP/2 library resets such requests.
//!
//! So frames are checked before the library reads them. A value that it would refuse is replaced by one of the same
//! length, so that the library's header table (RFC 7541) keeps the size that the client expects.

use std::ops::Range;

use bytes::{Buf as _, Bytes, BytesMut};
use httlib_huffman::DecoderSpeed;
use http::uri::Authority;

/// Size of a frame header.
const HEAD_BYTES: usize = 9;

/// Maximum size of a payload. The library refuses larger ones.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

/// The type of the frame that begins a request, and its flags for fields before the headers.
const HEADERS: u8 = 1;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;

const NAME: &[u8] = b":authority";

/// The index of [`NAME`] in the static header table, where its value is empty.
const NAME_INDEX: usize = 1;

/// The state of a connection's frames between two reads.
pub(super) struct Frames {
    /// Number of following bytes that need no check.
    passing: usize,
    /// An incomplete frame.
    held: BytesMut,
}

impl Frames {
    /// Frames that begin after `preface` other bytes.
    pub(super) fn after(preface: usize) -> Self {
        Self { passing: preface, held: BytesMut::new() }
    }

    /// Whether an incomplete frame is held back.
    pub(super) fn is_waiting(&self) -> bool {
        !self.held.is_empty()
    }

    /// The number of leading bytes that can be passed on unchanged. Only for use while nothing is held back.
    pub(super) fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        loop {
            let passed = self.passing.min(bytes.len() - at);
            (at, self.passing) = (at + passed, self.passing - passed);
            let Some(length) = bytes.get(at..).and_then(frame_bytes) else { return at };
            let is_looked_at = bytes[at + 3] == HEADERS && length <= HEAD_BYTES + PAYLOAD_BYTES_MAX;
            if !is_looked_at {
                self.passing = length;
                continue;
            }
            match bytes.get(at..at + length) {
                Some(frame) if mended(frame).is_none() => at += length,
                _ => return at,
            }
        }
    }

    /// Adds bytes to those held back, and returns the bytes that can be passed on.
    pub(super) fn add(&mut self, bytes: &[u8]) -> Bytes {
        let mut held = std::mem::take(&mut self.held);
        held.extend_from_slice(bytes);
        let mut ready = BytesMut::new();
        loop {
            let passed = self.pass(&held);
            ready.extend_from_slice(&held[..passed]);
            held.advance(passed);
            let Some(length) = frame_bytes(&held) else { break };
            let Some(mended) = held.get(..length).and_then(mended) else { break };
            ready.extend_from_slice(&mended);
            held.advance(length);
        }
        self.held = held;
        ready.freeze()
    }

    /// Returns the bytes held back, after the connection has ended.
    pub(super) fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.held).freeze()
    }
}

/// Size of the frame that begins here; `None` if its header is incomplete.
fn frame_bytes(bytes: &[u8]) -> Option<usize> {
    let head = bytes.get(..HEAD_BYTES)?;
    Some(
        HEAD_BYTES
            + (usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2])),
    )
}

/// The frame with another authority, if the library would refuse its own. Malformed frames stay unchanged, because the
/// library reports them.
fn mended(frame: &[u8]) -> Option<Vec<u8>> {
    let (flags, payload) = (frame[4], &frame[HEAD_BYTES..]);
    let mut start = 0;
    let mut end = payload.len();
    if flags & PADDED != 0 {
        start += 1;
        end = end.checked_sub(usize::from(*payload.first()?))?;
    }
    if flags & PRIORITY != 0 {
        start += 5;
    }
    let (place, instead) = refused_authority(payload.get(start..end)?)?;
    let (before, behind) = (&payload[..start + place.start], &payload[start + place.end..]);
    let length = before.len() + instead.len() + behind.len();
    let length_bytes = u32::try_from(length).ok()?.to_be_bytes();
    (length <= PAYLOAD_BYTES_MAX)
        .then(|| [&length_bytes[1..], &frame[3..HEAD_BYTES], before, &instead, behind].concat())
}

/// The position of an authority that the library would refuse, and its replacement.
fn refused_authority(headers: &[u8]) -> Option<(Range<usize>, Vec<u8>)> {
    let mut reader = Reader { bytes: headers, at: 0 };
    while let Some(first) = reader.peek() {
        let begun = reader.at;
        // The first bits determine the kind of entry, and how many of the other bits begin a number.
        let number_bits = match first {
            0x80.. => 7,
            0x40.. => 6,
            0x20.. => 5,
            _ => 4,
        };
        let number = reader.number(number_bits)?;
        if first >= 0x80 {
            if number == NAME_INDEX {
                return Some((begun..reader.at, Vec::new()));
            }
            continue;
        }
        if (0x20..0x40).contains(&first) {
            // A change of the table's size.
            continue;
        }
        let is_authority = match number {
            0 => *reader.text()? == *NAME,
            index => index == NAME_INDEX,
        };
        let value_begun = reader.at;
        if !is_authority {
            reader.skip_text()?;
            continue;
        }
        let is_compressed = reader.peek()? >= 0x80;
        let value = reader.text()?;
        return match value.len() {
            // An empty value can be removed if the header is not added to the table. Otherwise, no valid value has the
            // same length.
            0 => (first < 0x20).then(|| (begun..reader.at, Vec::new())),
            _ if Authority::try_from(value.as_slice()).is_ok() => None,
            length => Some((value_begun..reader.at, text(length, is_compressed))),
        };
    }
    None
}

/// An encoded string of `length` zeros, which is a valid name. Compressed, it is never longer than another string of
/// that length, because no character takes fewer bits than a zero.
fn text(length: usize, compressed: bool) -> Vec<u8> {
    let zeros = vec![b'0'; length];
    let mut bytes = Vec::new();
    let mark = match compressed && httlib_huffman::encode(&zeros, &mut bytes).is_ok() {
        true => 0x80,
        false => {
            bytes = zeros;
            0
        }
    };
    let mut text = Vec::with_capacity(bytes.len() + 3);
    match bytes.len().checked_sub(0x7f) {
        Some(mut rest) => {
            text.push(mark | 0x7f);
            while rest >= 0x80 {
                text.push(0x80 | u8::try_from(rest & 0x7f).unwrap_or_default());
                rest >>= 7;
            }
            text.push(u8::try_from(rest).unwrap_or_default());
        }
        None => text.push(mark | u8::try_from(bytes.len()).unwrap_or_default()),
    }
    text.extend_from_slice(&bytes);
    text
}

/// Reads numbers and strings of encoded headers.
struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn next(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.at += 1;
        Some(byte)
    }

    /// A number that begins in the last `bits` bits of the next byte.
    fn number(&mut self, bits: u32) -> Option<usize> {
        let most = (1 << bits) - 1;
        let mut number = usize::from(self.next()?) & most;
        if number < most {
            return Some(number);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.next()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    /// The bytes of a string, and whether they are compressed.
    fn skip_text(&mut self) -> Option<(&'a [u8], bool)> {
        let is_compressed = self.peek()? >= 0x80;
        let length = self.number(7)?;
        let bytes = self.bytes.get(self.at..self.at.checked_add(length)?)?;
        self.at += length;
        Some((bytes, is_compressed))
    }

    fn text(&mut self) -> Option<Vec<u8>> {
        let (bytes, is_compressed) = self.skip_text()?;
        if !is_compressed {
            return Some(bytes.to_vec());
        }
        let mut text = Vec::new();
        httlib_huffman::decode(bytes, &mut text, DecoderSpeed::OneBit).ok()?;
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn compressed(text: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        httlib_huffman::encode(text, &mut bytes).unwrap();
        [&[0x80 | u8::try_from(bytes.len()).unwrap()], &*bytes].concat()
    }

    /// All bytes passed on, if they arrive in pieces of this size.
    fn passed(bytes: &[u8], piece: usize) -> Vec<u8> {
        let mut frames = Frames::after(3);
        let mut passed = Vec::new();
        for bytes in bytes.chunks(piece) {
            if frames.is_waiting() {
                passed.extend(frames.add(bytes));
                continue;
            }
            let clean = frames.pass(bytes);
            passed.extend_from_slice(&bytes[..clean]);
            if clean < bytes.len() {
                passed.extend(frames.add(&bytes[clean..]));
            }
        }
        passed.extend(frames.rest());
        passed
    }

    /// `:method: POST`, the encoded authority, and a custom header.
    fn request(authority: &[u8]) -> Vec<u8> {
        [&[0x83], authority, &[0x40, 1, b'a', 1, b'b']].concat()
    }

    #[test]
    fn strange_authorities_become_names_of_the_same_length() {
        let path = b"/run/etcd.sock";
        let name = [&[0x41, 14], &[b'0'; 14][..]].concat();
        let packed_name = [&[0x41][..], &compressed(&[b'0'; 14])].concat();
        let literal = [&[0x41, 14], &path[..]].concat();
        let packed = [&[0x41][..], &compressed(path)].concat();
        let named = [&[0x40][..], &compressed(NAME), &compressed(path)].concat();
        let named_after = [&[0x40][..], &compressed(NAME), &packed_name[1..]].concat();
        let cases = [
            (&literal, &name),
            (&packed, &packed_name),
            (&named, &named_after),
            (&vec![0x81], &vec![]),
            (&vec![0x01, 0], &vec![]),
            (&vec![0x11, 0x80], &vec![]),
        ];
        for (before, after) in cases {
            for (flags, head, tail) in [(4, &[][..], &[][..]), (0x2c, &[2, 0, 0, 0, 0, 9], &[0, 0])]
            {
                let whole = |authority: &[u8]| {
                    let payload = [head, &request(authority), tail].concat();
                    [
                        b"PRI",
                        &*frame(4, 0, b"s"),
                        &*frame(HEADERS, flags, &payload),
                        &*frame(0, 1, b"data"),
                    ]
                    .concat()
                };
                for piece in [1, 2, 7, 1000] {
                    assert_eq!(passed(&whole(before), piece), whole(after), "{before:x?} {piece}");
                }
            }
        }
    }

    #[test]
    fn all_else_passes_as_it_is() {
        let good = [&[0x41, 14], &b"127.0.0.1:2379"[..]].concat();
        let broken = [0x41, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff];
        for headers in [request(&good), request(&[]), broken.to_vec(), vec![0x41, 200]] {
            let bytes = [b"PRI", &*frame(HEADERS, 4, &headers), &*frame(HEADERS, 8, &[])].concat();
            for piece in [1, 5, 1000] {
                assert_eq!(passed(&bytes, piece), bytes, "{headers:x?}");
            }
        }
    }

    #[test]
    fn long_texts_have_their_length_in_several_bytes() {
        for length in [1, 126, 127, 128, 254, 255, 300, 5000] {
            for compressed in [false, true] {
                let text = text(length, compressed);
                let mut reader = Reader { bytes: &text, at: 0 };
                assert_eq!(reader.text().unwrap(), vec![b'0'; length]);
                assert_eq!(reader.peek(), None);
            }
        }
    }
}
