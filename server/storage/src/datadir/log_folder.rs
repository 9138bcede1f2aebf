//! The folder of a member's log: in its data directory, or outside, for example on a separate device.
//!
//! The folder is locked like the data directory and has a copy of FORMAT that names its owner. So two members never
//! write to one log, no member continues with another's vote, and a log can be moved while its member is stopped.

use std::io;
use std::path::{Path, PathBuf};

use super::error::io_error;
use super::files::{read_text, replace_text};
use super::texts::{format_text, parse_format};
use super::{DataDir, DataDirError, WAL};

const LOCK: &str = "LOCK";
const FORMAT: &str = "FORMAT";

/// Whether a file in the folder belongs to a log.
pub(super) fn is_of_log(name: &str) -> bool {
    name == FORMAT || name.ends_with(".seg") || name.ends_with(".tmp")
}

/// The contents of a folder that is to hold a member's log.
pub enum FoundLog {
    /// No log.
    Nothing,
    /// The member's own log, locked until this is dropped.
    Own(Box<dyn Send + Sync>),
    /// The folder does not exist, contains another member's log, or is used by another process.
    NotOurs,
}

/// The log's folder, locked by this process.
pub(super) struct LogFolder {
    /// Its path on the data directory's disk.
    pub(super) path: PathBuf,
    _lock: Box<dyn Send + Sync>,
}

impl DataDir {
    /// Sets the folder of the log, a path of [`DataDir::disk`]; without one, the log is in the data directory itself.
    /// An existing log there must belong to this member. A log without an owner is accepted, because early versions did
    /// not write one.
    pub fn keep_log_in(&mut self, folder: Option<&Path>) -> Result<(), DataDirError> {
        let root = || self.root.clone();
        let identity = self.identity.ok_or_else(|| DataDirError::Empty { root: root() })?;
        self.ensure_log_is_in(folder)?;
        let folder = folder.unwrap_or(Path::new(WAL));
        // Errors name the folder as the user wrote it.
        let shown = self.root.join(folder);
        let (at, log) = (|error| io_error(&shown, error), || shown.clone());
        self.disk.create_dir_all(folder).map_err(at)?;
        // Most file systems do not need this setting, and refuse it.
        let _refused = self.disk.overwrite_in_place(folder);
        let lock = match self.disk.lock(&folder.join(LOCK)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(DataDirError::LogLocked { root: root(), log: log() });
            }
            other => other.map_err(at)?,
        };
        let format = folder.join(FORMAT);
        match read_text(&*self.disk, &shown, &format)? {
            Some(text) => {
                let (found, _format) = parse_format(&text).map_err(|flaw| flaw.found_in(&shown))?;
                if found != identity {
                    let (root, log) = (root(), log());
                    return Err(DataDirError::LogForeign { root, log, owner: identity, found });
                }
            }
            None => match replace_text(
                &*self.disk,
                &shown,
                &format,
                &format_text(&identity, self.format),
            ) {
                // A member must start even on a full device. The folder inside the data directory needs the copy of
                // FORMAT only when it is moved.
                Err(DataDirError::Io { error, .. })
                    if folder == Path::new(WAL) && error.kind() == io::ErrorKind::StorageFull => {}
                other => other?,
            },
        }
        self.log = Some(LogFolder { path: folder.to_owned(), _lock: lock });
        Ok(())
    }

    /// Checks whether this member's log is in a folder.
    pub fn find_log(&self, folder: &Path) -> Result<FoundLog, DataDirError> {
        match self.segments_in(folder)? {
            None => return Ok(FoundLog::NotOurs),
            Some(0) => return Ok(FoundLog::Nothing),
            Some(_) => {}
        }
        let Ok(lock) = self.disk.lock(&folder.join(LOCK)) else { return Ok(FoundLog::NotOurs) };
        let text = read_text(&*self.disk, folder, &folder.join(FORMAT))?;
        let owner = text.and_then(|text| parse_format(&text).ok()).map(|(owner, _)| owner);
        let is_own = owner.is_none() || owner == self.identity;
        Ok(if is_own { FoundLog::Own(lock) } else { FoundLog::NotOurs })
    }

    /// Refuses to begin a new log if the member's own log is elsewhere: the member would forget its vote and the
    /// entries it acknowledged.
    fn ensure_log_is_in(&self, folder: Option<&Path>) -> Result<(), DataDirError> {
        let own = self.segments_in(Path::new(WAL))?;
        match folder {
            // The log's folder was made durable before FORMAT, so it must exist.
            None if own.is_none() => Err(DataDirError::LogMissing { root: self.root.clone() }),
            Some(folder) if own.unwrap_or(0) > 0 && self.segments_in(folder)?.unwrap_or(0) == 0 => {
                let (root, log) = (self.root.clone(), folder.to_owned());
                Err(DataDirError::LogNotMoved { root, log })
            }
            _ => Ok(()),
        }
    }

    /// The number of log segments in a folder; `None` if the folder does not exist.
    fn segments_in(&self, folder: &Path) -> Result<Option<usize>, DataDirError> {
        match self.disk.list(folder) {
            Ok(names) => Ok(Some(names.iter().filter(|name| name.ends_with(".seg")).count())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error(&self.root.join(folder), error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvd_core::ids::{Incarnation, MemberId};

    use super::super::Identity;
    use super::super::tests::IDENTITY;
    use super::*;
    use crate::fs::{Disk as _, OpenMode, SimDisk};

    /// A member's data directory on its own disk; all members reach the same log folders.
    fn member(logs: &SimDisk, identity: Identity) -> DataDir {
        let root = format!("data-{}-{}", identity.member, identity.incarnation);
        let mut dir = DataDir::open(Arc::new(SimDisk::new()), Path::new(&root)).unwrap();
        dir.create(identity).unwrap();
        dir.disk = Arc::new(logs.clone());
        dir
    }

    fn segment(disk: &SimDisk, folder: &Path) {
        disk.create_dir_all(folder).unwrap();
        disk.open(&folder.join("0000000000000001.seg"), OpenMode::Create).unwrap();
    }

    #[test]
    fn a_log_has_one_owner() {
        let (logs, log) = (SimDisk::new(), Path::new("log"));
        let mut own = member(&logs, IDENTITY);
        let mut other = member(&logs, Identity { member: MemberId(2), ..IDENTITY });
        let mut emptied = member(&logs, Identity { incarnation: Incarnation(8), ..IDENTITY });
        own.keep_log_in(Some(log)).unwrap();
        assert_eq!(own.wal(), log);
        let error = other.keep_log_in(Some(log)).unwrap_err();
        assert!(matches!(error, DataDirError::LogLocked { .. }), "{error}");

        drop(own);
        for dir in [&mut other, &mut emptied] {
            let error = dir.keep_log_in(Some(log)).unwrap_err();
            assert!(matches!(error, DataDirError::LogForeign { .. }), "{error}");
        }
        member(&logs.crash(1), IDENTITY).keep_log_in(Some(log)).unwrap();
    }

    #[test]
    fn a_log_from_before_there_were_marks_is_taken() {
        let (logs, log) = (SimDisk::new(), Path::new("log"));
        segment(&logs, log);
        member(&logs, IDENTITY).keep_log_in(Some(log)).unwrap();
        let mut other = member(&logs, Identity { member: MemberId(2), ..IDENTITY });
        assert!(matches!(other.keep_log_in(Some(log)), Err(DataDirError::LogForeign { .. })));
    }

    #[test]
    fn a_log_may_move_and_is_not_begun_anew() {
        let (disk, root, outside) = (SimDisk::new(), Path::new("data"), Path::new("log"));
        let open = || DataDir::open(Arc::new(disk.clone()), root).unwrap();
        let mut dir = open();
        dir.create(IDENTITY).unwrap();
        dir.keep_log_in(None).unwrap();
        segment(&disk, Path::new(WAL));
        drop(dir);
        assert!(matches!(open().keep_log_in(Some(outside)), Err(DataDirError::LogNotMoved { .. })));

        disk.rename(Path::new(WAL), outside).unwrap();
        assert!(matches!(open().keep_log_in(None), Err(DataDirError::LogMissing { .. })));
        open().keep_log_in(Some(outside)).unwrap();

        disk.rename(outside, Path::new(WAL)).unwrap();
        open().keep_log_in(None).unwrap();
    }

    #[test]
    fn a_directory_whose_cluster_never_came_about_is_given_up() {
        let (disk, root, outside) = (SimDisk::new(), Path::new("data"), Path::new("log"));
        let open = || DataDir::open(Arc::new(disk.clone()), root).unwrap();
        let mut dir = open();
        dir.create(IDENTITY).unwrap();
        dir.keep_log_in(Some(outside)).unwrap();
        segment(&disk, outside);
        disk.open(Path::new("log/notes.txt"), OpenMode::Create).unwrap();
        assert_eq!(open_log(&dir, outside), "not ours", "a process uses it");
        drop(dir);

        let mut dir = open();
        assert!(dir.markers().read().unwrap().founding);
        assert_eq!(open_log(&dir, outside), "own");
        dir.abandon(outside).unwrap();
        assert_eq!((dir.identity(), open_log(&dir, outside)), (None, "nothing"));
        assert!(disk.list(outside).unwrap().contains(&"notes.txt".to_owned()), "it was not ours");
        let other = Identity { member: MemberId(2), ..IDENTITY };
        dir.create(other).unwrap();
        dir.keep_log_in(Some(outside)).unwrap();
        drop(dir);
        assert_eq!(open().identity(), Some(other));
    }

    fn open_log(dir: &DataDir, folder: &Path) -> &'static str {
        match dir.find_log(folder).unwrap() {
            FoundLog::Nothing => "nothing",
            FoundLog::Own(_) => "own",
            FoundLog::NotOurs => "not ours",
        }
    }
}
