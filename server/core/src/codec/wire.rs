//! Varints and length prefixes, from which all of kvd's formats are built.
//!
//! The reader trusts no input. It compares every length with the remaining bytes before using it, and accepts only the
//! shortest form of a varint. It returns slices of the input, never copies.

use std::ops::{Deref, Range};

use bytes::Bytes;

use super::DecodeError;
use crate::ids::{ChangeId, Index, LogId, MemberId, Revision, Term};

/// Maximum length of a 64-bit LEB128 varint.
const VARINT_BYTES_MAX: usize = 10;

/// Room for a few numbers, such as the outcome of a put.
const SMALL_VALUE_BYTES: usize = 32;

/// Encodes one value.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    buffer: Vec<u8>,
}

impl Writer {
    /// Starts with the format's version byte.
    pub(crate) fn versioned(version: u8) -> Self {
        Self::with_room(version, SMALL_VALUE_BYTES)
    }

    /// The same, with room for this many bytes.
    pub(crate) fn with_room(version: u8, bytes: usize) -> Self {
        let mut buffer = Vec::with_capacity(bytes);
        buffer.push(version);
        Self { buffer }
    }

    /// Copies the value into a buffer without spare room, for a value that stays in memory.
    pub(crate) fn finish_tight(self) -> Bytes {
        Bytes::copy_from_slice(&self.buffer)
    }

    pub(crate) fn finish(self) -> Bytes {
        Bytes::from(self.buffer)
    }

    pub(crate) fn u8(&mut self, value: u8) {
        self.buffer.push(value);
    }

    pub(crate) fn flag(&mut self, value: bool) {
        self.u8(u8::from(value));
    }

    pub(crate) fn u64(&mut self, value: u64) {
        put_varint(&mut self.buffer, value);
    }

    /// Zigzag encoding, which keeps small negative numbers short.
    pub(crate) fn i64(&mut self, value: i64) {
        self.u64(((value << 1) ^ (value >> 63)).cast_unsigned());
    }

    pub(crate) fn bytes(&mut self, value: &[u8]) {
        self.u64(value.len() as u64);
        // Otherwise the next number would double the buffer of a large value.
        self.buffer.reserve(value.len() + SMALL_VALUE_BYTES);
        self.buffer.extend_from_slice(value);
    }

    pub(crate) fn fixed_u128(&mut self, value: u128) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    pub(crate) fn fixed_u64(&mut self, value: u64) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    pub(crate) fn fixed_u32(&mut self, value: u32) {
        self.buffer.extend_from_slice(&value.to_be_bytes());
    }

    pub(crate) fn strings(&mut self, values: &[String]) {
        self.u64(values.len() as u64);
        for value in values {
            self.bytes(value.as_bytes());
        }
    }

    pub(crate) fn revision(&mut self, value: Revision) {
        self.i64(value.0);
    }

    pub(crate) fn log_id(&mut self, value: LogId) {
        self.u64(value.term.0);
        self.u64(value.node.0);
        self.u64(value.index.0);
    }

    /// A one and the value for `Some`, a zero for `None`.
    pub(crate) fn option<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        match value {
            None => self.u8(0),
            Some(value) => {
                self.u8(1);
                write(self, value);
            }
        }
    }
}

/// Appends a LEB128 varint.
pub fn put_varint(buffer: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        buffer.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    buffer.push((value & 0x7f) as u8);
}

/// Takes such a number from the front of these bytes.
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut input = Reader::new(*bytes);
    let value = input.u64().ok()?;
    *bytes = &bytes[bytes.len() - input.remaining()..];
    Some(value)
}

/// Length of a LEB128 varint.
pub(crate) fn varint_len(value: u64) -> usize {
    (64 - (value | 1).leading_zeros() as usize).div_ceil(7)
}

/// Decodes one value from front to back. Borrowed input saves counting references, for a caller that keeps no slices.
#[derive(Debug)]
pub(crate) struct Reader<I = Bytes> {
    input: I,
    position: usize,
}

impl<I: Deref<Target = [u8]>> Reader<I> {
    pub(crate) fn new(input: I) -> Self {
        Self { input, position: 0 }
    }

    /// Checks that no bytes remain.
    pub(crate) fn finish(self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            bytes => Err(DecodeError::Trailing { bytes }),
        }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.input.len() - self.position
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        let byte = *self.input.get(self.position).ok_or(DecodeError::Short)?;
        self.position += 1;
        Ok(byte)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0_u64;
        for place in 0..VARINT_BYTES_MAX {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if place == VARINT_BYTES_MAX - 1 && byte > 1 {
                return Err(DecodeError::Varint);
            }
            value |= bits << (7 * place);
            if byte < 0x80 {
                let one_spelling = byte != 0 || place == 0;
                return if one_spelling { Ok(value) } else { Err(DecodeError::Varint) };
            }
        }
        Err(DecodeError::Varint)
    }

    /// Skips bytes that have their length in front, and returns where they are in the input.
    pub(crate) fn span(&mut self) -> Result<Range<usize>, DecodeError> {
        let length = self.u64()?;
        self.skip(length)
    }

    fn skip(&mut self, length: u64) -> Result<Range<usize>, DecodeError> {
        let length = usize::try_from(length).map_err(|_| DecodeError::Short)?;
        if length > self.remaining() {
            return Err(DecodeError::Short);
        }
        self.position += length;
        Ok(self.position - length..self.position)
    }
}

impl Reader {
    /// Checks the version byte first.
    pub(crate) fn versioned(input: Bytes, version: u8) -> Result<Self, DecodeError> {
        let mut reader = Self::new(input);
        match reader.u8()? {
            found if found == version => Ok(reader),
            found => Err(DecodeError::Version { found }),
        }
    }

    pub(crate) fn flag(&mut self, what: &'static str) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(DecodeError::Tag { what, found }),
        }
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        u32::try_from(self.u64()?).map_err(|_| DecodeError::Varint)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, DecodeError> {
        let value = self.u64()?;
        Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed())
    }

    /// The next `length` bytes, as a slice of the input.
    pub(crate) fn take(&mut self, length: u64) -> Result<Bytes, DecodeError> {
        let span = self.skip(length)?;
        Ok(self.input.slice(span))
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let length = self.u64()?;
        self.take(length)
    }

    pub(crate) fn fixed_u128(&mut self) -> Result<u128, DecodeError> {
        let mut value = [0; 16];
        value.copy_from_slice(&self.take(16)?);
        Ok(u128::from_be_bytes(value))
    }

    pub(crate) fn fixed_u64(&mut self) -> Result<u64, DecodeError> {
        let mut value = [0; 8];
        value.copy_from_slice(&self.take(8)?);
        Ok(u64::from_be_bytes(value))
    }

    pub(crate) fn fixed_u32(&mut self) -> Result<u32, DecodeError> {
        let mut value = [0; 4];
        value.copy_from_slice(&self.take(4)?);
        Ok(u32::from_be_bytes(value))
    }

    pub(crate) fn string(&mut self) -> Result<String, DecodeError> {
        let bytes = self.bytes()?;
        String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::Text)
    }

    pub(crate) fn strings(&mut self) -> Result<Vec<String>, DecodeError> {
        self.list(Self::string)
    }

    /// A count, followed by that many items. An item takes at least one byte, so a count above the number of remaining
    /// bytes is invalid.
    pub(crate) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.u64()?;
        if count > self.remaining() as u64 {
            return Err(DecodeError::Short);
        }
        (0..count).map(|_| item(self)).collect()
    }

    pub(crate) fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.flag("option")? { read(self).map(Some) } else { Ok(None) }
    }

    pub(crate) fn revision(&mut self) -> Result<Revision, DecodeError> {
        self.i64().map(Revision)
    }

    pub(crate) fn change(&mut self) -> Result<ChangeId, DecodeError> {
        let main = i64::try_from(self.u64()?).map_err(|_| DecodeError::Varint)?;
        Ok(ChangeId { main: Revision(main), sub: self.u32()? })
    }

    pub(crate) fn log_id(&mut self) -> Result<LogId, DecodeError> {
        let (term, node, index) = (self.u64()?, self.u64()?, self.u64()?);
        Ok(LogId { term: Term(term), node: MemberId(node), index: Index(index) })
    }
}
