//! Reads a segment of sled 0.34.7, and corrects flipped bits in it by sled's own checksums. Does no I/O.
//!
//! When sled opens, it takes the first damaged message for the end of its log, and erases everything after it. Earlier
//! releases kept no second copy of their databases.
//!
//! ```text
//!   segment   crc32 4 | position in the log 8 | stable position 8 | messages
//!   message   crc32 4 | kind 1 | length varint | segment number varint | page varint | body
//! ```
//!
//! A CRC-32 of up to 512 KiB tells which bit has flipped, if only one has. kvd's own checksums verify the result.

use std::ops::Range;

/// Length of a segment.
pub(super) const SEGMENT_BYTES: usize = 512 << 10;

pub(super) const SEGMENT_HEAD_BYTES: usize = 20;
const MESSAGE_HEAD_BYTES_MAX: usize = 32;

/// A write that a power cut has torn passes for one flipped bit with a chance of its bits in 2^32. So a longer message is
/// corrected only if a whole one follows it.
const LAST_MESSAGE_BYTES_MAX: usize = 8 << 10;

/// The position of a segment among all that sled has written; `None` if it has no valid head.
pub(super) fn number_of(segment: &[u8]) -> Option<u64> {
    let position = u64::from_le_bytes(*segment.get(4..)?.first_chunk()?) ^ u64::MAX >> 1;
    (syndrome_of_head(segment)? == 0).then_some(position / SEGMENT_BYTES as u64)
}

/// The kind, the page and the body of each message, up to one that is damaged or of the segment's former life.
pub(super) fn messages(segment: &[u8]) -> impl Iterator<Item = (u8, u64, Range<usize>)> {
    let (number, mut end) = (number_of(segment), SEGMENT_HEAD_BYTES);
    std::iter::from_fn(move || {
        let (at, message) = (end, Message::read(segment.get(end..)?)?);
        end += message.bytes;
        let is_valid = message.syndrome == 0 && Some(message.segment) == number;
        is_valid.then(|| (segment[at + 4], message.page, at + message.head_bytes..end))
    })
}

/// Corrects a segment, and returns the offsets of the changed bytes.
pub(super) fn correct(segment: &mut [u8]) -> Vec<usize> {
    let mut changed = Vec::new();
    let has_head = |segment: &[u8]| syndrome_of_head(segment) == Some(0);
    if !has_head(segment) {
        let Some(byte) = flip_until(segment, 0..SEGMENT_HEAD_BYTES, has_head) else {
            return changed;
        };
        changed.push(byte);
    }
    let mut at = SEGMENT_HEAD_BYTES;
    while at < segment.len() {
        let rest = &mut segment[at..];
        let length = Message::whole(rest).or_else(|| {
            changed.push(at + correct_message(rest)?);
            Message::whole(rest)
        });
        let Some(length) = length else { break };
        at += length;
    }
    changed
}

/// Corrects the first message, and returns the offset of the changed byte.
fn correct_message(bytes: &mut [u8]) -> Option<usize> {
    let is_right = |bytes: &[u8]| {
        Message::whole(bytes).is_some_and(|length| {
            length <= LAST_MESSAGE_BYTES_MAX || Message::whole(&bytes[length..]).is_some()
        })
    };
    let in_body = Message::read(bytes).and_then(|it| it.flipped_byte());
    let in_body = in_body.and_then(|byte| flip_until(bytes, byte..byte + 1, is_right));
    in_body.or_else(|| flip_until(bytes, 0..MESSAGE_HEAD_BYTES_MAX, is_right))
}

/// Flips the one bit in a range after which the bytes are right, and returns the offset of its byte.
fn flip_until(
    bytes: &mut [u8],
    range: Range<usize>,
    is_right: impl Fn(&[u8]) -> bool,
) -> Option<usize> {
    let bit = (8 * range.start..8 * range.end.min(bytes.len())).find(|bit| {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let is_it = is_right(bytes);
        bytes[bit / 8] ^= u8::from(!is_it) << (bit % 8);
        is_it
    });
    bit.map(|bit| bit / 8)
}

fn syndrome_of_head(segment: &[u8]) -> Option<u32> {
    let (crc, rest) = segment.get(..SEGMENT_HEAD_BYTES)?.split_first_chunk()?;
    Some(!u32::from_le_bytes(*crc) ^ crc32fast::hash(rest))
}

struct Message {
    segment: u64,
    page: u64,
    head_bytes: usize,
    bytes: usize,
    /// Its checksum XOR the right one.
    syndrome: u32,
}

impl Message {
    fn read(bytes: &[u8]) -> Option<Self> {
        let (crc, rest) = bytes.split_first_chunk()?;
        // Kind zero marks what is not a message.
        let mut rest = rest.split_first().filter(|(kind, _)| **kind != 0)?.1;
        let length = usize::try_from(varint(&mut rest)?).ok()?;
        let (segment, page) = (varint(&mut rest)?, varint(&mut rest)?);
        let head_bytes = bytes.len() - rest.len();
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(rest.get(..length)?);
        hasher.update(&bytes[4..head_bytes]);
        let syndrome = !u32::from_le_bytes(*crc) ^ hasher.finalize();
        Some(Self { segment, page, head_bytes, bytes: head_bytes + length, syndrome })
    }

    /// The length of the first message, if it is intact.
    fn whole(bytes: &[u8]) -> Option<usize> {
        Self::read(bytes).filter(|message| message.syndrome == 0).map(|message| message.bytes)
    }

    /// The offset of the byte in its body whose flipped bit would give this syndrome.
    fn flipped_byte(&self) -> Option<usize> {
        const POLYNOMIAL: u32 = 0xedb8_8320;
        let earlier = |it: &u32| Some((it >> 1) ^ ((it & 1) * POLYNOMIAL));
        // The syndromes of the last bit that the checksum covers, of the one before it, and so on.
        let syndromes = std::iter::successors(Some(POLYNOMIAL), earlier);
        let from_end = syndromes.take(8 * (self.bytes - 4)).position(|it| it == self.syndrome)? / 8;
        // It covers the head after the body.
        Some(self.bytes - 1 - from_end.checked_sub(self.head_bytes - 4)?)
    }
}

/// Reads a number as SQLite 4 encodes it, but with the long forms in little endian.
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let first = *bytes.split_off_first()?;
    let mut take = |count: usize| bytes.split_off(..count);
    let big_endian = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
    Some(match first {
        ..=240 => first.into(),
        241..=248 => 240 + take(1)?.iter().fold(u64::from(first - 241), big_endian),
        249 => 2288 + take(2)?.iter().fold(0, big_endian),
        _ => take(usize::from(first - 247))?.iter().rev().fold(0, big_endian),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If a new version of sled has another format, this fails.
    #[test]
    fn each_flipped_bit_of_a_real_segment_is_corrected() {
        let folder = tempfile::tempdir().unwrap();
        let tree = sled::open(folder.path()).unwrap();
        for length in [3000, 0, 300, 20] {
            tree.insert(format!("{length}"), vec![7; length]).unwrap();
        }
        tree.flush().unwrap();
        let whole = std::fs::read(folder.path().join("db")).unwrap();
        assert!(correct(&mut whole.clone()).is_empty());
        let used = whole.iter().rposition(|byte| *byte == 7).unwrap();
        assert!(used > 3320);
        for bit in 0..8 * used {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(correct(&mut bytes) == [bit / 8] && bytes == whole, "bit {bit}");
        }
    }
}
