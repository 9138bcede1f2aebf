//! The directory of a stopped member, read without a change and whatever is missing in it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd_core::checkpoint::StoreError;
use kvd_core::lineage::Lineage;
use kvd_core::state::{Options, State};
use rustix::fs::{FlockOperation, flock};

use super::aside::is_aside;
use super::log_folder::ASIDE;
use super::texts::parse_format;
use super::{FORMAT, FORMAT_COPY, Identity, LOCK, MEMBER, MarkerFiles, WAL, number_of};
use crate::fs::RealDisk;
use crate::sled_store::{self, MirroredStore, OpenError, StoreOptions};
use crate::split_store::{FOLDER, SHARDS, SplitStore};

/// A data directory, or a folder with only a log.
#[derive(Debug)]
pub struct Stopped {
    /// Its owner, if a file still names it.
    pub identity: Option<Identity>,
    /// Its history.
    pub lineage: Lineage,
    /// The states that may be right, the newest first.
    pub states: Vec<PathBuf>,
    /// The folder of its log, if it has one.
    pub log: Option<PathBuf>,
    /// The folders of logs that were set aside.
    pub older_logs: Vec<PathBuf>,
    /// No member starts meanwhile.
    _lock: Option<File>,
}

impl Stopped {
    /// Looks at a directory. Fails with [`io::ErrorKind::WouldBlock`] if a process uses it.
    pub fn find(root: &Path) -> io::Result<Self> {
        let has_segments = |names: &[String]| names.iter().any(|name| name.ends_with(".seg"));
        let is_log = has_segments(&names_in(root)?);
        let wal = if is_log { root.to_owned() } else { root.join(WAL) };
        let lock = File::open(root.join(if is_log { "LOCK" } else { LOCK })).ok();
        lock.iter().try_for_each(|file| flock(file, FlockOperation::NonBlockingLockShared))?;
        let owner = |path: PathBuf| Some(parse_format(&fs::read_to_string(path).ok()?).ok()?.0);
        let formats = [root.join(FORMAT), root.join(FORMAT_COPY), wal.join("FORMAT")];

        let markers =
            MarkerFiles::new(Arc::new(RealDisk::new(root)), root).read().unwrap_or_default();
        let is_diverged = markers.divergence.is_diverged();
        let mut states = names_in(&root.join(MEMBER)).unwrap_or_default();
        states.retain(|name| {
            let is_rejected = || !sled_store::is_unopened(&root.join(MEMBER).join(name));
            number_of(name).is_some() && !is_diverged && !(is_aside(name) && is_rejected())
        });
        states.sort_by_key(|name| std::cmp::Reverse(number_of(name)));
        let in_wal = names_in(&wal).unwrap_or_default();
        let older_logs = in_wal.iter().filter(|name| name.starts_with(ASIDE));
        Ok(Self {
            identity: formats.into_iter().find_map(owner),
            lineage: markers.lineage,
            states: states.iter().map(|name| root.join(MEMBER).join(name)).collect(),
            older_logs: older_logs.map(|name| wal.join(name)).collect(),
            log: has_segments(&in_wal).then_some(wal),
            _lock: lock,
        })
    }
}

/// Opens a state. sled writes to what it opens, so its files are copied into an empty folder, which must outlive the state.
/// No checkpoint may be made of it.
pub fn open_copy(state: &Path, copy: &Path) -> Result<State, OpenError> {
    let at = |error| OpenError::Io { dir: copy.to_owned(), error };
    sled_store::copy_files(state, copy)
        .map_err(|error| OpenError::Io { dir: state.to_owned(), error })?;
    for name in [FOLDER, SHARDS] {
        // Opening only reads these files.
        let original = std::path::absolute(state.join(name)).map_err(at)?;
        std::os::unix::fs::symlink(original, copy.join(name)).map_err(at)?;
    }
    let disk = Arc::new(RealDisk::new(copy));
    let options = StoreOptions::alone(disk.clone()).map_err(at)?;
    MirroredStore::open_and_read(copy, options.clone(), |sled| {
        let store = SplitStore::open(Arc::new(sled), disk, options)?;
        State::open(Arc::new(store), Options::DEFAULT).map_err(StoreError::from)
    })
}

fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into());
    fs::read_dir(folder)?.map(name).collect()
}
