//! Tracks which blocks are garbage. Compaction removes long ranges of history, so one mark covers a whole range.
//!
//! Pure. A mark says that every block in a range that was written before some checkpoint is dead. Blocks that later
//! checkpoints write there are alive, and split the range. So a reader of live blocks can skip from the end of one
//! range to the next. Marks of later checkpoints may cover earlier ones, but the ranges here never overlap: the later
//! mark covers more.

use std::collections::BTreeMap;
use std::ops::Range;

use kvd_core::checkpoint::BlockId;

/// Dead blocks, grouped into ranges.
#[derive(Clone, Debug, Default)]
pub(super) struct DeadRanges {
    /// Maps the first name of each range to the name after its last one, and to the checkpoint as of which the range is
    /// dead.
    stretches: BTreeMap<BlockId, (BlockId, u64)>,
}

/// The names from `first` to `last`, both included.
pub(super) fn names(first: BlockId, last: BlockId) -> Range<BlockId> {
    first..BlockId { sequence: last.sequence + 1, ..last }
}

impl DeadRanges {
    /// Whether this block is dead.
    pub(super) fn hold(&self, id: BlockId) -> bool {
        let before = self.stretches.range(..=id).next_back();
        before.is_some_and(|(_, (end, since))| id < *end && id.sequence < *since)
    }

    /// Marks blocks with these names from before a checkpoint as dead. Must be called in the order of checkpoints.
    pub(super) fn bury(&mut self, names: Range<BlockId>, since: u64) {
        let Range { start, end } = names;
        let before = self.stretches.range(..start).next_back().map(|(begin, _)| *begin);
        let first = before.unwrap_or(start);
        let touched: Vec<BlockId> = self.stretches.range(first..end).map(|(id, _)| *id).collect();
        for begin in touched {
            let Some((until, earlier)) = self.stretches.remove(&begin) else { continue };
            if begin < start {
                self.stretches.insert(begin, (until.min(start), earlier));
            }
            if until > end {
                self.stretches.insert(end, (until, earlier));
            }
        }
        self.stretches.insert(start, (end, since));
    }

    /// Records that a new block was written inside a dead range.
    pub(super) fn spare(&mut self, id: BlockId) {
        let Some((begin, (end, since))) = self.stretches.range(..=id).next_back() else { return };
        let (begin, end, since) = (*begin, *end, *since);
        if id >= end {
            return;
        }
        self.stretches.remove(&begin);
        let behind = names(id, id).end;
        for part in [begin..id, behind..end].into_iter().filter(|part| !part.is_empty()) {
            self.stretches.insert(part.start, (part.end, since));
        }
    }

    /// Whether this name lies inside a range of dead blocks.
    #[cfg(test)]
    fn surround(&self, id: BlockId) -> bool {
        self.end_after(id) != id
    }

    /// The first name after a dead block that may belong to a live one.
    pub(super) fn end_after(&self, dead: BlockId) -> BlockId {
        let mut end = dead;
        while let Some((_, (next, _))) = self.stretches.range(..=end).next_back()
            && *next > end
        {
            end = *next;
        }
        end
    }

    /// Records runs of blocks that a checkpoint freed.
    pub(super) fn bury_runs(&mut self, freed: &[Vec<BlockId>], since: u64) {
        for run in freed {
            if let (Some(first), Some(last)) = (run.first(), run.last()) {
                self.bury(names(*first, *last), since);
            }
        }
    }

    /// Records that all blocks of this range, dead since that checkpoint, are deleted.
    pub(super) fn clear(&mut self, names: &Range<BlockId>, since: u64) {
        let within = self.stretches.range(names.clone()).filter(|(_, (_, then))| *then == since);
        let cleared: Vec<BlockId> = within.map(|(begin, _)| *begin).collect();
        for begin in cleared {
            self.stretches.remove(&begin);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::{ChangeId, Revision};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn id(main: i64, sequence: u64) -> BlockId {
        BlockId { first: ChangeId { main: Revision(main), sub: 0 }, sequence }
    }

    proptest! {
        #[test]
        fn it_is_what_all_marks_say_together(
            marks in vec((0..20_i64, 0..8_i64, 0..6_u64, 0..30_i64), 0..12),
        ) {
            let mut dead_ranges = DeadRanges::default();
            let mut said = Vec::new();
            for (since, (main, length, sequence, written)) in (1..).zip(marks) {
                let names = names(id(main, sequence), id(main + length, sequence));
                dead_ranges.bury(names.clone(), since);
                said.push((names, since));
                dead_ranges.spare(id(written, since));
                prop_assert!(!dead_ranges.surround(id(written, since)));
            }
            let holds = |id: BlockId| {
                said.iter().any(|(names, since)| names.contains(&id) && id.sequence < *since)
            };
            for id in (0..30).flat_map(|main| (0..14).map(move |sequence| id(main, sequence))) {
                prop_assert_eq!(dead_ranges.hold(id), holds(id), "{:?}", id);
                let end = dead_ranges.end_after(id);
                prop_assert!(!dead_ranges.surround(end) && (end > id || !dead_ranges.hold(id)), "{:?}", id);
            }
            for (names, since) in said {
                dead_ranges.clear(&names, since);
            }
            prop_assert!(dead_ranges.stretches.is_empty());
        }
    }
}
