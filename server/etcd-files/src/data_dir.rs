//! The data directory of a stopped etcd. After a crash, its log has writes that its database lacks.
//!
//! It is read like a snapshot file: `wal` turns those writes into commands and applies them to a state whose store is
//! etcd's database (`overlay`). Only `storage_version` changes such a directory.

mod member;
mod notes;

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd_core::codec::DecodeError;

use self::member::Survey;
pub use self::member::{EtcdMember, Position, Seat};
use self::notes::Notes;
use crate::buckets::Imported;
use crate::error::FileError;
use crate::overlay::Overlay;
use crate::wal::{Damage, Log, Record, Replay, Tail};

/// Bytes of the log that are read at once.
const READ_BYTES: usize = 128 << 10;

/// An open data directory. No etcd can use it meanwhile.
pub(crate) struct DataDir {
    root: PathBuf,
    /// The directory of the log.
    log: PathBuf,
    database: File,
    /// The parts that the last replay left out.
    pub(crate) warnings: Vec<String>,
    /// The facts about the member that the last replay found.
    pub(crate) survey: Survey,
}

/// A position in the log.
#[derive(Clone, Copy)]
struct Place<'a> {
    segment: &'a Path,
    offset: u64,
}

impl DataDir {
    /// Opens the directory, and locks its database.
    pub(crate) fn open(root: &Path, log: &Path) -> Result<Self, FileError> {
        let database = File::open(root.join("member/snap/db"))?;
        database.try_lock_shared()?;
        let (root, log) = (root.to_owned(), log.to_owned());
        Ok(Self { root, log, database, warnings: Vec::new(), survey: Survey::default() })
    }

    /// Another handle of the database.
    pub(crate) fn database(&self) -> io::Result<File> {
        self.database.try_clone()
    }

    /// Applies the requests that the log has and the database lacks; `None` if there are none. Checks the whole log
    /// first.
    pub(crate) fn replay(&mut self, state: &Imported) -> Result<Option<Replay>, FileError> {
        let segments = segments(&self.log)?;
        let mut tail = Tail::after(state.meta.applied.index);
        let mut notes = Notes::open(&self.root)?;
        let mut survey = Survey::default();
        let end = read(&segments, |record, place| {
            notes.take(&record);
            survey.take(&record);
            tail.take(&record).map_err(|error| place.damaged(error))
        })?;
        tail.check().map_err(|error| end.damaged(error))?;
        self.warnings = notes.warnings();
        self.survey = survey.with_tail(&tail);
        if !tail.has_requests() {
            return Ok(None);
        }
        let overlay = Overlay::new(self.database()?, state.clone())?;
        let mut replay =
            Replay::new(Arc::new(overlay), state.version)?.written_by(notes::release(&self.root)?);
        read(&segments, |record, _place| match record {
            Record::Entry(entry) if tail.has(&entry) => Ok(replay.apply(entry)?),
            _ => Ok(()),
        })?;
        Ok(Some(replay))
    }
}

impl Place<'_> {
    fn damaged(self, error: DecodeError) -> FileError {
        FileError::Log {
            segment: self.segment.to_owned(),
            damage: Damage { offset: self.offset, error },
        }
    }
}

/// The log's files in order.
fn segments(folder: &Path) -> Result<Vec<PathBuf>, FileError> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(FileError::NoLog),
        entries => entries?,
    };
    let paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<PathBuf>>>()?;
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "wal");
    let mut segments: Vec<PathBuf> = paths.into_iter().filter(is_segment).collect();
    // The names are numbers with leading zeros.
    segments.sort_unstable();
    if segments.is_empty() { Err(FileError::NoLog) } else { Ok(segments) }
}

/// Passes every record to `take`, and returns where the log ends.
fn read<'a>(
    segments: &'a [PathBuf],
    mut take: impl FnMut(Record, Place<'a>) -> Result<(), FileError>,
) -> Result<Place<'a>, FileError> {
    let mut log = Log::default();
    let mut place = Place { segment: Path::new(""), offset: 0 };
    let mut buffer = vec![0; READ_BYTES];
    for (number, segment) in (1..).zip(segments) {
        let mut file = File::open(segment)?;
        log.begin(file.metadata()?.len(), number == segments.len());
        loop {
            place = Place { segment, offset: log.offset() };
            let record = log
                .next_record()
                .map_err(|Damage { offset, error }| Place { segment, offset }.damaged(error))?;
            if let Some(record) = record {
                take(record, place)?;
                continue;
            }
            match file.read(&mut buffer)? {
                0 => break,
                bytes => log.push(&buffer[..bytes]),
            }
        }
    }
    Ok(place)
}
