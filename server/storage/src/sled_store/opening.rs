//! Opens a store with a counter of attempts, and catches panics, so that a broken directory is detected once and never
//! causes a crash loop.
//!
//! The file `OPENING` counts the attempts that have begun. It is synced before sled opens the directory, and removed
//! when everything is read and verified. Damage, a panic, or five attempts that never ended make the directory
//! [`OpenError::Broken`]: the caller sets it aside and fetches the state from another member. Unfinished attempts are
//! only a suspicion, because a machine with too little memory also ends them. So if no other member has a state, such a
//! directory is tried again. An error of the device or the system does not count as damage: the directory is left as it
//! is.
//!
//! An operator may also have killed slow starts, or all members may lack memory. So such a store is replaced only once
//! another member's state has arrived.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use kvd_core::checkpoint::StoreError;
use parking_lot::{Mutex, RwLock};

use super::device::{self, Device};
use super::pace::Pace;
use super::{SledStore, StoreOptions, failed, verify};
use crate::fs::{is_full, is_unreadable};

const MARKER: &str = "OPENING";

/// Number of attempts that may end without a result before the directory counts as broken. A start that takes seconds
/// may be killed by an impatient operator or supervisor, which says nothing about the content.
const ATTEMPTS_MAX: u32 = 5;

/// Number of attempts to lock the store: sled's background threads may still hold the lock after it was closed in this
/// process.
const LOCK_TRIES: u32 = 2000;

thread_local! {
    static OPENING: Cell<bool> = const { Cell::new(false) };
}

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The content cannot be trusted. Set the directory aside and fetch the state again.
    #[error("the checkpoint directory is broken: {reason}")]
    Broken {
        /// The reason.
        reason: String,
    },
    /// The program was linked without the interposer that makes sled's syncs real, so nothing would be durable.
    #[error(
        "this program would not sync the checkpoint store to disk; it must be linked with kvd-syncshim"
    )]
    NotDurable,
    /// Opening needs some free room on the device.
    #[error(
        "no space left to open the checkpoint store: free some space on the device of --data-dir"
    )]
    NoSpace,
    /// The directory could not be read or written.
    #[error("cannot open the checkpoint store in {}: {error}", dir.display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The system's error.
        error: io::Error,
    },
}

/// Whether this thread is opening a store. A panic hook that aborts the process must ignore panics then: they are
/// caught, and the directory is set aside.
pub fn is_opening() -> bool {
    OPENING.get()
}

/// Renames a broken directory to keep it for examination. Returns its new path.
pub fn set_aside(dir: &Path) -> io::Result<PathBuf> {
    let parent = dir.parent().ok_or(io::ErrorKind::InvalidInput)?;
    for number in 1..1000 {
        let mut name = dir.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
        name.push(format!(".broken-{number}"));
        let aside = parent.join(name);
        if !aside.try_exists()? {
            fs::rename(dir, &aside)?;
            File::open(parent)?.sync_all()?;
            return Ok(aside);
        }
    }
    Err(io::Error::new(io::ErrorKind::AlreadyExists, "a thousand broken directories already"))
}

/// Whether the last attempt to open a directory found it broken, or never ended.
pub(crate) fn is_unopened(dir: &Path) -> bool {
    attempts(dir).is_ok_and(|attempts| attempts > 0)
}

/// Makes [`is_unopened`] true, durably. The marker is empty, so that it needs no room.
pub(crate) fn note_unopened(dir: &Path) -> io::Result<()> {
    File::create(dir.join(MARKER))?;
    File::open(dir)?.sync_all()
}

/// Resets the number of attempts, durably.
pub(crate) fn forget_attempts(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(MARKER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.and_then(|()| File::open(dir)?.sync_all()),
    }
}

/// Counts an attempt to open a directory and to read its state.
pub(super) fn attempt<T>(
    dir: &Path,
    open: impl FnOnce() -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let at = |error| io_error(dir, error);
    fs::create_dir_all(dir).map_err(at)?;
    begin_attempt(dir)?;
    let opened = guarded(open);
    // Other errors say nothing about the content.
    if !matches!(opened, Err(OpenError::Broken { .. })) {
        forget_attempts(dir).map_err(at)?;
    }
    opened
}

/// Runs `open` while [`is_opening`] is true, and turns a panic into an error.
fn guarded<T>(open: impl FnOnce() -> Result<T, OpenError>) -> Result<T, OpenError> {
    let before = OPENING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(open));
    OPENING.set(before);
    result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Err(broken(format!("sled panicked: {text}")))
    })
}

/// Lets sled recover a database, and verifies it. It must have at least the witnessed checkpoint.
pub(super) fn open(
    dir: &Path,
    options: StoreOptions,
    witnessed: Option<u64>,
) -> Result<SledStore, OpenError> {
    kvd_syncshim::link();
    let at = |error| io_error(dir, error);
    fs::create_dir_all(dir).map_err(at)?;
    // sled writes a snapshot of its page table, and fills its last segment.
    if !(options.room)((options.plan)().spare_bytes()) {
        return Err(OpenError::NoSpace);
    }
    // sled would take it for the end of its log.
    if device::has_bad_sector(dir).map_err(at)? {
        return Err(broken("a sector of sled's file cannot be read"));
    }
    device::correct(dir).map_err(at)?;
    let store = guarded(|| {
        let store = open_unverified(dir, options)?;
        verify::recover(&store, witnessed).map(|()| store).map_err(|error| refused(dir, error))
    })?;
    // Data written by a killed process may exist only in the page cache, and so may the data that recovery wrote.
    store.device.sync().and_then(|()| store.device.witness(store.sequence())).map_err(at)?;
    Ok(store)
}

fn open_unverified(dir: &Path, options: StoreOptions) -> Result<SledStore, OpenError> {
    let tree = open_sled(dir, options.cache_bytes)?;
    if tree.tree_names().len() != 1 {
        return Err(broken("a second tree is there"));
    }
    if !are_syncs_real(&tree).map_err(|error| refused(dir, failed(error)))? {
        return Err(OpenError::NotDurable);
    }
    let device = Device::new(dir).map_err(|error| io_error(dir, error))?;
    if device.has_blobs().map_err(|error| io_error(dir, error))? {
        return Err(broken("blob files are there, which are never synced"));
    }
    Ok(SledStore {
        dir: dir.to_owned(),
        tree,
        device,
        pace: Pace::new(options),
        covered: RwLock::default(),
        dead_ranges: RwLock::default(),
        writer: Mutex::new(()),
        visits: RwLock::new(()),
        reads: RwLock::new(()),
        changes: Mutex::default(),
        garbage: AtomicU64::new(0),
        is_compacted: AtomicBool::new(false),
        unfinished: AtomicBool::new(false),
        is_deleted: AtomicBool::new(false),
        failed: AtomicBool::new(false),
    })
}

fn open_sled(dir: &Path, cache_bytes: u64) -> Result<sled::Db, OpenError> {
    let config = sled::Config::new().path(dir).cache_capacity(cache_bytes).flush_every_ms(None);
    for _ in 0..LOCK_TRIES {
        match config.open() {
            Ok(tree) => return Ok(tree),
            Err(sled::Error::Io(error)) if error.to_string().contains("could not acquire lock") => {
                thread::park_timeout(Duration::from_millis(1));
            }
            Err(sled::Error::Io(error)) if is_full(&error) => return Err(OpenError::NoSpace),
            Err(error) => return Err(refused(dir, failed(error))),
        }
    }
    Err(io_error(dir, io::Error::new(io::ErrorKind::WouldBlock, "another process has it open")))
}

/// Checks that a flush of sled reaches the interposer. The key is not the name of a record, and is deleted before
/// anything else is read.
fn are_syncs_real(tree: &sled::Db) -> sled::Result<bool> {
    let before = kvd_syncshim::intercepted();
    tree.insert(b"?", b"")?;
    tree.flush()?;
    tree.remove(b"?")?;
    tree.flush()?;
    Ok(kvd_syncshim::intercepted() != before)
}

fn begin_attempt(dir: &Path) -> Result<(), OpenError> {
    let at = |error| io_error(dir, error);
    let attempts = attempts(dir).map_err(at)?;
    if attempts >= ATTEMPTS_MAX {
        return Err(broken(format!("{attempts} attempts to open it never ended")));
    }
    let mut file = File::create(dir.join(MARKER)).map_err(at)?;
    file.write_all(format!("{}\n", attempts + 1).as_bytes()).map_err(at)?;
    file.sync_all().map_err(at)?;
    File::open(dir).and_then(|folder| folder.sync_all()).map_err(at)
}

/// Number of attempts to open a directory that never ended.
fn attempts(dir: &Path) -> io::Result<u32> {
    match fs::read_to_string(dir.join(MARKER)) {
        // An unreadable counter means that an attempt ended while writing it.
        Ok(text) => Ok(text.trim().parse().unwrap_or(1)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) if error.kind() == io::ErrorKind::InvalidData || is_unreadable(&error) => Ok(1),
        Err(error) => Err(error),
    }
}

fn broken(reason: impl std::fmt::Display) -> OpenError {
    OpenError::Broken { reason: reason.to_string() }
}

/// Translates an error of the store. Only inconsistent data makes the directory a broken one.
pub(super) fn refused(dir: &Path, error: StoreError) -> OpenError {
    match error {
        StoreError::Corrupt(_) => broken(error),
        StoreError::NoSpace => OpenError::NoSpace,
        StoreError::Failed(reason) => io_error(dir, io::Error::other(reason)),
    }
}

pub(super) fn io_error(dir: &Path, error: io::Error) -> OpenError {
    if is_full(&error) { OpenError::NoSpace } else { OpenError::Io { dir: dir.to_owned(), error } }
}

impl From<OpenError> for StoreError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::NoSpace => Self::NoSpace,
            OpenError::Broken { reason } => Self::Corrupt(reason),
            other => Self::Failed(other.to_string()),
        }
    }
}
