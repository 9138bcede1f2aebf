//! Splits a stream of EDN into the texts of its entries, so that the parser never needs the whole file.

use std::io::{BufRead, Bytes};

use anyhow::{Context, Result, bail, ensure};

/// The size of one entry. A larger entry is an error.
const BYTES_MAX: usize = 64 << 20;
/// The nesting within one entry. Deeper nesting is an error, because converting a value is recursive.
const DEPTH_MAX: usize = 100;

/// The position relative to the vector or list that may enclose all entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Frame {
    Start,
    Absent,
    /// Inside; this byte closes it.
    Open(u8),
    Closed,
}

/// Reads one entry after the other.
pub(super) struct Splitter<R> {
    bytes: Bytes<R>,
    line: u64,
    frame: Frame,
}

impl<R: BufRead> Splitter<R> {
    pub(super) fn new(mut reader: R) -> Result<Self> {
        let byte_order_mark = "\u{feff}".as_bytes();
        if reader.fill_buf()?.starts_with(byte_order_mark) {
            reader.consume(byte_order_mark.len());
        }
        Ok(Self { bytes: reader.bytes(), line: 1, frame: Frame::Start })
    }

    /// The next entry, with the line on which it begins.
    pub(super) fn next_entry(&mut self) -> Result<Option<(u64, String)>> {
        while let Some(byte) = self.byte()? {
            let line = self.line;
            match (byte, self.frame) {
                (b' ' | b'\t' | b'\r' | b'\n' | b',', _) => {}
                (b';', _) => self.skip_comment()?,
                (_, Frame::Closed) => bail!("line {line}: text follows the end of the history"),
                (b'[', Frame::Start) => self.frame = Frame::Open(b']'),
                (b'(', Frame::Start) => self.frame = Frame::Open(b')'),
                (_, Frame::Open(closing)) if byte == closing => self.frame = Frame::Closed,
                (b'{' | b'#', frame) => {
                    self.frame = if frame == Frame::Start { Frame::Absent } else { frame };
                    let text = self.entry(byte).with_context(|| format!("line {line}"))?;
                    return Ok(Some((line, text)));
                }
                _ => bail!("line {line}: expected an EDN map, found `{}`", byte.escape_ascii()),
            }
        }
        let is_open = matches!(self.frame, Frame::Open(_));
        ensure!(!is_open, "line {}: the history is cut off before its closing bracket", self.line);
        Ok(None)
    }

    /// Reads up to the bracket that closes the entry. The parser checks that the brackets match.
    fn entry(&mut self, first: u8) -> Result<String> {
        let mut text = Vec::with_capacity(256);
        text.push(first);
        let mut depth = usize::from(first == b'{');
        let (mut in_string, mut is_escaped, mut tags) = (false, false, 0_usize);
        loop {
            let byte = self.byte()?.context("the entry is cut off")?;
            ensure!(text.len() < BYTES_MAX, "the entry is larger than {} MiB", BYTES_MAX >> 20);
            text.push(byte);
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => in_string = !in_string,
                _ if in_string => {}
                b';' => {
                    self.skip_comment()?;
                    text.push(b'\n');
                }
                // A chain of tags nests without brackets.
                b'#' => tags += 1,
                b'{' | b'[' | b'(' => (depth, tags) = (depth + 1, 0),
                b'}' | b']' | b')' if depth > 1 => (depth, tags) = (depth - 1, 0),
                b'}' | b']' | b')' => return String::from_utf8(text).context("invalid UTF-8"),
                _ => {}
            }
            ensure!(depth + tags <= DEPTH_MAX, "the entry has more than {DEPTH_MAX} levels");
        }
    }

    fn skip_comment(&mut self) -> Result<()> {
        while self.byte()?.is_some_and(|byte| byte != b'\n' && byte != b'\r') {}
        Ok(())
    }

    fn byte(&mut self) -> Result<Option<u8>> {
        let byte = self.bytes.next().transpose()?;
        self.line += u64::from(byte == Some(b'\n'));
        Ok(byte)
    }
}
