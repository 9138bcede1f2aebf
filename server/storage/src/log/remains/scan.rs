//! Finds the whole frames among the damaged ones, and judges whether the last of them is the end of the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::mutants::{Mutant, active};

use super::{Place, Remains};
use crate::fs::{DiskFile, OpenMode};
use crate::log::contents::{EntryLocation, index_of};
use crate::log::frame::{Header, Life, SECTOR, SECTOR_BYTES, has_frames, payload_offset};
use crate::log::record::{Record, SegmentHead};
use crate::log::recovery::tear::{Tear, Trouble};
use crate::log::recovery::{START_BYTES, read_head};
use crate::log::segment::{CHUNK, Folder, Window, failed, is_old, seq_of};
use crate::log::{LogError, LogState};

struct Scan {
    remains: Remains,
    /// Whether the state has these parts. A damaged frame may have changed them, and a later record repeats them.
    knows_last: bool,
    knows_vote: bool,
    /// Where the last whole frame ends.
    end: Option<End>,
    /// Whether a later file may have held frames.
    has_later: bool,
}

struct End {
    seq: u64,
    offset: u64,
    life: Life,
    head: Option<SegmentHead>,
}

pub(super) fn read(folder: Folder) -> Result<Remains, LogError> {
    let names = folder.disk.list(&folder.path).map_err(|it| failed("list", &folder.path, it))?;
    let remains = Remains {
        folder: folder.clone(),
        files: BTreeMap::new(),
        entries: BTreeMap::new(),
        state: LogState::default(),
        number: 0,
        is_end_certain: false,
    };
    let mut scan =
        Scan { remains, knows_last: false, knows_vote: false, end: None, has_later: false };
    for seq in names.iter().filter_map(|name| seq_of(name)) {
        let path = folder.segment(seq);
        let file = match folder.disk.open(&path, OpenMode::Read) {
            // A log that runs meanwhile has purged and reused it.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                scan.has_later = true;
                continue;
            }
            opened => opened.map_err(|it| failed("open", &path, it))?,
        };
        scan.file(seq, &file).map_err(|trouble| trouble.at(seq, 0))?;
        scan.remains.files.insert(seq, file);
    }
    let is_known = scan.knows_last && scan.knows_vote && !scan.has_later;
    if let Some(end) = scan.end.filter(|_| is_known) {
        scan.remains.is_end_certain = match end.judge(&scan.remains.files[&end.seq]) {
            Err(Trouble::Damage(_)) => active(Mutant::DoubtfulEndKept),
            judged => judged.map(|()| true).map_err(|it| it.at(end.seq, end.offset))?,
        };
    }
    Ok(scan.remains)
}

impl Scan {
    fn file(&mut self, seq: u64, file: &Arc<dyn DiskFile>) -> Result<(), Trouble> {
        let (mut window, file_bytes) = (Window::new(Arc::clone(file), CHUNK), file.len()?);
        let start = window.get(0, START_BYTES)?.to_vec();
        if start.len() < 2 * SECTOR {
            self.has_later = true;
            return Ok(());
        }
        let found = read_head(seq, &start);
        let is_written = start.chunks(SECTOR).take(2).all(|it| !is_old(it, None));
        let may_be_used = found.is_err() && (is_written || has_frames(&start[SECTOR..]));
        let (life, head) = match found {
            Ok(Some((header, head))) if head.seq == seq => (Some(header.life), Some(head)),
            Err(error) if !error.is_damage() => return Err(error.into()),
            // A frame begins in the second sector, so no client can have written what looks like a header there.
            _ => (Header::read(&start[SECTOR..])?.map(|header| header.life), None),
        };
        self.has_later |= may_be_used && life.is_none();
        let life = if may_be_used && life.is_none() {
            self.only_life(&mut window, file_bytes)?
        } else {
            life
        };
        let (mut at, mut chain) = (0, life.map(Life::chain_start));
        while at + SECTOR_BYTES <= file_bytes {
            let header = Header::read(window.get(at, SECTOR)?)?;
            // A spare has frames of its former life.
            let is_newer = |it: &Header| it.number > self.remains.number;
            let header = header.filter(is_newer).filter(|it| life.is_none_or(|own| own == it.life));
            let Some(header) = header else {
                at += SECTOR_BYTES;
                continue;
            };
            let length = header.frame_bytes();
            let mut payload = None;
            if life.is_some() && at + length as u64 <= file_bytes {
                let frame = window.get(at, length)?;
                payload = chain.and_then(|chain| header.payload(frame, chain));
                payload = payload.or_else(|| header.payload_alone(frame));
            }
            let end = at + length as u64;
            if let Some(payload) = payload {
                self.frame(header.number, EntryLocation { segment: seq, offset: at }, payload)?;
                self.end = Some(End { seq, offset: end, life: header.life, head: head.clone() });
                self.has_later = false;
            } else {
                self.has_later |= self.end.as_ref().is_none_or(|end| end.seq != seq);
            }
            (at, chain) = (end, Some(header.crc));
        }
        Ok(())
    }

    /// The life of a file whose beginning is lost, if all headers of newer frames have the same. A header that a client
    /// has hidden in a value would contradict the real ones.
    fn only_life(&self, window: &mut Window, file_bytes: u64) -> Result<Option<Life>, Trouble> {
        let mut life = None;
        for at in (0..file_bytes).step_by(SECTOR) {
            let header =
                Header::read(window.get(at, SECTOR)?)?.filter(|it| it.number > self.remains.number);
            if header.is_some_and(|it| *life.get_or_insert(it.life) != it.life) {
                return Ok(None);
            }
        }
        Ok(life)
    }

    fn frame(&mut self, number: u64, at: EntryLocation, payload: Vec<u8>) -> Result<(), LogError> {
        if std::mem::replace(&mut self.remains.number, number) + 1 != number {
            (self.knows_last, self.knows_vote) = (false, false);
        }
        let (length, mut rest) = (payload.len(), Bytes::from(payload));
        while !rest.is_empty() {
            let offset = at.offset + payload_offset(length - rest.len());
            self.record(Record::read(&mut rest)?, EntryLocation { offset, ..at });
        }
        Ok(())
    }

    fn record(&mut self, record: Record, location: EntryLocation) {
        let state = &mut self.remains.state;
        match record {
            Record::Entry(entry) => {
                let previous = state.last.replace(entry.log_id);
                if std::mem::replace(&mut self.knows_last, true) {
                    let (bytes, place) = (entry.payload.len(), Place::Segment(location));
                    self.remains.keep(entry.log_id, previous, bytes, place);
                }
            }
            Record::Vote(vote) => (state.vote, self.knows_vote) = (Some(vote), true),
            Record::Truncate(last) => (state.last, self.knows_last) = (last, true),
            Record::Committed(committed) => state.committed = committed,
            Record::Purge(upto) => {
                if upto.index.0 >= index_of(state.last) {
                    state.last = Some(upto);
                }
                self.remains.purge(upto);
            }
            Record::Head(SegmentHead { last, committed, purged, vote, .. }) => {
                *state = LogState { purged, last, committed, vote };
                (self.knows_last, self.knows_vote) = (true, true);
            }
        }
    }
}

impl End {
    /// Fails if a frame after this one may have been acknowledged.
    fn judge(&self, file: &Arc<dyn DiskFile>) -> Result<(), Trouble> {
        let (at, life, file_bytes) = (self.offset, self.life, file.len()?);
        if self.head.as_ref().is_some_and(|head| head.file_bytes == at) {
            return Ok(());
        }
        let mut window = Window::new(Arc::clone(file), CHUNK);
        let next = Header::read(window.get(at, SECTOR)?)?.filter(|header| header.life == life);
        let former = self.head.as_ref().map(|head| Life { nonce: head.former });
        let former = former.filter(|former| former.nonce != 0);
        let tear = Tear { window: &mut window, life, former, at, file_bytes };
        tear.judge(next.map(|header| header.frame_bytes() as u64)).map(drop)
    }
}
