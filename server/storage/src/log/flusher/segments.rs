//! The flusher's files: begins the next segment, prepares spares ahead, and turns old segments into spares.
//!
//! Segments have 256 KiB to 16 MiB. They are filled in advance and reused by renaming them, because overwriting a file
//! is faster than extending it, and writes no metadata.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::{Active, Flusher, has_space};
use crate::fs::{OpenMode, Shortage};
use crate::log::LogError;
use crate::log::contents::index_of;
use crate::log::frame::{FrameBuilder, Life, SECTOR, SECTOR_BYTES, frame_bytes};
use crate::log::record::{Record, SegmentHead};
use crate::log::segment::{Filling, Segment, Spare, copy_all, failed, fill, seq_of};

/// If a segment has at most this many unused bytes at its end, clearing them is cheaper than creating a new file.
const CLEAR_BYTES_MAX: u64 = 4 * 1024 * 1024;

impl Flusher {
    /// Begins the next segment, large enough for a frame with this payload. Returns false if there is no space for one.
    pub(super) fn roll(&mut self, payload: usize) -> Result<bool, LogError> {
        if self.spares.is_empty() && !self.finish_spare()? {
            return Ok(false);
        }
        let needed = SECTOR_BYTES + frame_bytes(payload) as u64;
        let folder = self.folder.clone();
        let Some(spare) = self.spares.front_mut() else { return Ok(false) };
        if spare.file_bytes < needed {
            let path = folder.segment(spare.seq);
            let (file, from) = (spare.file.as_ref(), spare.file_bytes);
            let extended = fill(file, from, needed).and_then(|()| file.sync_data());
            if !has_space(extended, |source| failed("extend", &path, source))? {
                // A smaller frame may begin this segment, and its write syncs only its own sectors.
                let undone = file.set_len(from).and_then(|()| file.sync_data());
                if !has_space(undone, |source| failed("shorten", &path, source))? {
                    // After a failed sync, the content of the file is uncertain.
                    self.spares.pop_front().map_or(Ok(()), |spare| self.remove(spare.seq))?;
                }
                return Ok(false);
            }
            spare.file_bytes = needed;
        }
        let Some(spare) = self.spares.pop_front() else { return Ok(false) };
        self.begin(spare)
    }

    /// Writes the head of a new segment, durably and alone, because the frames after it rely on it. Returns false if
    /// there is no space; then no segment has begun.
    fn begin(&mut self, spare: Spare) -> Result<bool, LogError> {
        let life = Life::new(&mut self.options.nonce, spare.former);
        let previous = self.shared.memory().segments.keys().next_back().copied();
        assert!(
            previous < Some(spare.seq),
            "recovery would read the new segment before an older one"
        );
        assert!(self.stuck.is_none(), "a segment begins before the last frame is durable");
        let mut frame = FrameBuilder::new(life);
        let head = SegmentHead {
            seq: spare.seq,
            file_bytes: spare.file_bytes,
            former: spare.former.map_or(0, |former| former.nonce),
            previous: previous.unwrap_or(0),
            previous_number: self.number,
            previous_crc: self.crc,
            last: self.written.last,
            committed: self.written.committed,
            purged: self.written.purged,
            vote: self.written.vote.clone(),
        };
        Record::Head(head).write(&mut frame);
        let (file, file_bytes) = (Arc::clone(&spare.file), spare.file_bytes);
        let next = Active { seq: spare.seq, file, life, end: 0, file_bytes };
        let before = (self.active.replace(next), self.crc);
        let (bytes, crc) = frame.finish(self.number + 1, life.chain_start());
        if self.write(&bytes, crc)?.is_none() {
            (self.active, self.crc) = before;
            self.spares.push_front(spare);
            return Ok(false);
        }
        let segment =
            Segment { file: spare.file, life, file_bytes, end: SECTOR as u64, index_max: 0 };
        self.shared.memory().segments.insert(spare.seq, segment);
        previous.inspect(|full| self.close_for_writing(*full));
        Ok(true)
    }

    /// Otherwise the open files would grow with the log. If this fails, the segment keeps its descriptors.
    fn close_for_writing(&self, seq: u64) {
        if !self.lacks_descriptors()
            && let Ok(file) = self.folder.disk.open_immutable(&self.folder.segment(seq))
        {
            self.shared.memory().segments.entry(seq).and_modify(|segment| segment.file = file);
        }
    }

    /// Recycles or removes the oldest segment if it is no longer needed. By then, the purge is durable.
    pub(super) fn recycle_one(&mut self) -> Result<bool, LogError> {
        let purged = index_of(self.written.purged);
        let active = self.active.as_ref().map_or(0, |active| active.seq);
        let mut memory = self.shared.memory();
        let Some((&seq, oldest)) = memory.segments.first_key_value() else { return Ok(false) };
        if seq == active || oldest.index_max > purged {
            return Ok(false);
        }
        if MutexGuard::unlocked(&mut memory, || self.lacks_descriptors()) {
            return Ok(false);
        }
        assert_ne!(memory.contents.first_segment(), Some(seq), "the segment has a live entry");
        let Some(segment) = memory.segments.remove(&seq) else { return Ok(false) };
        drop(memory);
        let wanted = self.spares.len() < self.options.spares_max();
        let unused = segment.file_bytes - segment.end;
        let bytes = self.segment_bytes();
        let fits = (bytes / 2..=2 * bytes).contains(&segment.file_bytes);
        if wanted && fits && unused <= CLEAR_BYTES_MAX && segment.file.len().is_ok() {
            self.recycle(seq, segment)?;
        } else {
            self.remove(seq)?;
        }
        Ok(true)
    }

    /// If asked to, copies each segment that has lost its name from the open file. Nothing else is written meanwhile.
    pub(super) fn restore_deleted(&mut self) -> Result<(), LogError> {
        if !std::mem::take(&mut self.shared.memory().may_lack_files) || self.lacks_descriptors() {
            return Ok(());
        }
        // An operator who deletes the whole folder means it.
        let names = self.folder.disk.list(&self.folder.path).unwrap_or_default();
        let present = BTreeSet::from_iter(names.iter().filter_map(|name| seq_of(name)));
        if names.is_empty() {
            return Ok(());
        }
        self.spares.retain(|spare| present.contains(&spare.seq));
        let all = Vec::from_iter(
            self.shared.memory().segments.iter().map(|(seq, it)| (*seq, Arc::clone(&it.file))),
        );
        for (seq, deleted) in all.into_iter().filter(|(seq, _)| !present.contains(seq)) {
            // A segment without a descriptor is gone for good. The member serves on, and may purge it before its next start.
            if let Err(error) = deleted.len() {
                let file = self.folder.segment(seq);
                tracing::warn!(file = %file.display(), %error, "a deleted file cannot be written again");
                continue;
            }
            let (path, mut copy) = (self.folder.temporary(seq), None);
            let copied = self
                .folder
                .disk
                .open(&path, OpenMode::Create)
                .and_then(|file| copy_all(&deleted, &**copy.insert(file)));
            if !has_space(copied, |source| failed("copy a segment to", &path, source))? {
                return copy.map_or(Ok(()), |_| self.folder.remove(&path));
            }
            self.folder.rename(&path, seq)?;
            let mut memory = self.shared.memory();
            let active = self.active.iter_mut().filter(|it| it.seq == seq).map(|it| &mut it.file);
            let files = active.chain(memory.segments.get_mut(&seq).map(|it| &mut it.file));
            files.zip(copy.iter().cycle()).for_each(|(file, copy)| *file = Arc::clone(copy));
            let file = self.folder.segment(seq);
            tracing::warn!(file = %file.display(), "a deleted file was written again");
        }
        Ok(())
    }

    /// Removes a spare that is far too large, because the log has become short or its volume small.
    pub(super) fn remove_spare(&mut self) -> Result<bool, LogError> {
        let bytes_max = 2 * self.segment_bytes();
        // The first one may have been extended for an entry that waits.
        let mut later = self.spares.iter().enumerate().skip(usize::from(self.starved));
        let at = later.find(|(_, spare)| spare.file_bytes > bytes_max).map(|(at, _)| at);
        let at = at.filter(|_| !self.lacks_descriptors());
        let Some(spare) = at.and_then(|at| self.spares.remove(at)) else { return Ok(false) };
        self.remove(spare.seq).map(|()| true)
    }

    /// Entries need no descriptor, so they must not wait behind upkeep that does.
    fn lacks_descriptors(&self) -> bool {
        self.folder.disk.shortage() == Some(Shortage::Descriptors)
    }

    /// The length of a new segment.
    fn segment_bytes(&self) -> u64 {
        let hook = self.shared.hooks().segment_bytes.clone();
        let log_bytes = self.shared.memory().bytes();
        hook.map_or(self.options.segment_bytes, |hook| hook(log_bytes))
    }

    fn remove(&self, seq: u64) -> Result<(), LogError> {
        self.folder.remove(&self.folder.segment(seq))?;
        self.folder.sync()
    }

    /// Clears the data of earlier lives behind the segment's end, so that a spare contains only one life, and renames
    /// the file.
    fn recycle(&mut self, seq: u64, segment: Segment) -> Result<(), LogError> {
        let path = self.folder.segment(seq);
        let describe = |source| failed("clear", &path, source);
        let file = self.folder.disk.open(&path, OpenMode::Write).map_err(describe)?;
        if !has_space(fill(&*file, segment.end, segment.file_bytes), describe)? {
            // Removing the file makes room.
            return self.remove(seq);
        }
        file.sync_data().map_err(describe)?;
        if !self.rename_to_spare(&path)? {
            return Ok(());
        }
        self.spares.push_back(Spare {
            seq: self.next_seq,
            file,
            file_bytes: segment.file_bytes,
            former: Some(segment.life),
        });
        self.next_seq += 1;
        Ok(())
    }

    /// Gives a file the next number. If even that lacks space, as under a quota of btrfs, removes it and returns false.
    fn rename_to_spare(&self, path: &Path) -> Result<bool, LogError> {
        let renamed = self.folder.disk.rename(path, &self.folder.segment(self.next_seq));
        let is_renamed = has_space(renamed, |source| failed("rename", path, source))?;
        if !is_renamed {
            self.folder.remove(path)?;
        }
        self.folder.sync().map(|()| is_renamed)
    }

    /// Fills a piece of a new spare if one is missing. Returns whether it did.
    pub(super) fn prepare_piece(&mut self) -> Result<bool, LogError> {
        if self.spares.len() >= self.options.spares || self.lacks_descriptors() {
            return Ok(false);
        }
        self.fill_piece()
    }

    /// Finishes a spare because it is needed now. Returns false if there is no space.
    pub(super) fn finish_spare(&mut self) -> Result<bool, LogError> {
        let spares = self.spares.len();
        while self.spares.len() == spares {
            if !self.fill_piece()? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fills the next piece of a new spare. Returns false if there is no space.
    fn fill_piece(&mut self) -> Result<bool, LogError> {
        let Some(filling) = self.filling_mut()? else { return Ok(false) };
        let (seq, filled) = (filling.seq, filling.fill_piece());
        let path = self.folder.temporary(seq);
        let mut full = false;
        let filled = filled.map(|done| full = done);
        let space = has_space(filled, |source| failed("fill", &path, source))?;
        if !space {
            // The next attempt may ask for a smaller one.
            self.filling = None;
            self.folder.remove(&path)?;
        }
        if full && let Some(filling) = self.filling.take() {
            // The sequence number is assigned only now: a file that was recycled meanwhile is used earlier, and
            // recovery reads in this order.
            let seq = self.next_seq;
            if !self.rename_to_spare(&path)? {
                return Ok(false);
            }
            self.next_seq += 1;
            self.spares.push_back(filling.into_spare(seq));
        }
        Ok(space)
    }

    /// The file that is being filled; `None` if there is no space for a new one.
    fn filling_mut(&mut self) -> Result<Option<&mut Filling>, LogError> {
        if self.filling.is_none() {
            let path = self.folder.temporary(self.next_seq);
            let created = self.folder.disk.open(&path, OpenMode::Create);
            let mut file = None;
            let created = created.map(|created| file = Some(created));
            has_space(created, |source| failed("create", &path, source))?;
            let Some(file) = file else { return Ok(None) };
            self.filling = Some(Filling::new(self.next_seq, file, self.segment_bytes()));
            self.next_seq += 1;
        }
        Ok(self.filling.as_mut())
    }
}
