//! The folder of a member's log: in its data directory, or outside, for example on a separate device.
//!
//! The folder is locked like the data directory and has a copy of FORMAT that names its owner. So two members never
//! write to one log, no member continues with another's vote, and a log can be moved while its member is stopped.

use std::io;
use std::path::{Path, PathBuf};

use kvd_core::ids::Index;

use super::error::io_error;
use super::files::{read_text, replace_text};
use super::texts::{format_text, parse_format};
use super::{DataDir, DataDirError, MEMBER, Marker, WAL, unless_full};

const LOCK: &str = "LOCK";
const FORMAT: &str = "FORMAT";

/// Begins the name of a folder with the segments of a log that was set aside.
pub(super) const ASIDE: &str = "broken-";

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
        let is_inside = folder == Path::new(WAL);
        let owner = read_text(&*self.disk, &shown, &format).and_then(|text| {
            text.map(|text| parse_format(&text)).transpose().map_err(|flaw| flaw.found_in(&shown))
        });
        let owner = match owner {
            // Outside of the data directory, the folder may be another member's.
            Err(DataDirError::Corrupt { .. }) if is_inside => None,
            owner => owner?,
        };
        match owner {
            Some((found, _format)) if found == identity => {}
            Some((found, _format)) => {
                return Err(DataDirError::LogForeign {
                    root: root(),
                    log: log(),
                    owner: identity,
                    found,
                });
            }
            None => {
                let text = format_text(&identity, self.format);
                let written = replace_text(&*self.disk, &shown, &format, &text);
                // The folder inside the data directory needs the copy of FORMAT only when it is moved.
                if is_inside { unless_full(written) } else { written }?;
            }
        }
        self.log = Some(LogFolder { path: folder.to_owned(), _lock: lock });
        Ok(())
    }

    /// Like [`DataDir::keep_log_in`], for a member that starts. Returns whether it has served, and lost its log.
    /// A log counts as lost only in a folder that is known to be the right one, because a forgotten `--wal-dir` and an
    /// unmounted volume look the same, and must be refused.
    pub fn resume_log_in(&mut self, folder: Option<&Path>) -> Result<bool, DataDirError> {
        let markers = self.markers().read()?;
        let path = folder.unwrap_or(Path::new(WAL));
        let is_inside = folder.is_none() && !self.disk.is_elsewhere(path);
        let is_missing = !markers.founding && self.segments_in(path)?.unwrap_or(0) == 0;
        if is_missing && !self.names_in(path)?.unwrap_or_default().contains(&FORMAT.to_owned()) {
            // Nothing is created, so the operator can still move a log here.
            if is_inside && markers.log_inside {
                return Ok(true);
            }
            self.ensure_log_is_in(folder)?;
            return Err(self.log_missing(path));
        }
        self.keep_log_in(folder)?;
        if is_inside != markers.log_inside {
            unless_full(self.markers().write(&Marker::LogInside(is_inside)))?;
        }
        Ok(is_missing)
    }

    /// Moves the segments of a log into a folder beside them, which is named after an index, and leaves the log's folder
    /// ready for a new log. Returns their new place, if there are any. Deletes the log that was set aside before, so
    /// that repairs do not fill the device. If this is interrupted, it can be repeated.
    pub fn set_log_aside(
        &mut self,
        folder: Option<&Path>,
        index: Index,
    ) -> Result<Option<PathBuf>, DataDirError> {
        self.resume_log_in(folder)?;
        let lock = self.log.take();
        let folder = folder.unwrap_or(Path::new(WAL));
        let shown = self.root.join(folder);
        let at = |error| io_error(&shown, error);
        if let (None, Some(identity)) = (&lock, self.identity) {
            // The folder or its FORMAT was lost with the log.
            self.disk.create_dir_all(folder).map_err(at)?;
            self.disk.sync_dir(Path::new(MEMBER)).map_err(at)?;
            let text = format_text(&identity, self.format);
            replace_text(&*self.disk, &shown, &folder.join(FORMAT), &text)?;
        }
        let own = format!("{ASIDE}{index}");
        let (aside, names) = (folder.join(&own), self.disk.list(folder).map_err(at)?);
        // The oldest goes first, so an interruption never leaves a valid log without its end, which an older release
        // would open.
        for name in names.iter().filter(|name| name.ends_with(".seg")) {
            self.disk.create_dir_all(&aside).map_err(at)?;
            self.disk.sync_dir(folder).map_err(at)?;
            self.disk.rename(&folder.join(name), &aside.join(name)).map_err(at)?;
            self.disk.sync_dir(&aside).map_err(at)?;
        }
        self.disk.sync_dir(folder).map_err(at)?;
        if self.names_in(&aside)?.is_none() {
            return Ok(None);
        }
        for name in names.iter().filter(|name| name.starts_with(ASIDE) && **name != own) {
            self.disk.remove_dir_all(&folder.join(name)).map_err(at)?;
        }
        Ok(Some(shown.join(own)))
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
            None if own.is_none() => Err(self.log_missing(Path::new(WAL))),
            Some(folder) if own.unwrap_or(0) > 0 && self.segments_in(folder)?.unwrap_or(0) == 0 => {
                let (root, log) = (self.root.clone(), folder.to_owned());
                Err(DataDirError::LogNotMoved { root, log })
            }
            _ => Ok(()),
        }
    }

    fn log_missing(&self, folder: &Path) -> DataDirError {
        DataDirError::LogMissing { root: self.root.clone(), log: self.root.join(folder) }
    }

    /// The number of log segments in a folder; `None` if the folder does not exist.
    fn segments_in(&self, folder: &Path) -> Result<Option<usize>, DataDirError> {
        let names = self.names_in(folder)?;
        Ok(names.map(|names| names.iter().filter(|name| name.ends_with(".seg")).count()))
    }

    /// The names in a folder; `None` if the folder does not exist.
    fn names_in(&self, folder: &Path) -> Result<Option<Vec<String>>, DataDirError> {
        match self.disk.list(folder) {
            Ok(names) => Ok(Some(names)),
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
    use crate::fs::{Disk as _, OpenMode, Operation, SimDisk};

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

    fn reopen(disk: &SimDisk) -> DataDir {
        DataDir::open_or_create(Arc::new(disk.clone()), Path::new("data"), Some(IDENTITY)).unwrap()
    }

    /// The disk of a member that has served with its log in this folder.
    fn served(folder: Option<&Path>) -> SimDisk {
        let disk = SimDisk::new();
        let mut dir = reopen(&disk);
        assert!(!dir.resume_log_in(folder).unwrap());
        segment(&disk, dir.wal());
        dir.markers().write(&Marker::Founding(false)).unwrap();
        for folder in [dir.wal(), Path::new(MEMBER), Path::new("")] {
            disk.sync_dir(folder).unwrap();
        }
        disk
    }

    #[test]
    fn a_log_is_lost_only_where_it_is_known_to_belong() {
        let (inside, outside) = (Path::new(WAL), Path::new("log"));
        let resume = |disk: &SimDisk, folder| reopen(disk).resume_log_in(folder);
        let is_refused = |disk: &SimDisk, folder| {
            matches!(resume(disk, folder), Err(DataDirError::LogMissing { .. }))
        };

        let disk = served(Some(outside));
        assert!(is_refused(&disk, None), "the flag was forgotten");
        assert!(is_refused(&disk, Some(Path::new("typo"))), "the flag is wrong");
        disk.rename(outside, Path::new("unmounted")).unwrap();
        disk.create_dir_all(outside).unwrap();
        for _ in 0..2 {
            assert!(is_refused(&disk, Some(outside)), "the volume is not mounted");
        }
        disk.rename(Path::new("unmounted/FORMAT"), &outside.join(FORMAT)).unwrap();
        assert!(resume(&disk, Some(outside)).unwrap());

        let disk = served(None);
        disk.rename(inside, outside).unwrap();
        assert!(resume(&disk, None).unwrap());
        assert!(!resume(&disk, Some(outside)).unwrap());
        assert!(is_refused(&disk, None), "the flag was forgotten after the move");

        let disk = served(None);
        replace_text(&disk, inside, &inside.join(FORMAT), "rotten").unwrap();
        assert!(!resume(&disk, None).unwrap(), "its owner is known anyway");
        reopen(&disk).set_log_aside(None, Index(9)).unwrap();
        assert!(resume(&disk, None).unwrap());
    }

    #[test]
    fn a_log_is_set_aside_whole_whenever_the_power_fails() {
        let names = ["0000000000000001.seg", "0000000000000002.seg"];
        for seed in 0..8 {
            let disk = served(None);
            disk.open(&Path::new(WAL).join(names[1]), OpenMode::Create).unwrap();
            disk.create_dir_all(Path::new("member/wal/broken-3")).unwrap();
            disk.fail(&[Operation::Rename], names[seed % 2], 1, io::ErrorKind::Other);
            reopen(&disk).set_log_aside(None, Index(9)).unwrap_err();
            let disk = disk.crash(seed as u64);
            for _ in 0..2 {
                let kept = reopen(&disk).set_log_aside(None, Index(9)).unwrap();
                assert_eq!(kept.unwrap(), Path::new("data/member/wal/broken-9"));
                assert_eq!(disk.list(Path::new("member/wal/broken-9")).unwrap(), names);
                assert_eq!(disk.list(Path::new(WAL)).unwrap(), [FORMAT, "broken-9"]);
            }
        }
    }

    fn open_log(dir: &DataDir, folder: &Path) -> &'static str {
        match dir.find_log(folder).unwrap() {
            FoundLog::Nothing => "nothing",
            FoundLog::Own(_) => "own",
            FoundLog::NotOurs => "not ours",
        }
    }
}
