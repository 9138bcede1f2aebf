//! Reads the outlines of all files in order of their ids. Only those files are in memory whose ids overlap.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::checkpoint::{BlockId, StoreError};

use super::file::{Dead, ValueFile};

/// See the module.
pub(super) struct Outlines {
    sources: Vec<Source>,
    /// For each source that has more, its next id or a lower one, and its position.
    next: BinaryHeap<Reverse<(BlockId, usize)>>,
}

enum Source {
    Unread(Arc<ValueFile>, Dead),
    Read(std::vec::IntoIter<(BlockId, Bytes)>),
}

impl Outlines {
    /// Of these files, each with an id that none of its blocks is below.
    pub(super) fn new(files: impl Iterator<Item = (BlockId, Arc<ValueFile>, Dead)>) -> Self {
        let numbered = files.enumerate();
        let (sources, next) = numbered
            .map(|(at, (first, file, dead))| (Source::Unread(file, dead), Reverse((first, at))))
            .unzip();
        Self { sources, next }
    }

    /// Visits the outlines before an id, or all that are left.
    pub(super) fn visit_before(
        &mut self,
        end: Option<BlockId>,
        visit: &mut dyn FnMut(BlockId, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        while let Some(&Reverse((id, at))) = self.next.peek()
            && end.is_none_or(|end| id < end)
        {
            self.next.pop();
            let rest = match &mut self.sources[at] {
                Source::Unread(file, dead) => file.outlines(dead)?.into_iter(),
                Source::Read(rest) => {
                    rest.next().map_or(Ok(()), |(id, outline)| visit(id, outline))?;
                    std::mem::take(rest)
                }
            };
            if let Some((id, _)) = rest.as_slice().first() {
                self.next.push(Reverse((*id, at)));
                self.sources[at] = Source::Read(rest);
            }
        }
        Ok(())
    }
}
