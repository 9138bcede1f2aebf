//! Frames: the unit in which the log is written to disk, one group commit each.
//!
//! ```text
//! sector   | mark 2 | header 32 | payload ...                    |  512 bytes
//! sector   | mark 2 | payload ...                     | zeros    |  512 bytes
//! header   version u8, crc32c of payload and padding (alone) u24, payload length u32, segment nonce u64,
//!          frame number u64, the same crc32c (chained) u32, crc32c of the header so far u32
//! ```
//!
//! All numbers are little-endian. A frame begins and ends at a sector boundary, so that writing one never changes an
//! acknowledged byte. The mark is derived from the segment's nonce. It distinguishes a sector of this frame from one
//! that still contains older data, and so a torn write from damage. The nonce also prevents a client from hiding a fake
//! frame inside a value. The short crc verifies a frame whose predecessor is damaged; up to 0.2.0 it was zero. Records
//! and files are handled elsewhere.
//!
//! A device with sectors of 4 KiB, and the page cache, write up to seven acknowledged frames again, unchanged. If a power
//! cut destroys such a sector, that is damage like any other. Frames of 4 KiB would make a log of small writes eight
//! times as large.

use crc32c::{crc32c, crc32c_append};

use super::LogError;

/// Length of a sector; a disk writes it completely or not at all.
pub(super) const SECTOR: usize = 512;
/// The same number, as an offset in a file.
pub(super) const SECTOR_BYTES: u64 = SECTOR as u64;
/// Length of the mark at the start of each sector.
pub(super) const MARK: usize = 2;
/// Length of a frame's header.
const HEADER: usize = 32;
/// Bytes of header and payload in one sector.
const CONTENT: usize = SECTOR - MARK;
/// Room that a frame starts with, so that a usual one is not copied while it grows.
const USUAL_BYTES: usize = 32 * SECTOR;
/// The format that this version writes. Older formats must stay readable forever.
const VERSION: u8 = 1;
/// Minimum number of bits in which the marks of two lives of a file differ, so that one flipped bit never turns one
/// mark into the other, nor into zeros.
const MARK_DISTANCE: u32 = 3;

/// Length on disk of a frame with this payload.
pub(super) fn frame_bytes(payload: usize) -> usize {
    (HEADER + payload).div_ceil(CONTENT) * SECTOR
}

/// Whether these sectors look like parts of frames of some life. A flipped bit in zeros is no mark, and noise repeats none.
pub(super) fn has_frames(sectors: &[u8]) -> bool {
    let starts = sectors.chunks(SECTOR).filter_map(<[u8]>::first_chunk::<MARK>);
    let marks = starts.filter(|it| u16::from_le_bytes(**it).count_ones() >= MARK_DISTANCE);
    let marks = Vec::from_iter(marks);
    marks.len() == 1 || marks.windows(2).any(|pair| pair[0] == pair[1])
}

/// One life of a segment file, from writing its head to its recycling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Life {
    /// Random, never zero.
    pub(super) nonce: u64,
}

impl Life {
    /// Begins a life whose mark cannot be mistaken for the previous life's, nor for zeros.
    pub(super) fn new(nonce: &mut dyn FnMut() -> u64, former: Option<Self>) -> Self {
        let before = former.map_or(0, |former| u16::from_le_bytes(former.mark()));
        let mut step = 0_u64;
        loop {
            // The step makes this loop end even if the source of nonces is broken and repeats itself.
            let life =
                Self { nonce: nonce().wrapping_add(step.wrapping_mul(0x9e37_79b9_7f4a_7c15)) };
            let mark = u16::from_le_bytes(life.mark());
            let apart = (mark ^ before).count_ones() >= MARK_DISTANCE;
            if life.nonce != 0 && apart && mark.count_ones() >= MARK_DISTANCE {
                return life;
            }
            step += 1;
        }
    }

    /// The bytes at the start of each sector of a frame.
    pub(super) fn mark(self) -> [u8; MARK] {
        let [a, b, ..] = self.chain_start().to_le_bytes();
        [a, b]
    }

    /// The value that the first frame's payload crc continues.
    pub(super) fn chain_start(self) -> u32 {
        crc32c(&self.nonce.to_le_bytes())
    }
}

/// The header of a frame as read from disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Length of the payload.
    pub(super) length: u32,
    /// The life of the file to which the frame belongs.
    pub(super) life: Life,
    /// The frame's number in the whole log, from 1.
    pub(super) number: u64,
    /// Chained crc of the payload and its padding.
    pub(super) crc: u32,
    /// The low bytes of that crc without the chain.
    alone: [u8; 3],
}

impl Header {
    /// Parses the header at the start of a sector; `None` if no frame starts there.
    pub(super) fn read(sector: &[u8]) -> Result<Option<Self>, LogError> {
        let Some(header) = sector.get(MARK..MARK + HEADER) else { return Ok(None) };
        if crc32c(&header[..28]) != u32_at(header, 28) {
            return Ok(None);
        }
        let life = Life { nonce: u64_at(header, 8) };
        if sector[..MARK] != life.mark() {
            return Ok(None);
        }
        if header[0] != VERSION {
            return Err(LogError::Unsupported { what: "frame", version: header[0] });
        }
        let (length, number, crc) = (u32_at(header, 4), u64_at(header, 16), u32_at(header, 24));
        Ok(Some(Self { length, life, number, crc, alone: [header[1], header[2], header[3]] }))
    }

    /// Length of the whole frame on disk.
    pub(super) fn frame_bytes(&self) -> usize {
        frame_bytes(self.length as usize)
    }

    /// The frame's payload without marks; `None` if any bit has changed.
    pub(super) fn payload(&self, frame: &[u8], chain: u32) -> Option<Vec<u8>> {
        self.verified(frame, |content| crc32c_append(chain, content) == self.crc)
    }

    /// The same for a frame whose predecessor's header is lost.
    pub(super) fn payload_alone(&self, frame: &[u8]) -> Option<Vec<u8>> {
        self.verified(frame, |content| crc32c(content).to_le_bytes()[..3] == self.alone)
    }

    fn verified(&self, frame: &[u8], is_right: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        let mut payload = Vec::with_capacity(frame.len());
        for (at, sector) in frame.chunks(SECTOR).enumerate() {
            if sector[..MARK] != self.life.mark() {
                return None;
            }
            payload.extend_from_slice(&sector[content_start(at)..]);
        }
        if !is_right(&payload) {
            return None;
        }
        payload.truncate(self.length as usize);
        Some(payload)
    }
}

/// Offset on disk, from the start of a frame, of this byte of its payload.
pub(super) fn payload_offset(at: usize) -> u64 {
    let content = HEADER + at;
    (content / CONTENT * SECTOR + MARK + content % CONTENT) as u64
}

/// The largest payload of a frame in this many bytes on disk; `None` if no frame fits.
pub(super) fn payload_room(bytes: u64) -> Option<usize> {
    let sectors = usize::try_from(bytes / SECTOR_BYTES).unwrap_or(usize::MAX / SECTOR);
    (sectors * CONTENT).checked_sub(HEADER)
}

/// Where the payload starts in a frame's sector with this number.
fn content_start(sector_in_frame: usize) -> usize {
    if sector_in_frame == 0 { MARK + HEADER } else { MARK }
}

/// A frame while it is being filled.
pub(super) struct FrameBuilder {
    life: Life,
    bytes: Vec<u8>,
    payload: usize,
}

impl FrameBuilder {
    /// Begins an empty frame.
    pub(super) fn new(life: Life) -> Self {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        bytes.extend_from_slice(&life.mark());
        bytes.resize(MARK + HEADER, 0);
        Self { life, bytes, payload: 0 }
    }

    /// Length of the payload so far.
    pub(super) fn payload(&self) -> usize {
        self.payload
    }

    /// Appends to the payload.
    pub(super) fn push(&mut self, mut content: &[u8]) {
        self.payload += content.len();
        while !content.is_empty() {
            let filled = self.bytes.len() % SECTOR;
            if filled == 0 {
                self.bytes.extend_from_slice(&self.life.mark());
                continue;
            }
            let (now, later) = content.split_at(content.len().min(SECTOR - filled));
            self.bytes.extend_from_slice(now);
            content = later;
        }
    }

    /// Finishes the frame. Returns its bytes and the chain value that the next frame continues.
    pub(super) fn finish(mut self, number: u64, chain: u32) -> (Vec<u8>, u32) {
        self.bytes.resize(self.bytes.len().next_multiple_of(SECTOR), 0);
        let (mut crc, mut alone) = (chain, 0);
        for (at, sector) in self.bytes.chunks(SECTOR).enumerate() {
            let content = &sector[content_start(at)..];
            (crc, alone) = (crc32c_append(crc, content), crc32c_append(alone, content));
        }
        let length = u32::try_from(self.payload).expect("the flusher keeps frames below 2 GiB");
        let header = &mut self.bytes[MARK..MARK + HEADER];
        header[0] = VERSION;
        header[1..4].copy_from_slice(&alone.to_le_bytes()[..3]);
        header[4..8].copy_from_slice(&length.to_le_bytes());
        header[8..16].copy_from_slice(&self.life.nonce.to_le_bytes());
        header[16..24].copy_from_slice(&number.to_le_bytes());
        header[24..28].copy_from_slice(&crc.to_le_bytes());
        let own = crc32c(&header[..28]);
        header[28..].copy_from_slice(&own.to_le_bytes());
        (self.bytes, crc)
    }
}

/// The four bytes at `at`, which must exist.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut value = [0; 4];
    value.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(value)
}

/// The eight bytes at `at`, which must exist.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut value = [0; 8];
    value.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(payload: &[u8]) -> (Vec<u8>, u32) {
        let mut builder = FrameBuilder::new(Life { nonce: 0x1122_3344_5566_7788 });
        builder.push(payload);
        builder.finish(7, 99)
    }

    #[test]
    fn a_frame_is_read_back_at_every_size() {
        for size in [0, 1, 477, 478, 479, 987, 988, 989, 5000] {
            let payload: Vec<u8> = (0..size).map(|at: usize| at.to_le_bytes()[0]).collect();
            let (bytes, crc) = frame(&payload);
            assert_eq!(bytes.len(), frame_bytes(size));
            let header = Header::read(&bytes).unwrap().unwrap();
            assert_eq!((header.number, header.crc, header.frame_bytes()), (7, crc, bytes.len()));
            assert_eq!(header.payload(&bytes, 99).unwrap(), payload);
            assert_eq!(header.payload_alone(&bytes).unwrap(), payload);
            assert_eq!(header.payload(&bytes, 98), None, "another chain");
        }
    }

    #[test]
    fn each_flipped_bit_is_noticed() {
        let (bytes, _) = frame(&[5; 700]);
        for bit in 0..bytes.len() * 8 {
            let mut rotten = bytes.clone();
            rotten[bit / 8] ^= 1 << (bit % 8);
            let payload = Header::read(&rotten).ok().flatten().and_then(|h| h.payload(&rotten, 99));
            assert_eq!(payload, None, "bit {bit}");
        }
    }

    #[test]
    fn golden_bytes() {
        let (bytes, _) = frame(b"kvd");
        let hex: String = bytes[..40].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "165101054029030000008877665544332211070000000000000040524215c5dd9fdf6b7664000000"
        );
        assert!(bytes[37..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_broken_source_of_nonces_still_gives_marks_apart() {
        for constant in [0, 1, u64::MAX] {
            let first = Life::new(&mut || constant, None);
            let second = Life::new(&mut || constant, Some(first));
            let marks = [first, second].map(|life| u16::from_le_bytes(life.mark()));
            assert!((marks[0] ^ marks[1]).count_ones() >= MARK_DISTANCE);
            assert!(marks.iter().all(|mark| mark.count_ones() >= MARK_DISTANCE));
        }
    }
}
