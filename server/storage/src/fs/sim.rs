//! A deterministic disk in memory for tests, with a crash model, faults on demand and corruption at rest.
//!
//! The state after a power cut is drawn from a seed, within the limits of real disks. Every 512-byte sector written
//! since the last sync of its file is kept or lost individually; so is the file's length. Names created, renamed or
//! removed since the last `sync_dir` are kept or lost, in order for each file. After a failed sync, the written sectors
//! look clean and are never written by a later sync, as on Linux.
//!
//! Faults happen only on request: failing operations ([`SimDisk::fail`]), a full device ([`SimDisk::set_free`]),
//! corrupted bits ([`SimDisk::rot`]), and wrong reads or writes without an error ([`SimDisk::lie`]). Random choices use
//! a seed from the caller. Paths are selected by a substring; the empty one selects all. Clones share one disk; a crash
//! or kill returns a new one, without faults.

mod faults;
mod file;
mod names;
mod port;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

#[cfg(doc)]
use super::Disk;
pub use faults::{BadSector, Lie, Operation};
use faults::{Faults, concerns};
use file::File;
use names::{Change, Node, drop_orphans};

type SyncHook = Arc<dyn Fn() + Send + Sync>;

/// A simulated disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Default)]
struct DiskState {
    files: BTreeMap<u64, File>,
    names: BTreeMap<PathBuf, Node>,
    durable_names: BTreeMap<PathBuf, Node>,
    /// Name changes that no `sync_dir` has made durable, in order.
    pending: Vec<Change>,
    locks: BTreeSet<PathBuf>,
    next_file: u64,
    capacity: Option<u64>,
    hides_capacity: bool,
    faults: Faults,
    on_sync: Option<SyncHook>,
    syncs: u64,
    bytes_written: u64,
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl SimDisk {
    /// An empty disk without faults.
    #[must_use]
    pub fn new() -> Self {
        Self { state: Arc::default() }
    }

    /// The disk after a power cut: a new one, without faults, locks and open files.
    #[must_use]
    pub fn crash(&self, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let state = self.state();
        let mut names = state.durable_names.clone();
        let mut lost = BTreeSet::new();
        for change in &state.pending {
            // Of one file's changes, only a prefix can be kept, because later changes depend on earlier ones.
            if !lost.contains(&change.node()) && rng.random_bool(0.5) {
                change.apply(&mut names);
            } else {
                lost.insert(change.node());
            }
        }
        drop_orphans(&mut names);
        let files = state.files.iter().map(|(id, file)| (*id, file.crash(&mut rng))).collect();
        let (next_file, capacity) = (state.next_file, state.capacity);
        let durable_names = names.clone();
        let survivor =
            DiskState { files, names, durable_names, next_file, capacity, ..DiskState::default() };
        Self { state: Arc::new(Mutex::new(survivor)) }
    }

    /// The disk after only the process has died: everything written is readable, but nothing more is durable.
    #[must_use]
    pub fn kill(&self) -> Self {
        let state = self.state();
        let survivor = DiskState {
            files: state.files.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            pending: state.pending.clone(),
            next_file: state.next_file,
            capacity: state.capacity,
            ..DiskState::default()
        };
        Self { state: Arc::new(Mutex::new(survivor)) }
    }

    /// Makes the next `count` of these operations fail on paths that contain `part`.
    pub fn fail(&self, operations: &[Operation], part: &str, count: u64, kind: io::ErrorKind) {
        self.state().faults.fail(operations, part, count, kind);
    }

    /// Makes the next syncs of files and folders fail.
    pub fn fail_syncs(&self, count: u64, kind: io::ErrorKind) {
        self.fail(&[Operation::Sync, Operation::SyncDir], "", count, kind);
    }

    /// Makes the next writes fail without writing anything.
    pub fn fail_writes(&self, count: u64, kind: io::ErrorKind) {
        self.fail(&[Operation::Write], "", count, kind);
    }

    /// Makes the disk do this silently at the given ones of the next opportunities on files whose path contains `part`;
    /// `0..1` is the next one.
    pub fn lie(&self, lie: Lie, part: &str, chances: Range<u64>, seed: u64) {
        self.state().faults.lie(lie, part, chances, seed);
    }

    /// Whether a requested failure or lie has not happened yet.
    #[must_use]
    pub fn is_to_fail(&self) -> bool {
        self.state().faults.are_to_come()
    }

    /// Cancels all failures and lies that have not happened yet.
    pub fn heal(&self) {
        self.state().faults = Faults::default();
    }

    /// Limits the total length of all files. A write beyond the limit writes what fits and fails with `StorageFull`,
    /// like real file systems. Raising the limit or removing files makes room again.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity = bytes;
    }

    /// The same, but the disk states no size from now on.
    pub fn set_quota(&self, bytes: u64) {
        let mut state = self.state();
        (state.capacity, state.hides_capacity) = (Some(bytes), true);
    }

    /// Leaves room for this many bytes in addition to the present files.
    pub fn set_free(&self, bytes: u64) {
        let mut state = self.state();
        state.capacity = Some(state.used() + bytes);
    }

    /// Calls `hook` at each sync of a file, before it takes effect; used to simulate latency.
    pub fn on_sync(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.state().on_sync = Some(Arc::new(hook));
    }

    /// Number of syncs of files and folders so far.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Bytes written so far.
    #[must_use]
    pub fn bytes_written(&self) -> u64 {
        self.state().bytes_written
    }

    /// Flips one bit of a file, durably.
    pub fn flip_bit(&self, path: &Path, bit: u64) -> io::Result<()> {
        let mut state = self.state();
        let file = state.file_mut(path)?;
        if bit / 8 >= file.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.flip(bit);
        Ok(())
    }

    /// Damages the sector of 4 KiB with this number in a file, durably.
    pub fn spoil(&self, path: &Path, sector: u64, kind: BadSector) -> io::Result<()> {
        self.state().file_mut(path).map(|file| file.spoil(sector, kind))
    }

    /// Makes every read fail with `EIO`, until [`Self::heal`].
    pub fn detach(&self) {
        self.state().faults.is_detached = true;
    }

    /// Flips one bit at rest, in a non-zero sector of a file whose path contains `part`. Returns the file and the bit;
    /// `None` if there is no such sector.
    pub fn rot(&self, part: &str, seed: u64) -> Option<(PathBuf, u64)> {
        let mut state = self.state();
        let mut sectors = Vec::new();
        for (path, file) in state.named(part) {
            sectors.extend(file.at_rest().map(|sector| (path.clone(), sector)));
        }
        state.rot(sectors, seed)
    }

    /// Like [`SimDisk::rot`], but in a sector that the last sync of such a file wrote.
    pub fn rot_newest(&self, part: &str, seed: u64) -> Option<(PathBuf, u64)> {
        let mut state = self.state();
        let newest = state.named(part).max_by_key(|(_, file)| file.newest().0);
        let sectors = newest.into_iter().flat_map(|(path, file)| {
            file.newest().1.map(|sector| (path.clone(), sector)).collect::<Vec<_>>()
        });
        let sectors = sectors.collect();
        state.rot(sectors, seed)
    }

    /// Truncates a file, durably.
    pub fn truncate(&self, path: &Path, len: u64) -> io::Result<()> {
        let mut state = self.state();
        let number = state.syncs;
        let file = state.file_mut(path)?;
        file.set_len(len);
        file.sync(number);
        Ok(())
    }

    /// Length of a file in bytes.
    pub fn file_len(&self, path: &Path) -> io::Result<u64> {
        Ok(self.state().file_mut(path)?.len)
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock()
    }
}

impl DiskState {
    fn file_mut(&mut self, path: &Path) -> io::Result<&mut File> {
        let Some(Node::File(id)) = self.names.get(path).copied() else {
            return Err(io::ErrorKind::NotFound.into());
        };
        Ok(self.files.entry(id).or_default())
    }

    /// Files whose path contains `part`.
    fn named(&self, part: &str) -> impl Iterator<Item = (&PathBuf, &File)> {
        let named = self.names.iter().filter(move |(path, _)| concerns(part, path));
        named.filter_map(|(path, node)| Some((path, self.files.get(&node.id())?)))
    }

    /// Flips a bit in one of these sectors.
    fn rot(&mut self, mut sectors: Vec<(PathBuf, u64)>, seed: u64) -> Option<(PathBuf, u64)> {
        let mut rng = StdRng::seed_from_u64(seed);
        if sectors.is_empty() {
            return None;
        }
        let (path, sector) = sectors.swap_remove(rng.random_range(0..sectors.len()));
        let file = self.file_mut(&path).ok()?;
        let bit = file.draw_bit(sector, &mut rng);
        file.flip(bit);
        Some((path, bit))
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.names);
        self.pending.push(change);
    }

    fn new_id(&mut self) -> u64 {
        self.next_file += 1;
        self.next_file
    }

    fn is_folder(&self, path: &Path) -> bool {
        path.as_os_str().is_empty() || matches!(self.names.get(path), Some(Node::Folder(_)))
    }

    /// Total length of all files that have a name.
    fn used(&self) -> u64 {
        let files = self.names.values().filter_map(|node| self.files.get(&node.id()));
        files.map(|file| file.len).sum()
    }

    /// Bytes by which the files may grow.
    fn free(&self) -> u64 {
        self.capacity.map_or(u64::MAX / 2, |capacity| capacity.saturating_sub(self.used()))
    }

    /// How many of `length` bytes fit at an offset of a file.
    fn fitting(&self, id: u64, offset: u64, length: u64) -> u64 {
        let len = self.files.get(&id).map_or(0, |file| file.len);
        if offset + length <= len {
            return length;
        }
        (len + self.free()).saturating_sub(offset).min(length)
    }

    /// Fails if a fault is pending for this operation on an open file.
    fn check(&mut self, operation: Operation, id: u64) -> io::Result<()> {
        if self.faults.is_empty() {
            return Ok(());
        }
        let path = self.name_of(id);
        self.faults.check(operation, &path)
    }

    /// The present name of a file; empty if it was removed.
    fn name_of(&self, id: u64) -> PathBuf {
        let mut names = self.names.iter();
        let name = names.find(|(_, node)| **node == Node::File(id));
        name.map_or_else(PathBuf::new, |(name, _)| name.clone())
    }

    /// Flips a bit in data that was read, if such a fault is pending.
    fn read_other(&mut self, id: u64, read: &mut [u8]) {
        if self.faults.is_empty() || read.is_empty() {
            return;
        }
        let path = self.name_of(id);
        if let Some(rng) = self.faults.told(Lie::ReadsOther, &path) {
            let at = rng.random_range(0..read.len());
            read[at] ^= 1 << rng.random_range(0..8);
        }
    }

    /// Keeps a sync from writing all of its sectors, if such a fault is pending.
    fn sync_otherwise(&mut self, id: u64) {
        let path = if self.faults.is_empty() { return } else { self.name_of(id) };
        let Some(file) = self.files.get_mut(&id) else { return };
        if !file.is_dirty() {
            return;
        }
        if let Some(rng) = self.faults.told(Lie::LosesWrite, &path) {
            file.lose_write(rng);
        }
        if let Some(rng) = self.faults.told(Lie::MisdirectsWrite, &path) {
            file.misdirect_write(rng);
        }
    }

    /// Drops files that neither a name nor a pending name refers to. Open handles then see an empty file, which only
    /// the code that removed it can notice.
    fn forget_unnamed(&mut self) {
        let named = self.names.values().chain(self.durable_names.values()).copied();
        let named: BTreeSet<u64> =
            named.chain(self.pending.iter().map(Change::node)).map(Node::id).collect();
        self.files.retain(|id, _| named.contains(id));
    }
}

#[cfg(test)]
mod tests;
