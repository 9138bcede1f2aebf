//! A state as a stream, which members send to each other. Files for operators begin with an [`Export`], and come back
//! through a [`StateBuilder`].
//!
//! ```text
//!   header | table rows in order | blocks in order | end
//! ```
//!
//! Each piece is framed: kind, length, bytes, crc32c. A [`Capture`] reads the pieces from one View, so the stream shows
//! one moment however long it takes; a [`Decoder`] reads them from the stream. With a base revision, only blocks after
//! it are sent, and the receiver adds its own blocks up to the base. The hashes of both members must show that they
//! have the same history up to there; otherwise everything is sent. Dead records are never sent: see [`Blocks`].

mod blocks;
mod builder;
mod export;
pub mod founding;
mod newest;
pub mod proof;
pub mod stream_file;

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use self::blocks::Blocks;
pub use self::builder::{Packer, StateBuilder};
pub use self::export::{Export, add_lease};
use crate::checkpoint::{BlockId, Meta, Table};
use crate::codec::{self, DecodeError};
use crate::compression::Dictionaries;
use crate::ids::Revision;
use crate::mvcc::block::Stored;
use crate::tables::row_hash;
use crate::view::{Access, ReadError, Record, View};

/// Version of the stream, in the header.
const VERSION: u8 = 1;

/// Sequence of the one checkpoint that a received store holds.
const SEQUENCE: u64 = 1;

/// Kind, length and checksum of a piece.
const FRAME_BYTES: usize = 1 + 4 + 4;

/// Maximum bytes of one piece. A block contains at most one record beyond its usual limit, and that record is at
/// most as large as a request. A larger piece is invalid.
const PIECE_BYTES_MAX: usize = 512 << 20;

/// One part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// The first piece: describes the following ones, and the state that they are added to.
    Header {
        /// Meta of the checkpoint that the receiver's store will hold.
        meta: Box<Meta>,
        /// Only blocks after this revision follow; `None` if all do.
        base: Option<Revision>,
    },
    /// A table row.
    Row {
        /// The table.
        table: Table,
        /// The row's id.
        id: Bytes,
        /// The row's content.
        row: Bytes,
    },
    /// A block of history.
    Block {
        /// The block's id.
        id: BlockId,
        /// The block's content.
        block: Bytes,
    },
    /// The last piece: the snapshot is complete.
    End,
}

impl Piece {
    /// Appends the framed piece.
    pub fn encode_to(&self, out: &mut BytesMut) {
        let (kind, body) = match self {
            Self::Header { meta, base } => {
                let mut body = vec![VERSION];
                body.put_i64(base.map_or(0, |base| base.0));
                body.extend_from_slice(&codec::encode_meta(meta));
                (0, Bytes::from(body))
            }
            Self::Row { table, id, row } => {
                let mut body = vec![*table as u8];
                body.put_u32(u32::try_from(id.len()).expect("ids of rows are a few bytes"));
                body.extend_from_slice(id);
                body.extend_from_slice(row);
                (1, Bytes::from(body))
            }
            Self::Block { block, .. } => (2, block.clone()),
            Self::End => (3, Bytes::new()),
        };
        out.reserve(FRAME_BYTES + body.len());
        out.put_u8(kind);
        out.put_u32(u32::try_from(body.len()).expect("pieces are far below 4 GiB"));
        out.put_slice(&body);
        out.put_u32(crc32c::crc32c_append(u32::from(kind), &body));
    }

    fn decode(kind: u8, mut body: Bytes) -> Result<Self, DecodeError> {
        match kind {
            0 => {
                let version = body.try_get_u8().map_err(|_| DecodeError::Short)?;
                if version != VERSION {
                    return Err(DecodeError::Version { found: version });
                }
                let base = body.try_get_i64().map_err(|_| DecodeError::Short)?;
                let meta = Box::new(codec::decode_meta(body)?);
                Ok(Self::Header { meta, base: (base > 0).then_some(Revision(base)) })
            }
            1 => {
                let table = body.try_get_u8().map_err(|_| DecodeError::Short)?;
                let table = Table::from_number(table)
                    .ok_or(DecodeError::Tag { what: "table", found: table })?;
                let id = body.try_get_u32().map_err(|_| DecodeError::Short)? as usize;
                if id > body.len() {
                    return Err(DecodeError::Short);
                }
                let id = body.split_to(id);
                Ok(Self::Row { table, id, row: body })
            }
            2 => {
                let first = Stored::decode(body.clone())?.first();
                Ok(Self::Block { id: BlockId { first, sequence: SEQUENCE }, block: body })
            }
            3 => Ok(Self::End),
            found => Err(DecodeError::Tag { what: "piece", found }),
        }
    }
}

/// Reads pieces from a stream of bytes that arrive in parts of any size.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: BytesMut,
}

impl Decoder {
    /// Adds the next bytes of the stream.
    pub fn push(&mut self, bytes: Bytes) {
        self.buffer.extend_from_slice(&bytes);
    }

    /// The next complete piece; `None` until more bytes arrive.
    pub fn next_piece(&mut self) -> Result<Option<Piece>, DecodeError> {
        let Some(&[kind, a, b, c, d]) = self.buffer.get(..5).and_then(|h| h.first_chunk::<5>())
        else {
            return Ok(None);
        };
        let len = u32::from_be_bytes([a, b, c, d]) as usize;
        if len > PIECE_BYTES_MAX {
            return Err(DecodeError::Contradiction("a piece's length"));
        }
        if self.buffer.len() < FRAME_BYTES + len {
            return Ok(None);
        }
        let mut frame = self.buffer.split_to(FRAME_BYTES + len).freeze();
        frame.advance(5);
        let body = frame.split_to(len);
        if frame.get_u32() != crc32c::crc32c_append(u32::from(kind), &body) {
            return Err(DecodeError::Checksum);
        }
        Piece::decode(kind, body).map(Some)
    }
}

/// The history hash after the records of a block, given the hash before them and the dictionaries of the snapshot.
pub fn history_after(
    history: u64,
    block: &Bytes,
    dictionaries: &Dictionaries,
) -> Result<u64, DecodeError> {
    let block = match Stored::decode(block.clone())? {
        Stored::Plain(block) => block,
        Stored::Compressed(block) => {
            let dictionary = block.dictionary().and_then(|id| dictionaries.get(id));
            block.decompress(dictionary.map(AsRef::as_ref))?.into()
        }
    };
    Ok(block.records().iter().fold(history, |history, record| record.chained(history)))
}

/// A state at one moment, to be sent. Keeps its View, which holds up physical compaction.
#[derive(Debug)]
pub struct Capture {
    blocks: Blocks,
    meta: Meta,
    rows: std::vec::IntoIter<(Table, Bytes, Bytes)>,
    base: Option<Revision>,
    at: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Header,
    Rows,
    Blocks,
    Done,
}

impl Capture {
    /// Combines a View, the rows of all tables at its moment, and the meta of a checkpoint of that moment.
    pub(crate) fn new(view: View, meta: Meta, rows: Vec<(Table, Bytes, Bytes)>) -> Self {
        let blocks = Blocks::after(view, Revision(0));
        Self { blocks, meta, rows: rows.into_iter(), base: None, at: Stage::Header }
    }

    /// Leaves out the history that a receiver at this revision already has. Sends everything if the revision is below
    /// the compaction mark, because members can have different remains of compacted history.
    pub fn send_after(&mut self, revision: Revision) {
        let usable = revision > Revision::FIRST
            && revision <= self.meta.revision
            && self.meta.compacted <= Some(revision);
        if usable && self.at == Stage::Header {
            self.base = Some(revision);
            self.blocks = Blocks::after(self.blocks.view.clone(), revision);
        }
    }

    /// Leaves the dictionaries out, for a file that has plain values and that no entries will follow. A dictionary is a
    /// copy of a value, which may have been deleted since.
    #[must_use]
    pub fn without_dictionaries(mut self) -> Self {
        let mut rows: Vec<_> = self.rows.collect();
        for (table, id, row) in rows.extract_if(.., |(table, ..)| *table == Table::Dictionary) {
            self.meta.live_hash = self.meta.live_hash.wrapping_sub(row_hash(table, &id, &row));
        }
        Self { rows: rows.into_iter(), ..self }
    }

    /// Leaves the keys out whose values are lost, and if any value is lost, all history. Only for a file.
    #[must_use]
    pub fn without_lost(mut self) -> Self {
        let (mut rows, mut lost) = (Vec::from_iter(self.rows), BTreeSet::new());
        for (table, id, row) in rows.extract_if(.., |(table, ..)| *table == Table::Lost) {
            let (change, _) =
                codec::decode_change_key(id.clone()).expect("the state has encoded it");
            let (hash, stub) =
                (row_hash(table, &id, &row), Record { change, tombstone: false, bytes: row });
            let keys = self.blocks.view.parts.shared.read();
            let newest = keys.index.get(&stub.lost().key).and_then(|it| it.at(self.meta.revision));
            let of_key = newest.filter(|it| it.change() == change).map_or(0, |_| stub.live_hash());
            self.meta.live_hash = self.meta.live_hash.wrapping_sub(hash).wrapping_sub(of_key);
            lost.insert(change);
        }
        if !lost.is_empty() {
            self.blocks.view = self.blocks.view.omitting(lost);
            self.meta.compacted = self.blocks.view.compacted();
        }
        Self { rows: rows.into_iter(), ..self }
    }

    /// The meta that is sent.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The captured state.
    pub fn view(&self) -> &View {
        &self.blocks.view
    }

    /// The revision that the receiver must have; `None` if everything is sent.
    pub fn base(&self) -> Option<Revision> {
        self.base
    }

    /// The next piece; `None` after the end.
    pub fn next_piece(&mut self, access: Access) -> Result<Option<Piece>, ReadError> {
        if self.at == Stage::Header {
            self.at = Stage::Rows;
            let meta = Box::new(self.meta.clone());
            return Ok(Some(Piece::Header { meta, base: self.base }));
        }
        if self.at == Stage::Rows {
            if let Some((table, id, row)) = self.rows.next() {
                return Ok(Some(Piece::Row { table, id, row }));
            }
            self.at = Stage::Blocks;
        }
        if self.at == Stage::Blocks {
            if let Some((id, block)) = self.blocks.next_block(access)? {
                return Ok(Some(Piece::Block { id, block }));
            }
            self.at = Stage::Done;
            return Ok(Some(Piece::End));
        }
        Ok(None)
    }
}
