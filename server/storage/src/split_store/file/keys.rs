//! Derives the index or the outlines of a file from its blocks, if they are damaged.

use bytes::Bytes;
use crc32c::crc32c_append;
use kvd_core::checkpoint::{BlockId, StoreError};
use kvd_core::mvcc::LargeBlock;

use super::{Dead, Entry, Span, ValueFile, short};

impl ValueFile {
    /// The index; `None` if a block is damaged too. The checksum of the outlines proves that these are the file's blocks.
    ///
    /// A block does not name its checkpoint. That only tells blocks with the same first change apart, so any earlier one
    /// will do.
    pub(super) fn derive_entries(&self) -> Result<Option<Vec<Entry>>, StoreError> {
        let mut rest = Bytes::from(self.read(Span { offset: 0, len: self.outlines.span.offset })?);
        let (mut found, mut offset) = (Vec::new(), 0);
        while !rest.is_empty() {
            let Some(block) = LargeBlock::read_first(&rest) else { return Ok(None) };
            rest = rest.slice(block.bytes.len()..);
            let span = Span { offset, len: short(block.bytes.len() as u64)? };
            let outline_len = short(block.outline.len() as u64)?;
            found.push((Entry { id: block.id, span, outline_len }, block.outline));
            offset += span.len;
        }
        found.sort_unstable_by_key(|(entry, _)| entry.id);
        let crc = found.iter().fold(0, |crc, (_, outline)| crc32c_append(crc, outline));
        Ok((crc == self.outlines.crc).then(|| found.into_iter().map(|(entry, _)| entry).collect()))
    }

    /// The outlines of the live blocks; `None` if one of these is damaged too.
    pub(super) fn derive_outlines(
        &self,
        dead: &Dead,
    ) -> Result<Option<Vec<(BlockId, Bytes)>>, StoreError> {
        let live = self.entries()?.into_iter().enumerate().filter(|(at, _)| !dead.contains(*at));
        let outline = |(_, Entry { id, span, .. })| {
            let block = LargeBlock::read(id, self.read(span)?.into());
            Ok(block.ok().map(|block| (id, block.outline)))
        };
        live.map(outline).collect()
    }
}
