//! One member's data directory: its owner, its live state, and the lock that admits only one process.
//!
//! ```text
//! member/
//!   LOCK         held while the process lives
//!   FORMAT       text: format version, cluster id, member id, incarnation, hash function, checksum
//!   FORMAT.copy  the same, in case FORMAT is lost
//!   CURRENT      text: which state-<n> is live
//!   HISTORY      text: the id of the history, and its ancestors
//!   FOUNDING, …  rarely there: the [`Markers`], which tell the next start what has happened
//!   TIMES        the program's notes on when which revision was the newest
//!   INCIDENTS    the program's notes on outages, repairs and restarts
//!   snap/        no data: start scripts look for it, and it keeps etcd out
//!   wal/         the log
//!   state-<n>/   a checkpoint store
//! ```
//! The log's folder has its own LOCK and a FORMAT that names its owner, and may be outside the directory.
//!
//! FORMAT and CURRENT are replaced atomically and durably. A directory that has lost both copies of FORMAT, is newer or is
//! not kvd's is refused with one clear line. The content of the log and of the states is not interpreted here.
//!
//! FORMAT has the oldest format that can hold the content (`kvd_core::codec::format`), so an older release can return
//! for as long as possible. It is raised before the log writes a newer kind of entry, before a received or restored
//! state stores a newer kind of row, and before the first file of blocks.
//!
//! A start writes either copy of FORMAT again from the other. If CURRENT is lost, the newest state is set aside, and
//! taken back unless another member has one.
//!
//! These exist only in some cases:
//!
//! ```text
//! member/
//!   state-<n>/SUSPECT      single records could not repair the state, so the next start verifies all values
//!   state-<n>/SUPERSEDED   the disk has no room for a newer state beside this one, which the next start deletes
//!   wal/broken-<index>/    the segments of the last log that was repaired
//!   RECOVER-<id>-<index>   `kvctl cluster recover` asks that member to restart once with --force-new-cluster
//!   MOVE-<cluster>         it tells the member the new peer URLs of all
//! member.etcd/             etcd's files after a takeover
//! adopting/                the new member, until it replaces etcd's files
//! restoring/               a snapshot is being restored; no member starts here until that is complete
//! ```

mod aside;
mod beside;
mod disposal;
mod error;
mod files;
mod log_folder;
mod markers;
mod requests;
mod snap;
mod stopped;
mod texts;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd_core::codec::Format;
use kvd_core::ids::{ClusterId, Incarnation, MemberId};

pub use self::aside::{call_off_start, has_suspect_state};
use self::beside::BESIDE;
pub use self::beside::NewMemberDir;
use self::disposal::Knowledge;
pub use self::error::DataDirError;
use self::error::io_error;
use self::files::{read_text, remove_file, replace_text};
pub use self::log_folder::FoundLog;
use self::log_folder::LogFolder;
pub use self::markers::{
    ADOPTING, Adoption, Divergence, ETCD_BACKUP, EtcdFiles, Marker, MarkerFiles, Markers, Repair,
};
pub use self::requests::Rescue;
pub use self::stopped::{Stopped, open_copy};
use self::texts::{Flaw, current_text, format_text, parse_current, parse_format};
use crate::fs::{Disk, is_full};

const MEMBER: &str = "member";
const LOCK: &str = "member/LOCK";
const FORMAT: &str = "member/FORMAT";
const FORMAT_COPY: &str = "member/FORMAT.copy";
const CURRENT: &str = "member/CURRENT";
const WAL: &str = "member/wal";

/// The member that owns a data directory; written once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member.
    pub member: MemberId,
    /// Random, created with the directory. It distinguishes an emptied disk under an old member id, which would vote as
    /// if it had never acknowledged anything.
    pub incarnation: Incarnation,
}

/// A data directory in use by this process.
pub struct DataDir {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    identity: Option<Identity>,
    format: Format,
    known: Knowledge,
    /// The folder of the log, once that is decided.
    log: Option<LogFolder>,
    _lock: Box<dyn Send + Sync>,
}

impl DataDir {
    /// Opens a data directory. If it has never been used, creates it for `identity`.
    ///
    /// `disk` must begin at `root`. An existing directory keeps its incarnation and its member; only its cluster must
    /// match `identity`.
    pub fn open_or_create(
        disk: Arc<dyn Disk>,
        root: &Path,
        identity: Option<Identity>,
    ) -> Result<Self, DataDirError> {
        let mut dir = Self::open(disk, root)?;
        match (dir.identity, identity) {
            (Some(found), Some(given)) if found.cluster != given.cluster => {
                return Err(DataDirError::Foreign {
                    root: root.to_owned(),
                    expected: given.cluster,
                    found: found.cluster,
                });
            }
            (None, Some(given)) => dir.create(given)?,
            (None, None) => return Err(DataDirError::Empty { root: root.to_owned() }),
            (Some(_), _) => {}
        }
        Ok(dir)
    }

    /// The owner of a directory in which no release since 0.3.0 has run: these all write the copy of FORMAT. It changes
    /// nothing, and leaves errors to [`Self::open`].
    pub fn owner_before_upgrade(disk: &dyn Disk, root: &Path) -> Option<Identity> {
        let text = read_text(disk, root, Path::new(FORMAT)).ok()??;
        let copy = read_text(disk, root, Path::new(FORMAT_COPY)).ok()?;
        parse_format(&text).ok().map(|(owner, _)| owner).filter(|_| copy.is_none())
    }

    /// Locks a data directory and reads its identity, if it has ever been used.
    pub fn open(disk: Arc<dyn Disk>, root: &Path) -> Result<Self, DataDirError> {
        let at = |error: io::Error| io_error(root, error);
        disk.create_dir_all(Path::new(MEMBER)).map_err(at)?;
        let lock = match disk.lock(Path::new(LOCK)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(DataDirError::Locked { root: root.to_owned() });
            }
            other => other.map_err(at)?,
        };
        let root = root.to_owned();
        let (format, known) = (Format::First, Knowledge::default());
        let mut dir = Self { disk, root, identity: None, format, known, log: None, _lock: lock };
        match dir.read_format()? {
            Some((identity, format)) => {
                (dir.identity, dir.format) = (Some(identity), format);
                unless_full(snap::create(&*dir.disk).map_err(|error| dir.io_error(error)))?;
            }
            None => dir.check_unused()?,
        }
        dir.known.live = match dir.read(CURRENT) {
            Err(DataDirError::Corrupt { .. }) => None,
            text => text?.and_then(|text| parse_current(&text)),
        };
        dir.known.own_from = dir.next_state()?.0;
        Ok(dir)
    }

    /// Reads FORMAT, and writes it again from its copy if it is lost, damaged or older.
    fn read_format(&self) -> Result<Option<(Identity, Format)>, DataDirError> {
        let read = |path| {
            let parsed = self.read(path)?.map(|text| parse_format(&text));
            parsed.transpose().map_err(|flaw| self.flaw(flaw))
        };
        let first = read(FORMAT);
        let Ok(Some((identity, format))) = read(FORMAT_COPY) else { return first };
        match first {
            Ok(Some(older)) if older.0 == identity && older.1 < format => {}
            Ok(None) | Err(DataDirError::Corrupt { .. }) => {}
            first => return first,
        }
        unless_full(self.replace(FORMAT, &format_text(&identity, format)))?;
        Ok(Some((identity, format)))
    }

    /// Writes CURRENT, FORMAT and its copy again if they were deleted under the running member. Returns their names.
    pub fn restore_deleted(&self) -> Result<Vec<&'static str>, DataDirError> {
        let format = self.identity.map(|identity| format_text(&identity, self.format));
        let current = self.known.live.map(current_text);
        let (names, mut restored) = (self.names()?, Vec::new());
        // An operator who deletes the whole directory means it.
        let is_used = self.state().is_some_and(|state| state.exists());
        for (path, text) in [(CURRENT, &current), (FORMAT, &format), (FORMAT_COPY, &format)] {
            if let Some(text) = text.as_ref().filter(|_| is_used)
                && !names.iter().any(|name| Path::new(path).ends_with(name))
            {
                unless_full(self.replace(path, text))?;
                restored.push(path);
            }
        }
        Ok(restored)
    }

    /// Writes the copy of FORMAT, unless it is right.
    fn copy_format(&self) -> Result<(), DataDirError> {
        let Some(identity) = self.identity else { return Ok(()) };
        let text = format_text(&identity, self.format);
        if self.read(FORMAT_COPY).is_ok_and(|copy| copy.as_ref() == Some(&text)) {
            return Ok(());
        }
        unless_full(self.replace(FORMAT_COPY, &text))
    }

    /// Notes that the member runs: its live state and its log have everything, so older states may go.
    pub fn note_running(&mut self) -> Result<(), DataDirError> {
        self.known.is_running = true;
        self.reject_aside()?;
        self.remove_stale()?;
        unless_full(self.markers().repair())?;
        self.copy_format()
    }

    /// Deletes the identity, the state and the log in this folder. Only for a member whose cluster was never formed. If
    /// this is interrupted, the directory still belongs to that member.
    pub fn abandon(&mut self, log: &Path) -> Result<(), DataDirError> {
        assert!(self.log.is_none(), "a log that is in use is never deleted");
        self.known = Knowledge::default();
        let remove = |path: &Path| remove_file(&*self.disk, &self.root, path);
        remove(Path::new(CURRENT))?;
        remove(Path::new(FORMAT_COPY))?;
        remove(&markers::path(markers::AWAITED))?;
        remove(&markers::path(markers::REMOVED))?;
        self.remove_stale()?;
        // A folder outside the directory may contain files that are not kvd's.
        let in_log = self.disk.list(log).map_err(|error| self.io_error(error))?;
        for name in in_log.iter().filter(|name| log_folder::is_of_log(name)) {
            remove(&log.join(name))?;
        }
        self.disk.sync_dir(log).map_err(|error| self.io_error(error))?;
        remove(Path::new(FORMAT))?;
        self.disk.sync_dir(Path::new(MEMBER)).map_err(|error| self.io_error(error))?;
        (self.identity, self.format) = (None, Format::First);
        Ok(())
    }

    /// Makes an unused directory the data directory of a member.
    pub fn create(&mut self, identity: Identity) -> Result<(), DataDirError> {
        assert!(self.identity.is_none(), "a data directory changes its owner never");
        self.disk.create_dir_all(Path::new(WAL)).map_err(|error| self.io_error(error))?;
        // Makes the name `member` itself durable.
        self.disk.sync_dir(Path::new("")).map_err(|error| self.io_error(error))?;
        self.markers().write(&Marker::Founding(true))?;
        self.replace(FORMAT, &format_text(&identity, self.format))?;
        self.identity = Some(identity);
        snap::create(&*self.disk).map_err(|error| self.io_error(error))
    }

    /// The directory's owner; `None` if it has never been used.
    pub fn identity(&self) -> Option<Identity> {
        self.identity
    }

    /// The format that the directory says it has.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Raises the format durably, unless it is already this one or newer. Call it before data of that format is stored.
    pub fn require(&mut self, format: Format) -> Result<(), DataDirError> {
        if format > self.format {
            let empty = || DataDirError::Empty { root: self.root.clone() };
            self.replace(FORMAT, &format_text(&self.identity.ok_or_else(empty)?, format))?;
            self.format = format;
            self.copy_format()?;
        }
        Ok(())
    }

    /// The directory's marker files.
    pub fn markers(&self) -> MarkerFiles {
        MarkerFiles::new(Arc::clone(&self.disk), &self.root)
    }

    /// The path of the directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The disk that contains the directory's files.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The path of the log on [`DataDir::disk`].
    pub fn wal(&self) -> &Path {
        self.log.as_ref().map_or(Path::new(WAL), |log| &log.path)
    }

    /// Real path of the live state; `None` if there is none yet.
    pub fn state(&self) -> Option<PathBuf> {
        self.known.live.map(|number| self.state_path(number))
    }

    /// Number and real path for a new state next to the existing ones.
    pub fn next_state(&self) -> Result<(u64, PathBuf), DataDirError> {
        let names = self.names()?;
        let taken = names.iter().filter_map(|name| number_of(name));
        let next = taken.chain(self.known.live).max().unwrap_or(0) + 1;
        Ok((next, self.state_path(next)))
    }

    /// Makes a finished state the live one, durably.
    pub fn switch(&mut self, number: u64) -> Result<(), DataDirError> {
        assert!(self.identity.is_some(), "a state without FORMAT would make the directory damaged");
        self.disk.sync_dir(Path::new(MEMBER)).map_err(|error| self.io_error(error))?;
        self.replace(CURRENT, &current_text(number))?;
        self.known.live = Some(number);
        Ok(())
    }

    /// Deletes the states that are not needed, and returns their numbers.
    pub fn remove_stale(&self) -> Result<Vec<u64>, DataDirError> {
        let (names, all) = self.states()?;
        let stale = names.iter().zip(&all).filter(|(_, it)| self.known.may_delete(**it, &all));
        let remove = |name| self.disk.remove_dir_all(&Path::new(MEMBER).join(name));
        let removed = stale.map(|(name, state)| remove(name).map(|()| state.number));
        removed.collect::<io::Result<_>>().map_err(|error| self.io_error(error))
    }

    fn state_path(&self, number: u64) -> PathBuf {
        self.root.join(MEMBER).join(format!("state-{number}"))
    }

    fn names(&self) -> Result<Vec<String>, DataDirError> {
        self.disk.list(Path::new(MEMBER)).map_err(|error| self.io_error(error))
    }

    /// Refuses a directory without FORMAT that contains data.
    fn check_unused(&self) -> Result<(), DataDirError> {
        let names = self.names()?;
        let wal = match self.disk.list(Path::new(WAL)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            other => other.map_err(|error| self.io_error(error))?,
        };
        let snap = snap::of_etcd(&*self.disk).map_err(|error| self.io_error(error))?;
        if snap.is_some() || wal.iter().any(|name| name.ends_with(".wal")) {
            return Err(DataDirError::Etcd { root: self.root.clone() });
        }
        if self.markers().read()?.restoring {
            return Err(DataDirError::HalfRestored { root: self.root.clone() });
        }
        let used = names.iter().any(|name| name == "CURRENT" || name.starts_with("state-"));
        if used || wal.iter().any(|name| name.ends_with(".seg")) {
            let what = "FORMAT is missing beside a log or a state".to_owned();
            return Err(self.flaw(Flaw::Damaged(what)));
        }
        Ok(())
    }

    fn read(&self, path: &str) -> Result<Option<String>, DataDirError> {
        read_text(&*self.disk, &self.root, Path::new(path))
    }

    fn replace(&self, path: &str, text: &str) -> Result<(), DataDirError> {
        replace_text(&*self.disk, &self.root, Path::new(path), text)
    }

    fn io_error(&self, error: io::Error) -> DataDirError {
        io_error(&self.root, error)
    }

    fn flaw(&self, flaw: Flaw) -> DataDirError {
        flaw.found_in(&self.root)
    }
}

/// A member must start even on a full device, so a file that it can do without is written at a later start.
fn unless_full(written: Result<(), DataDirError>) -> Result<(), DataDirError> {
    match written {
        Err(DataDirError::Io { error, .. }) if is_full(&error) => Ok(()),
        other => other,
    }
}

/// The number of a state, even if it was set aside.
fn number_of(name: &str) -> Option<u64> {
    name.strip_prefix("state-")?.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use kvd_core::codec::with_crc;

    use super::*;

    pub(super) const IDENTITY: Identity = Identity {
        cluster: ClusterId(0xcdf8_181e_3227_7449),
        member: MemberId(0x8e9e_05c5_2164_694d),
        incarnation: Incarnation(7),
    };

    #[test]
    fn texts_are_a_promise() {
        assert_eq!(
            format_text(&IDENTITY, Format::First),
            "kvd data directory\nformat 1\ncluster cdf8181e32277449\nmember 8e9e05c52164694d\n\
             incarnation 7\nhash xxh3-64\ncrc 502390dc\n"
        );
        assert_eq!(current_text(3), "state-3\ncrc ba36be19\n");
        let second = format_text(&IDENTITY, Format::Second);
        assert!(second.contains("\nformat 2\n"));
        assert!(parse_format(&second).is_ok_and(|found| found == (IDENTITY, Format::Second)));
        assert_eq!(parse_current(&current_text(3)), Some(3));
    }

    #[test]
    fn every_flipped_bit_is_found() {
        let texts = [format_text(&IDENTITY, Format::First), current_text(12)];
        for (text, bit) in texts.iter().flat_map(|text| (0..text.len() * 8).map(move |b| (text, b)))
        {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let Ok(text) = String::from_utf8(bytes) else { continue };
            assert!(matches!(parse_format(&text), Err(Flaw::Damaged(_))), "{text}");
            assert_eq!(parse_current(&text), None, "{text}");
        }
    }

    #[test]
    fn a_raised_format_survives_a_power_cut_and_never_falls() {
        let disk = crate::fs::SimDisk::new();
        let open = |disk| DataDir::open_or_create(Arc::new(disk), Path::new("d"), Some(IDENTITY));
        let mut dir = open(disk.clone()).unwrap();
        assert_eq!(dir.format(), Format::First);
        dir.require(Format::Second).unwrap();
        dir.require(Format::First).unwrap();
        for seed in 0..8 {
            assert_eq!(open(disk.crash(seed)).unwrap().format(), Format::Second);
        }
    }

    #[test]
    fn a_newer_format_is_named() {
        let text = with_crc("kvd data directory\nformat 99\nsomething new\n".to_owned());
        assert!(matches!(parse_format(&text), Err(Flaw::Newer(99))));
    }
}
