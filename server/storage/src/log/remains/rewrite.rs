//! Replaces the files of a damaged log by one segment with the same entries and the same vote.
//!
//! The segment gets its name only when it is complete, and names no earlier one. So after a power cut, it either does not
//! exist or is the whole log.

use std::io;
use std::sync::Arc;

use kvd_core::ids::LogId;

use super::Remains;
use crate::fs::{DiskFile, OpenMode};
use crate::log::frame::{FrameBuilder, Life, SECTOR, SECTOR_BYTES, frame_bytes};
use crate::log::record::{ENTRY_HEAD, RECORD_HEADER, Record, SegmentHead};
use crate::log::segment::{CHUNK, failed, fill};
use crate::log::{LogError, LogState};

impl Remains {
    /// Writes the log anew, durably, and then deletes its old files. Its end must be certain, and no hole left.
    pub fn rewrite(&self, nonce: &mut dyn FnMut() -> u64) -> Result<(), LogError> {
        assert!(self.is_end_certain && self.hole().is_none(), "a log would lose entries");
        let seq = self.files.last_key_value().map_or(1, |(newest, _)| newest + 1);
        let (folder, path) = (&self.folder, self.folder.temporary(seq));
        let _left_by_an_earlier_attempt = folder.remove(&path);
        let file = folder.disk.open(&path, OpenMode::Create);
        let file = file.map_err(|source| failed("create", &path, source))?;
        if let Err(error) = self.write(seq, &file, Life::new(nonce, None)) {
            return folder.remove(&path).and(Err(error));
        }
        folder.rename(&path, seq)?;
        self.files.keys().try_for_each(|old| folder.remove(&folder.segment(*old)))?;
        folder.sync()
    }

    fn write(&self, seq: u64, file: &Arc<dyn DiskFile>, life: Life) -> Result<(), LogError> {
        let io = |source: io::Error| failed("write", &self.folder.temporary(seq), source);
        let LogState { purged, committed, vote, .. } = self.state.clone();
        let mut log = LogState { last: purged, ..self.state.clone() };
        let frames = self.frames();
        let fixed = Record::summary_bytes(&log);
        let lengths = frames.iter().map(|(_, bytes)| frame_bytes(fixed + bytes) as u64);
        // One sector for the head, and one that stays empty and shows where the log ends.
        let file_bytes = 2 * SECTOR_BYTES + lengths.sum::<u64>();
        let (previous_number, last) = (self.number, purged);
        let head = SegmentHead {
            seq,
            file_bytes,
            previous_number,
            last,
            committed,
            purged,
            vote,
            ..SegmentHead::default()
        };
        let (mut at, mut number, mut chain) = (0, self.number, life.chain_start());
        let mut put = |records: Vec<Record>| {
            let mut frame = FrameBuilder::new(life);
            records.iter().for_each(|record| record.write(&mut frame));
            number += 1;
            let bytes;
            (bytes, chain) = frame.finish(number, chain);
            at += bytes.len() as u64;
            file.write_all_at(&bytes, at - bytes.len() as u64).map_err(io)
        };
        put(vec![Record::Head(head)])?;
        for (ids, _) in frames {
            let mut records: Vec<Record> = Record::summary(&log).collect();
            for id in ids {
                records.push(Record::Entry(self.link(id)?.ok_or(LogError::Record)?.entry));
                log.last = Some(id);
            }
            put(records)?;
        }
        fill(&**file, at, file_bytes).and_then(|()| file.sync_data()).map_err(io)
    }

    /// The entries of each frame, with their bytes. The last frame has none, and only names the last entry.
    fn frames(&self) -> Vec<(Vec<LogId>, usize)> {
        let (ids, mut frames) = (Vec::from_iter(self.chain()), vec![(Vec::new(), 0)]);
        for id in ids.into_iter().rev() {
            let (ids, bytes) = frames.last_mut().expect("it begins with one");
            ids.push(id);
            *bytes += RECORD_HEADER + ENTRY_HEAD + self.entries[&id].bytes;
            if *bytes >= CHUNK - SECTOR || Some(id) == self.state.last {
                frames.push((Vec::new(), 0));
            }
        }
        frames
    }
}
