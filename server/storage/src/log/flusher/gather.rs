//! Takes work from the queue and encodes it into the next frame.

use std::time::Instant;

use super::{Flusher, Taken, Written};
use crate::log::Work;
use crate::log::contents::{EntryLocation, index_of};
use crate::log::frame::{FrameBuilder, payload_offset, payload_room};
use crate::log::record::Record;

/// Hard limit on a frame's length, whatever the options say, because lengths are stored in 32 bits.
const FRAME_BYTES_LIMIT: usize = 1 << 30;

impl Flusher {
    /// Length of the next record; 0 if only callbacks wait; `None` if there is nothing to do.
    pub(super) fn next_bytes(&self, idle: bool) -> Option<usize> {
        let memory = self.shared.memory();
        let first = memory.queue.iter().find(|work| !matches!(work, Work::Callback(_)));
        match first {
            Some(work) => Some(work.bytes()),
            None if idle && memory.committed_unsaved => Some(Record::POSITION_BYTES),
            None => (!memory.queue.is_empty()).then_some(0),
        }
    }

    /// Moves a purge of written entries ahead of other work, and returns whether there was one. That work may wait for
    /// the very space that the purge frees.
    pub(super) fn hasten_purge(&self) -> bool {
        let mut memory = self.shared.memory();
        let last = self.written.last.filter(|_| memory.queued_truncates == 0);
        let is_due = |work: &Work| match work {
            Work::Purge(upto) => Some(*upto) <= last && upto.index.0 <= index_of(last),
            _ => false,
        };
        let at = memory.queue.iter().position(is_due).filter(|at| *at > 0);
        at.map(|at| memory.queue.make_contiguous()[..=at].rotate_right(1)).is_some()
    }

    /// Bytes of new records that still fit into the segment.
    pub(super) fn room(&self) -> Option<usize> {
        let active = self.active.as_ref()?;
        payload_room(active.file_bytes - active.end)?
            .checked_sub(Record::summary_bytes(&self.written))
    }

    /// Takes as much work as fits into one frame, and the committed position if it must be written. Also returns since
    /// when the work has waited.
    pub(super) fn take_work(&mut self, room: usize, idle: bool) -> Taken {
        let bytes_max = self.options.frame_bytes_max.min(FRAME_BYTES_LIMIT);
        let mut memory = self.shared.memory();
        let (mut taken, mut bytes, mut voted) = (Vec::with_capacity(memory.queue.len()), 0, false);
        while let Some(next) = memory.queue.front() {
            let with_next = bytes + next.bytes();
            let too_many = with_next > bytes_max && bytes > 0;
            // An election waits for each vote, so its frame does not wait for the rest of the queue.
            let waits = voted || too_many || with_next + Record::POSITION_BYTES > room;
            if waits && next.bytes() > 0 {
                break;
            }
            let Some(next) = memory.queue.pop_front() else { break };
            voted |= matches!(next, Work::Vote(_));
            memory.queued_truncates -= usize::from(next.truncation().is_some());
            bytes = with_next;
            taken.push(next);
        }
        // The position may have changed since the caller made room for this frame.
        let has_room = bytes + Record::POSITION_BYTES <= room;
        let write_committed = memory.committed_unsaved && (bytes > 0 || idle) && has_room;
        memory.committed_unsaved &= !write_committed;
        let since = memory.queued_since.take();
        if !memory.queue.is_empty() {
            memory.queued_since = Some(Instant::now());
        }
        (taken, write_committed.then_some(memory.contents.committed), since)
    }

    pub(super) fn encode(&mut self, work: Work, frame: &mut FrameBuilder, written: &mut Written) {
        match work {
            Work::Entry { entry, serial } => {
                // Recovery would refuse such a log, but only at the next start, and on every member.
                let last = index_of(self.written.last);
                assert!(
                    entry.log_id.index.0 > last,
                    "an entry overwrites another without a truncation"
                );
                let active = self.active.as_ref().expect("a frame is built for the active segment");
                let offset = active.end + payload_offset(frame.payload());
                let location = EntryLocation { segment: active.seq, offset };
                written.entries.push((entry.log_id, serial, location));
                self.written.last = Some(entry.log_id);
                Record::Entry(entry).write(frame);
            }
            Work::Vote(vote) => {
                self.written.vote = Some(vote.clone());
                Record::Vote(vote).write(frame);
            }
            Work::Truncate(last) => {
                self.written.last = last;
                Record::Truncate(last).write(frame);
            }
            Work::Purge(upto) => {
                if upto.index.0 > index_of(self.written.purged) {
                    self.written.purged = Some(upto);
                }
                if upto.index.0 >= index_of(self.written.last) {
                    self.written.last = Some(upto);
                }
                Record::Purge(upto).write(frame);
            }
            Work::Callback(on_durable) => written.callbacks.push(on_durable),
        }
    }
}
