//! Opens, checks and reads snapshot files: databases of etcd, which kvd and etcd both send, and the files that earlier
//! releases of kvd sent. The data directory of a stopped etcd serves as well.

mod stream;

use std::fs::File;
use std::io;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use kvd_core::command::Entry;
use kvd_core::ids::Revision;
use kvd_core::lineage::Lineage;
use kvd_core::snapshot::stream_file::{self, HEAD_BYTES, Head};
use kvd_core::snapshot::{Capture, Packer, Piece};
use kvd_core::view::{Access, KvHash, Record, View};
use ring::digest::{self, SHA256_OUTPUT_LEN};

use crate::bbolt::{Db, ReadAt};
use crate::buckets::{Import, Imported};
use crate::data_dir::{DataDir, EtcdMember};
use crate::error::FileError;
use crate::overlay::Overlay;
use crate::wal::Replay;
use crate::{database, storage_version};

/// Bytes read at once.
const READ_BYTES: usize = 128 << 10;

/// Facts about a snapshot that passed the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checked {
    /// Identifies the content. For a database, it is the hash that etcd's tools print; if a log continues the database,
    /// it is the hash of the state; for an earlier format, it is the first four bytes of the SHA-256.
    pub hash: u32,
    /// The store's revision.
    pub revision: Revision,
    /// Number of live keys.
    pub keys: u64,
    /// Size in bytes without the SHA-256.
    pub size_bytes: u64,
}

/// An open snapshot file.
pub struct SnapshotFile<S> {
    source: S,
    /// Size without the SHA-256.
    size_bytes: u64,
    has_hash: bool,
    format: Format,
    /// The data directory that the file belongs to, if it was opened as one.
    data_dir: Option<DataDir>,
}

enum Format {
    /// etcd's database, and its state once it was read.
    Database(Option<Box<State>>),
    /// The format of earlier releases.
    Stream(Head),
}

/// The result of reading a whole file.
enum Content {
    Database(Box<Import>),
    /// The revision, and the number of live keys.
    Stream((Revision, u64)),
}

struct State {
    database: Imported,
    /// The state with what only the log has.
    replay: Option<Replay>,
    /// An earlier state of the replay, which takes the place of its last one.
    held: Option<Capture>,
}

impl SnapshotFile<File> {
    /// Opens a file, or the data directory of a stopped etcd, and checks its beginning and its size.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        if path.is_dir() {
            return Self::open_data_dir(path, &path.join("member/wal"));
        }
        Self::of(File::open(path)?)
    }

    /// Opens the data directory of a stopped etcd whose log is in this directory.
    pub fn open_data_dir(root: &Path, log: &Path) -> Result<Self, FileError> {
        let data_dir = DataDir::open(root, log)?;
        let database = Self::of(data_dir.database()?)?;
        Ok(Self { data_dir: Some(data_dir), ..database })
    }

    /// Checks a whole data directory, and describes the member that it belongs to.
    pub fn etcd_member(&mut self) -> Result<EtcdMember, FileError> {
        self.check(false)?;
        match (&self.data_dir, &self.format) {
            (Some(data_dir), Format::Database(Some(state))) => {
                data_dir.survey.member(&self.source, &state.database.meta)
            }
            _ => Err(FileError::Foreign),
        }
    }

    /// The state of a database that was checked before.
    pub fn view(&mut self) -> Result<View, FileError> {
        if let Format::Database(Some(state)) = &self.format
            && let Some(held) = &state.held
        {
            return Ok(held.view().clone());
        }
        Ok(self.replay()?.view())
    }

    /// Applies the next entry of kvd's log to that state, and returns the new one.
    pub fn follow(&mut self, entry: &Entry) -> Result<View, FileError> {
        let replay = self.replay()?;
        replay.follow(entry)?;
        Ok(replay.view())
    }

    /// Makes the present state the one that is restored, whatever entries follow.
    pub fn hold(&mut self) -> Result<(), FileError> {
        let capture = self.replay()?.capture();
        if let Format::Database(Some(state)) = &mut self.format {
            state.held = Some(capture);
        }
        Ok(())
    }

    /// The version of etcd's database format; `None` if the file does not name it.
    pub fn storage_version(&self) -> Result<Option<String>, FileError> {
        if matches!(self.format, Format::Stream(_)) {
            return Ok(None);
        }
        storage_version::written(&Db::open(&self.source)?)
    }

    /// Hashes the history like etcd's HashKV; zero means the latest revision. Files of earlier releases of kvd have no
    /// such hash.
    pub fn hash_kv(&mut self, revision: i64) -> Result<KvHash, FileError> {
        // etcd's tools change a file when they read it, so its SHA-256 may be wrong. The result shows damage anyway.
        self.check(false)?;
        let hash = self.replay()?.view().hash_kv(revision, Access::Disk);
        hash.map_err(|error| FileError::Replay(error.into_fatal()))?.map_err(FileError::Refused)
    }

    /// The state of a database that was checked before.
    fn replay(&mut self) -> Result<&mut Replay, FileError> {
        let Format::Database(Some(state)) = &mut self.format else {
            return Err(FileError::Foreign);
        };
        match &mut state.replay {
            Some(replay) => Ok(replay),
            none => {
                let overlay = Overlay::new(self.source.try_clone()?, state.database.clone())?;
                Ok(none.insert(Replay::new(Arc::new(overlay), None)?))
            }
        }
    }
}

impl<S: ReadAt + Sync> SnapshotFile<S> {
    /// Does the same with anything that can be read like a file.
    pub fn of(source: S) -> Result<Self, FileError> {
        let found = source.size()?;
        if found == 0 {
            return Err(FileError::Empty);
        }
        let mut head = vec![0; HEAD_BYTES.min(usize::try_from(found).unwrap_or(HEAD_BYTES))];
        source.read_at(0, &mut head)?;
        let (format, size_bytes, has_room) = if stream_file::begins(&head) {
            let head = Head::decode(&head)?;
            (Format::Stream(head), head.size_bytes, false)
        } else {
            let db = Db::open(&source)?;
            let size_bytes = db.size_bytes();
            // In a data directory, the database has room for more pages.
            let has_room = found > size_bytes && found % db.page_size().bytes() as u64 == 0;
            (Format::Database(None), size_bytes, has_room)
        };
        let expected = size_bytes + SHA256_OUTPUT_LEN as u64;
        if found == expected {
            return Ok(Self { source, size_bytes, has_hash: true, format, data_dir: None });
        }
        if found == size_bytes || has_room {
            return Ok(Self { source, size_bytes: found, has_hash: false, format, data_dir: None });
        }
        Err(FileError::Size { found, expected })
    }

    /// The history of a state that was checked before.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        let Format::Database(Some(state)) = &self.format else { return Lineage::default() };
        state.database.lineage.clone()
    }

    /// Whether the file ends with a SHA-256.
    #[must_use]
    pub fn has_hash(&self) -> bool {
        self.has_hash
    }

    /// One line for each part of a data directory that the checked state lacks.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.data_dir.as_ref().map_or_else(Vec::new, |data_dir| data_dir.warnings.clone())
    }

    /// Reads the whole file, and checks its hash and that its content is a consistent state. Without `needs_hash`, a
    /// missing or wrong hash is ignored. A data directory needs no hash, but its log.
    pub fn check(&mut self, needs_hash: bool) -> Result<Checked, FileError> {
        self.check_passing(needs_hash, |_| Ok(()))
    }

    /// The same, and passes every piece of the state to `take`, whose error ends the reading. A database is read only once,
    /// so its blocks come before its header, and count only if this call succeeds.
    pub fn checked_pieces(
        &mut self,
        needs_hash: bool,
        mut take: impl FnMut(Piece) -> io::Result<()>,
    ) -> Result<(), FileError> {
        let mut take = |piece| take(piece).map_err(FileError::from);
        if self.data_dir.is_some() || !matches!(self.format, Format::Database(None)) {
            self.check(needs_hash)?;
            return self.pieces(take);
        }
        let mut packer = Packer::default();
        let mut pass =
            |full: Option<_>| full.map_or(Ok(()), |(id, block)| take(Piece::Block { id, block }));
        self.check_passing(needs_hash, |record| pass(packer.push(record)))?;
        pass(packer.finish())?;
        let Format::Database(Some(state)) = &self.format else { return Err(FileError::Foreign) };
        database::tables(&state.database, &mut take)?;
        take(Piece::End)
    }

    fn check_passing(
        &mut self,
        needs_hash: bool,
        pass: impl FnMut(Record) -> Result<(), FileError>,
    ) -> Result<Checked, FileError> {
        let needs_hash = needs_hash && self.data_dir.is_none();
        if needs_hash && !self.has_hash {
            return Err(FileError::NoHash);
        }
        let (source, size_bytes) = (&self.source, self.size_bytes);
        // At the same time, because each takes seconds for a large file.
        let (hash, content) = thread::scope(|scope| {
            let hash = scope.spawn(|| hash(source, size_bytes));
            let content = match self.format {
                Format::Database(_) => {
                    database::read(source, pass).map(|import| Content::Database(Box::new(import)))
                }
                Format::Stream(head) => stream::check(source, head).map(Content::Stream),
            };
            (hash.join().unwrap_or_else(|panic| resume_unwind(panic)), content)
        });
        let hash = hash?;
        let is_whole = self.has_hash && self.stored_hash()? == hash.as_ref();
        if needs_hash && !is_whole {
            return Err(FileError::WrongHash);
        }
        if !is_whole && matches!(self.format, Format::Database(_)) {
            // Names the page that is damaged.
            Db::open(&self.source)?.check()?;
        }
        let import = match content? {
            Content::Database(import) => import,
            Content::Stream((revision, keys)) => {
                let first = hash.as_ref().iter().take(4);
                let hash = first.fold(0, |hash, byte| hash << 8 | u32::from(*byte));
                return Ok(Checked { hash, revision, keys, size_bytes });
            }
        };
        let database = import.finish(is_whole)?;
        let replay = match &mut self.data_dir {
            Some(data_dir) => data_dir.replay(&database)?,
            None => None,
        };
        let (hash, revision, keys) = match replay.as_ref().map(Replay::view) {
            Some(view) => (view.state_hash().folded(), view.revision(), view.count()),
            None => (database.hash, database.meta.revision, database.keys),
        };
        self.format = Format::Database(Some(Box::new(State { database, replay, held: None })));
        Ok(Checked { hash, revision, keys, size_bytes })
    }

    /// Passes every piece of the state to `take`, from the header to the end.
    pub fn pieces<E: From<FileError>>(
        &mut self,
        take: impl FnMut(Piece) -> Result<(), E>,
    ) -> Result<(), E> {
        if matches!(self.format, Format::Database(None)) {
            self.check(false)?;
        }
        match &mut self.format {
            Format::Database(Some(state)) => {
                match state.held.take().or_else(|| state.replay.as_ref().map(Replay::capture)) {
                    Some(capture) => replayed(&self.source, &state.database, capture, take),
                    None => database::pieces(&self.source, &state.database, take),
                }
            }
            Format::Database(None) => Err(FileError::Foreign.into()),
            Format::Stream(head) => stream::pieces(&self.source, *head, take),
        }
    }

    fn stored_hash(&self) -> io::Result<[u8; SHA256_OUTPUT_LEN]> {
        let mut hash = [0; SHA256_OUTPUT_LEN];
        self.source.read_at(self.size_bytes, &mut hash)?;
        Ok(hash)
    }
}

/// Passes the state after the log to `take`. The history that the database has is read from there, if the log has not
/// compacted it.
fn replayed<E: From<FileError>>(
    source: &impl ReadAt,
    database: &Imported,
    mut capture: Capture,
    mut take: impl FnMut(Piece) -> Result<(), E>,
) -> Result<(), E> {
    capture.send_after(database.meta.revision);
    let mut has_earlier = capture.base().is_none();
    loop {
        let piece = capture.next_piece(Access::Disk);
        let piece = piece.map_err(|error| FileError::Replay(error.into_fatal()))?;
        match piece {
            None => return Ok(()),
            Some(Piece::Header { meta, .. }) => take(Piece::Header { meta, base: None })?,
            Some(piece @ Piece::Row { .. }) => take(piece)?,
            Some(piece) => {
                if !std::mem::replace(&mut has_earlier, true) {
                    database::history(source, &mut take)?;
                }
                take(piece)?;
            }
        }
    }
}

/// SHA-256 of the first bytes: everything except the stored hash.
fn hash(source: &impl ReadAt, size_bytes: u64) -> io::Result<digest::Digest> {
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut buffer = vec![0; READ_BYTES];
    let mut offset = 0;
    while offset < size_bytes {
        let bytes = read_some(source, offset, size_bytes, &mut buffer)?;
        hash.update(bytes);
        offset += bytes.len() as u64;
    }
    Ok(hash.finish())
}

/// Reads the bytes from `offset` on, at most up to `end`, as many as the buffer has room for.
fn read_some<'a>(
    source: &impl ReadAt,
    offset: u64,
    end: u64,
    buffer: &'a mut [u8],
) -> io::Result<&'a [u8]> {
    let length = usize::try_from(end - offset).unwrap_or(usize::MAX).min(buffer.len());
    source.read_at(offset, &mut buffer[..length])?;
    Ok(&buffer[..length])
}
