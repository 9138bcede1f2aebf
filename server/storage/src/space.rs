//! Measures a member's volumes for [the plan](Plan), and owns the ballast: a file that is deleted to make room for a
//! start or a checkpoint, even if another program has filled the disk.
//!
//! The ballast is also released for a copy that frees space. It is allocated (`fallocate`), and written only where an
//! allocation holds no space, because writing it would delay the log's syncs after each start.

mod device;
mod plan;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd_core::ids::Index;
use parking_lot::{Mutex, MutexGuard};

use self::device::Device;
pub use self::plan::{
    CHECKPOINT_BYTES_MAX, GRAIN_BYTES, Level, Plan, Removal, Room, Volume, owed, stored,
};
use crate::fs::{Disk, DiskFile, OpenMode, Shortage, is_full};

/// A checkpoint, as far as it matters for free space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Its last entry.
    pub index: Index,
    /// What it would take to remove its data.
    pub removal: Removal,
}

/// The result of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Measured {
    /// What may grow.
    pub room: Room,
    /// The entries up to this one were in the store by then. Later ones may still need room there.
    pub stored: Index,
}

/// See the module.
pub struct SpaceWatch {
    grain: u64,
    /// Never held during a call of the device, because threads that must not block read it.
    known: Mutex<Known>,
    devices: Mutex<Devices>,
    disk: Arc<dyn Disk>,
}

struct Known {
    measured: Measured,
    /// The volumes of the state and of the log at that time.
    volumes: (Volume, Option<Volume>),
    durable: Contents,
    in_flight: Contents,
    shortages: u64,
    /// Whether a write has failed since the last measurement.
    has_failed: bool,
}

struct Devices {
    state: Device,
    /// If the log has a folder of its own.
    log: Option<Device>,
    ballast: Ballast,
}

impl SpaceWatch {
    /// Watches the disk of a data directory, with its ballast at this path, and the folder of a log outside it.
    pub fn new(
        grain: u64,
        disk: Arc<dyn Disk>,
        ballast: PathBuf,
        log: Option<Arc<dyn Disk>>,
    ) -> io::Result<Self> {
        let ballast = Ballast::open(&*disk, ballast)?;
        let (state, log) =
            (Device::new(Arc::clone(&disk), grain), log.map(|it| Device::new(it, grain)));
        let mut devices = Devices { state, log, ballast };
        let volumes = devices.measure()?;
        let room = Room::assess(grain, volumes.0, volumes.1, Removal::default(), Level::Plenty);
        let (durable, in_flight, shortages) = Default::default();
        let measured = Measured { room, stored: Index(0) };
        let known = Known { measured, volumes, durable, in_flight, shortages, has_failed: false };
        Ok(Self { grain, known: Mutex::new(known), devices: Mutex::new(devices), disk })
    }

    /// A watch of an empty simulated device without a limit.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn for_tests() -> Arc<Self> {
        let watch = Self::new(GRAIN_BYTES, Arc::new(crate::fs::SimDisk::new()), "b".into(), None);
        Arc::new(watch.expect("a new simulated device does not fail"))
    }

    /// Counts that the member could not take entries, a checkpoint or a state for lack of room.
    pub fn note_shortage(&self) {
        self.known().shortages += 1;
    }

    /// Notes that a write has found no room, so that the next measurement looks for a limit that the volume hides.
    pub fn note_failed_write(&self) {
        self.known().has_failed = true;
    }

    fn check_limits(&self, devices: &mut Devices, is_short: bool) -> io::Result<()> {
        let has_failed = std::mem::take(&mut self.known().has_failed);
        let mut all = devices.log.iter_mut().chain([&mut devices.state]);
        all.try_for_each(|device| device.check(has_failed, is_short))
    }

    /// The number of such shortages so far.
    pub fn shortages(&self) -> u64 {
        self.known().shortages
    }

    /// The last measurement.
    pub fn measured(&self) -> Measured {
        self.known().measured
    }

    /// What may grow, as of the last measurement.
    pub fn room(&self) -> Room {
        self.measured().room
    }

    /// The sizes of files, as of the last measurement.
    pub fn plan(&self) -> Plan {
        self.room().plan
    }

    /// Notes a state that is whole in its store, and reserves room for its removal at once.
    pub fn note_state(&self, contents: Contents) {
        let mut known = self.known();
        (known.durable, known.in_flight) = (contents, contents);
        known.assess(self.grain, contents);
    }

    /// Notes that a checkpoint was cut.
    pub fn begin_checkpoint(&self, contents: Contents) {
        self.known().in_flight = contents;
    }

    /// Notes that it is durable. Only now may the reserve for the tombstones in it go.
    pub fn end_checkpoint(&self) {
        let mut known = self.known();
        known.durable = known.in_flight;
    }

    /// Measures. While there is plenty of room, also lets the ballast follow the member's files.
    pub fn measure(&self) -> io::Result<Room> {
        let mut devices = self.devices();
        let Known { measured, durable, in_flight, .. } = *self.known();
        // A trial must not take the room of a checkpoint.
        self.check_limits(&mut devices, measured.room.is_short() && durable == in_flight)?;
        let room = loop {
            let contents = self.known().durable;
            let volumes = devices.measure()?;
            let mut known = self.known();
            // Otherwise the volumes may be older than the checkpoint.
            if known.durable == contents {
                known.volumes = volumes;
                break known.assess(self.grain, contents);
            }
        };
        let Devices { state, ballast, .. } = &mut *devices;
        let wanted = room.plan.ballast_bytes(state.volume.own_bytes);
        // It must not give way to another program that fills the volume.
        let most = Plan::new(self.grain, u64::MAX).ballast_bytes(state.volume.own_bytes);
        let missing = wanted.saturating_sub(ballast.bytes);
        // A failure is retried at the next measurement. The level must be reported anyway, or a member that has room
        // again would refuse writes forever.
        if room.shortage == Some(Shortage::Quota)
            && (room.level == Level::Critical || room.undeletable_bytes > 0)
        {
            // The member has learned of the quota only after it has used its reserve.
            let _tried_again = ballast.release(&*self.disk);
        } else if ballast.bytes > most + most / 4 && room.level == Level::Plenty {
            let _tried_again = ballast.shrink(most);
        } else if missing > 0
            && 2 * missing <= room.growth_bytes()
            && ballast.grow(&*self.disk, missing).is_err_and(|error| is_full(&error))
        {
            self.note_failed_write();
        }
        Ok(room)
    }

    /// Whether this many bytes can be written now. Releases the ballast if that makes the difference.
    pub fn make_room(&self, bytes: u64) -> bool {
        // If the disk does not tell, the write will.
        let Known { has_failed, volumes: (Volume { shortage, .. }, _), .. } = *self.known();
        if !has_failed && shortage.is_none() && self.disk.free_bytes().unwrap_or(u64::MAX) >= bytes
        {
            return true;
        }
        let devices = &mut *self.devices();
        let _measured_again_soon = self.check_limits(devices, false);
        let Devices { state, ballast, .. } = devices;
        // The ballast has an inode too, which each checkpoint needs for a moment.
        if has_failed && shortage == Some(Shortage::Inodes) {
            let _tried_again = ballast.release(&*self.disk);
        }
        let mut free = || state.measure().map_or(u64::MAX, |volume| volume.free_bytes);
        free() >= bytes
            || free().saturating_add(ballast.bytes) >= bytes
                && ballast.release(&*self.disk).is_ok()
                && free() >= bytes
    }

    /// Releases the ballast if a small file would not fit.
    pub fn make_room_for_file(&self) -> bool {
        self.make_room(self.plan().spare_bytes())
    }

    /// Releases the ballast if a start may need its room.
    pub fn make_room_for_start(&self) -> io::Result<()> {
        let devices = &mut *self.devices();
        self.check_limits(devices, false)?;
        let Devices { state, ballast, .. } = devices;
        let needed = self.plan().ballast_bytes(state.volume.own_bytes);
        if state.measure()?.free_bytes < needed { ballast.release(&*self.disk) } else { Ok(()) }
    }

    fn devices(&self) -> MutexGuard<'_, Devices> {
        self.devices.lock()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }
}

impl Known {
    fn assess(&mut self, grain: u64, contents: Contents) -> Room {
        let ((state, log), before) = (self.volumes, self.measured.room.level);
        let room = Room::assess(grain, state, log, contents.removal, before);
        self.measured = Measured { room, stored: contents.index };
        room
    }
}

impl Devices {
    fn measure(&mut self) -> io::Result<(Volume, Option<Volume>)> {
        let log = self.log.as_mut().map(Device::measure).transpose()?;
        Ok((Volume { ballast_bytes: self.ballast.bytes, ..self.state.measure()? }, log))
    }
}

/// A file that only occupies room.
struct Ballast {
    path: PathBuf,
    file: Option<Arc<dyn DiskFile>>,
    bytes: u64,
}

impl Ballast {
    fn open(disk: &dyn Disk, path: PathBuf) -> io::Result<Self> {
        match disk.open(&path, OpenMode::Write) {
            Ok(file) => Ok(Self { path, bytes: file.len()?, file: Some(file) }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(Self { path, bytes: 0, file: None })
            }
            Err(error) => Err(error),
        }
    }

    /// Allocates room instead of extending the file, because a hole occupies none. It needs no sync: a ballast that a
    /// power cut has shortened grows again.
    fn grow(&mut self, disk: &dyn Disk, bytes: u64) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => Arc::clone(file),
            None => Arc::clone(self.file.insert(disk.open(&self.path, OpenMode::Create)?)),
        };
        match file.reserve(self.bytes, bytes) {
            Ok(()) => self.bytes += bytes,
            // Another program may have used the room first.
            Err(error) => return self.shrink(self.bytes).and(Err(error)),
        }
        Ok(())
    }

    fn shrink(&mut self, bytes: u64) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.set_len(bytes))?;
        self.bytes = bytes;
        Ok(())
    }

    fn release(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if self.file.take().is_none() {
            return Ok(());
        }
        self.bytes = 0;
        disk.remove_file(&self.path)?;
        disk.settle();
        // Some file systems reuse blocks only once their release is durable.
        disk.sync_dir(self.path.parent().unwrap_or(Path::new("")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::SimDisk;

    const GRAIN: u64 = 1024;

    fn watch(disk: &SimDisk) -> SpaceWatch {
        SpaceWatch::new(GRAIN, Arc::new(disk.clone()), "ballast".into(), None).unwrap()
    }

    fn used(disk: &SimDisk) -> u64 {
        disk.used_bytes(Path::new("")).unwrap() / GRAIN
    }

    #[test]
    fn the_ballast_goes_only_if_that_helps_and_comes_back() {
        let disk = SimDisk::new();
        let watch = watch(&disk);
        assert_eq!((watch.measure().unwrap().level, used(&disk)), (Level::Plenty, 16));
        disk.set_free(60 * GRAIN);
        assert_eq!((watch.measure().unwrap().level, used(&disk)), (Level::Plenty, 16));
        disk.set_free(15 * GRAIN);
        assert_eq!(watch.measure().unwrap().level, Level::Low);
        disk.set_free(GRAIN);
        assert_eq!(watch.measure().unwrap().level, Level::Critical);
        assert!(watch.make_room(GRAIN) && !watch.make_room(18 * GRAIN) && used(&disk) == 16);
        assert!(watch.make_room(17 * GRAIN) && used(&disk) == 0);
        watch.measure().unwrap();
        assert_eq!(used(&disk), 0, "it would take the room again");
        disk.set_capacity(None);
        watch.measure().unwrap();
        disk.set_free(0);
        self::watch(&disk).make_room_for_start().unwrap();
        assert_eq!(disk.free_bytes().unwrap(), 16 * GRAIN, "the next start finds it");
    }

    #[test]
    fn a_failed_write_reveals_a_quota_until_it_is_raised() {
        let disk = SimDisk::new();
        disk.set_quota(20 * GRAIN);
        let watch = watch(&disk);
        assert_eq!((watch.measure().unwrap().level, used(&disk)), (Level::Plenty, 16));
        watch.note_failed_write();
        let Room { level, free_bytes, shortage, .. } = watch.measure().unwrap();
        assert_eq!(
            (level, free_bytes, shortage),
            (Level::Critical, 4 * GRAIN, Some(Shortage::Quota))
        );
        assert!(!watch.make_room(21 * GRAIN) && watch.make_room(20 * GRAIN) && used(&disk) == 0);
        disk.set_capacity(None);
        assert!((0..30).any(|_| watch.measure().unwrap().shortage.is_none()));
        disk.set_quota(17 * GRAIN);
        assert_eq!(used(&disk), 16);
        let restarted = self::watch(&disk);
        restarted.note_failed_write();
        restarted.make_room_for_start().unwrap();
        assert_eq!(used(&disk), 0, "a start finds it too");
    }

    #[test]
    fn a_reserve_goes_only_once_its_tombstones_are_stored() {
        let disk = SimDisk::new();
        disk.set_free(1000 * GRAIN);
        let watch = watch(&disk);
        let removal = Removal { tombstone_bytes: 1000 * GRAIN, mark_bytes: 0 };
        watch.note_state(Contents { index: Index(5), removal });
        assert_eq!(watch.room().level, Level::Low, "a start must not wait for a measurement");
        watch.begin_checkpoint(Contents { index: Index(9), removal: Removal::default() });
        assert_eq!(
            (watch.measure().unwrap().level, watch.measured().stored),
            (Level::Low, Index(5))
        );
        watch.end_checkpoint();
        assert_eq!(watch.measure().unwrap().level, Level::Plenty);
    }
}
