//! Faults of a machine: its disk, its checkpoints, its peer port, its clock and its power.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvd_core::checkpoint::mem::Fault;
use kvd_member::stores::mem::MemStores;
use kvd_storage::datadir::MarkerFiles;
use kvd_storage::fs::{BadSector, Disk as _, Lie, OpenMode, Operation, SECTOR_BYTES, SimDisk};
use kvd_storage::split_store::FOLDER;

use super::{DATA_DIR, Machine};
use crate::net::NAMES;

/// Selects the files that have the log's entries.
const SEGMENTS: &str = ".seg";

/// The folder of the log.
const WAL: &str = "member/wal";

/// The files that a fault of a device affects; the log may have a device of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Only the log.
    Log,
    /// Only the checkpoints.
    Checkpoints,
    /// Both.
    Both,
}

/// The contents of a machine's disk and stores at one moment.
#[derive(Clone)]
pub struct Image {
    disk: SimDisk,
    stores: MemStores,
}

impl Image {
    /// An image that shares nothing with this one.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self { disk: self.disk.crash(0), stores: self.stores.crash() }
    }
}

impl std::fmt::Debug for Image {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an image")
    }
}

impl Machine {
    /// An image of its disk, like a snapshot of the volume: unsynced data may be in it or not.
    #[must_use]
    pub fn image(&self, seed: u64) -> Image {
        let state = self.state();
        Image { disk: state.disk.crash(seed), stores: state.stores.crash() }
    }

    /// Sets the disk back to the image. Its host must not run.
    pub fn set_back(&self, image: &Image) {
        let mut state = self.state();
        (state.disk, state.stores) = (image.disk.clone(), image.stores.clone());
    }

    /// From now on, each sync takes up to this many milliseconds.
    pub fn set_sync_ms(&self, sync_ms: u64) {
        self.state().sync_ms = sync_ms;
    }

    /// From now on, each sync takes this many milliseconds longer; a negative number takes that back.
    pub fn add_to_syncs(&self, added_ms: i64) {
        let mut state = self.state();
        state.added_ms = state.added_ms.saturating_add_signed(added_ms);
    }

    /// No sync ends before this simulated time. A stall cannot be ended earlier.
    pub fn stall_disk(&self, part: Part, until: Duration) {
        let mut state = self.state();
        if part != Part::Checkpoints {
            state.log_stalls_until = state.log_stalls_until.max(until);
        }
        if part != Part::Log {
            state.checkpoints_stall_until = state.checkpoints_stall_until.max(until);
        }
    }

    /// From now on, its peer port swallows the calls of these hosts, and of no others. Its own calls get their responses.
    pub fn swallow_calls(&self, callers: Vec<IpAddr>) {
        self.gate.swallow(callers);
    }

    /// Ends the faults of disk, peer port and clock.
    pub fn heal(&self) {
        self.swallow_calls(Vec::new());
        let mut state = self.state();
        state.added_ms = 0;
        state.sync_ms = self.flags.sync_ms;
        state.clock.drift_us = 0;
        state.disk.set_capacity(None);
        state.disk.heal();
    }

    /// The next operation of this kind fails, as a dying device's does.
    pub fn fail_disk(&self, operation: Operation) {
        self.state().disk.fail(&[operation], "", 1, ErrorKind::Other);
    }

    /// Syncs take their usual time again.
    pub fn be_fast(&self) {
        self.set_sync_ms(self.flags.sync_ms);
    }

    /// The device has only this much free space left.
    pub fn fill_disk(&self, free_bytes: u64) {
        self.state().disk.set_free(free_bytes);
    }

    /// The device has free space again.
    pub fn empty_disk(&self) {
        self.state().disk.set_capacity(None);
    }

    /// Flips one bit on the device; false if there is no data yet.
    pub fn rot(&self, seed: u64) -> bool {
        self.state().disk.rot(SEGMENTS, seed).is_some()
    }

    /// After this many correct reads of the log, one read returns a flipped bit; the medium stays intact.
    pub fn misread(&self, after: u64, seed: u64) {
        self.state().disk.lie(Lie::ReadsOther, SEGMENTS, after..after + 1, seed);
    }

    /// The same in the newest part of its log.
    pub fn rot_newest(&self, seed: u64) -> bool {
        self.state().disk.rot_newest(SEGMENTS, seed).is_some()
    }

    /// Flips a bit of this text in its log; false if it is not there.
    pub fn rot_entry(&self, text: &str) -> bool {
        flip_text(&self.state().disk, WAL, text)
    }

    /// The same in its files of values.
    pub fn rot_value(&self, text: &str) -> bool {
        flip_text(&self.state().stores.disk(), FOLDER, text)
    }

    /// Damages the sectors of those files in which this text begins.
    pub fn spoil_value(&self, text: &str, kind: BadSector) {
        let disk = self.state().stores.disk();
        for (path, at) in find_text(&disk, FOLDER, text) {
            disk.spoil(&path, at / SECTOR_BYTES as u64, kind).expect("it was just read");
        }
    }

    /// Whether it has given a log up.
    #[must_use]
    pub fn has_log_aside(&self) -> bool {
        let names = self.state().disk.list(Path::new(WAL)).unwrap_or_default();
        names.iter().any(|name| name.starts_with("broken-"))
    }

    /// All segments of the log are emptied. Its host must not run.
    pub fn empty_log(&self) {
        let disk = self.state().disk.clone();
        let names = disk.list(Path::new(WAL)).unwrap_or_default();
        for name in names.iter().filter(|name| name.ends_with(SEGMENTS)) {
            disk.truncate(&Path::new(WAL).join(name), 0).expect("it was just listed");
        }
    }

    /// The folder of the log is deleted; false if the member has not served yet, because it would look like a new one.
    /// Its host must not run.
    pub fn lose_log(&self) -> bool {
        let disk = self.state().disk.clone();
        let markers = MarkerFiles::new(Arc::new(disk.clone()), DATA_DIR.as_ref()).read();
        let has_served = markers.is_ok_and(|markers| markers.log_inside && !markers.founding);
        // A deletion that a later power cut undoes is a fault too.
        has_served && disk.remove_dir_all(Path::new(WAL)).is_ok()
    }

    /// The oldest segment of the log is cut in half; false if there is none. Its host must not run.
    pub fn cut_log(&self) -> bool {
        let disk = self.state().disk.clone();
        let names = disk.list(Path::new(WAL)).unwrap_or_default();
        let oldest = names.iter().find(|name| name.ends_with(SEGMENTS));
        oldest.map(|name| Path::new(WAL).join(name)).is_some_and(|path| {
            disk.file_len(&path).and_then(|length| disk.truncate(&path, length / 2)).is_ok()
        })
    }

    /// Everything is lost, as after a replacement of the device. Its host must not run.
    pub fn wipe(&self) {
        let mut state = self.state();
        state.disk = SimDisk::new();
        state.stores = MemStores::new();
        state.broken = None;
        state.incarnation += NAMES.len() as u64;
    }

    /// All checkpoints are lost; the log stays. Its host must not run.
    pub fn lose_checkpoints(&self) {
        let mut state = self.state();
        state.stores = MemStores::new();
        state.broken = Some("lost by the simulator".to_owned());
    }

    /// The clock jumps ahead, as if this member had stood still for that time.
    pub fn jump_clock(&self, jump_ms: u64) {
        self.state().clock.jump_ms += jump_ms;
    }

    /// From now on, the clock gains this many microseconds every ten milliseconds.
    pub fn set_drift_us(&self, drift_us: u64) {
        self.state().clock.drift_us = drift_us;
    }

    /// Tells it to stop normally, like SIGTERM.
    pub fn ask_to_stop(&self) {
        self.state().asked_to_stop.send_replace(true);
    }

    /// Cuts the power during the next sync: each sector being synced is kept or lost. After that moment no sync
    /// succeeds, so nothing later is acknowledged.
    pub fn cut_power_at_next_sync(&self, seed: u64) {
        let state = self.state();
        let (disk, cut) = (state.disk.clone(), Arc::clone(&state.cut));
        state.disk.on_sync(move || {
            let mut cut = cut.lock();
            if cut.is_none() {
                *cut = Some(disk.crash(seed));
                disk.fail_syncs(u64::MAX, ErrorKind::Other);
            }
        });
    }

    /// Cuts the power during the next checkpoint: its rows are written, its metadata is not.
    pub fn cut_power_in_checkpoint(&self) {
        self.state().stores.fail_next_commit(Fault::BeforeMeta);
    }

    /// Cancels the power cuts that wait for the next sync or checkpoint.
    pub fn disarm(&self) {
        let state = self.state();
        state.disk.on_sync(|| {});
        state.stores.heal();
    }

    /// Leaves on the disk what survives a power cut, or only a killed process. Its host must not run.
    pub fn crash(&self, power_fails: Option<u64>) {
        let mut state = self.state();
        let cut = state.cut.lock().take();
        let disk = match (cut, power_fails) {
            (Some(disk), _) => disk,
            (None, Some(seed)) => state.disk.crash(seed),
            (None, None) => state.disk.kill(),
        };
        // The hook keeps its disk alive.
        state.disk.on_sync(|| {});
        state.disk = disk;
        state.stores = match &state.broken {
            None => state.stores.crash(),
            Some(_) => MemStores::new(),
        };
        state.cut = Arc::default();
        state.stopped = None;
        state.ended = true;
        state.asked_to_stop.send_replace(false);
        state.wants_rebuild = false;
        state.node = Weak::new();
        state.log = None;
    }
}

/// Flips a bit of a text in each file of a folder that has it.
fn flip_text(disk: &SimDisk, folder: &str, text: &str) -> bool {
    let found = find_text(disk, folder, text);
    !found.is_empty() && found.iter().all(|(path, at)| disk.flip_bit(path, 8 * at).is_ok())
}

/// Each file of a folder that has this text, with its first offset.
fn find_text(disk: &SimDisk, folder: &str, text: &str) -> Vec<(PathBuf, u64)> {
    let find = |name: &String| {
        let path = Path::new(folder).join(name);
        let file = disk.open(&path, OpenMode::Read).ok()?;
        let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
        file.read_at(&mut bytes, 0).ok()?;
        let at = bytes.windows(text.len()).position(|it| it == text.as_bytes())?;
        Some((path, at as u64))
    };
    disk.list(folder.as_ref()).unwrap_or_default().iter().filter_map(find).collect()
}
