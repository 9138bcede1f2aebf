//! Writes one sector to a device several times a second, so that an idle member notices a stall too.
//!
//! The sector is in a file without a name. In the log itself, it would make an idle log grow for ever.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvd_net::shutdown::Shutdown;
use kvd_storage::fs::{Disk, DiskFile, OpenMode};

use crate::health::Health;
use crate::limits::PROBE_INTERVAL;

/// The file's name until it is open.
const NAME: &str = "probe.tmp";

/// A whole sector on every device.
const SECTOR: [u8; 4096] = [0; 4096];

/// Probes the log's device on a thread, and the data directory's if the log has a directory of its own. A simulated
/// log needs no probe, because its lane waits for the device in every idle step.
pub(crate) fn start(
    disk: &Arc<dyn Disk>,
    wal: &Path,
    health: &Health,
    shutdown: &Shutdown,
) -> io::Result<()> {
    let of_log = health.clone();
    Probe::new(disk, wal).spawn(shutdown, move |probe| {
        let watch = of_log.disk_watch();
        // The log's own syncs tell as much.
        let due_in = PROBE_INTERVAL.saturating_sub(watch.since_sync());
        if !due_in.is_zero() {
            return due_in;
        }
        watch.log_probe.start();
        let is_written = probe.write();
        let took = watch.log_probe.stop();
        if is_written {
            watch.note_sync(took);
        }
        PROBE_INTERVAL
    })?;
    if wal.is_absolute() {
        let stopwatch = health.disk_watch().state_probe.clone();
        Probe::new(disk, Path::new("member")).spawn(shutdown, move |probe| {
            stopwatch.start();
            probe.write();
            stopwatch.stop();
            PROBE_INTERVAL
        })?;
    }
    Ok(())
}

struct Probe {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Option<Arc<dyn DiskFile>>,
}

impl Probe {
    fn new(disk: &Arc<dyn Disk>, directory: &Path) -> Self {
        Self { disk: Arc::clone(disk), path: directory.join(NAME), file: None }
    }

    /// Repeats a step, which returns the pause before the next one.
    #[expect(
        clippy::disallowed_methods,
        reason = "a probe has a thread of its own, never simulated"
    )]
    fn spawn(
        mut self,
        shutdown: &Shutdown,
        mut step: impl FnMut(&mut Self) -> Duration + Send + 'static,
    ) -> io::Result<()> {
        let shutdown = shutdown.clone();
        let repeat = move || {
            while !shutdown.is_begun() {
                std::thread::sleep(step(&mut self));
            }
        };
        std::thread::Builder::new().name("disk-probe".to_owned()).spawn(repeat).map(drop)
    }

    /// Returns whether the sector was written. A failure is no verdict: the log and the watch on free space have their
    /// own.
    fn write(&mut self) -> bool {
        let written = self.file().and_then(|file| file.write_durably(&SECTOR, 0));
        written.inspect_err(|error| tracing::debug!(%error, "the disk was not probed")).is_ok()
    }

    fn file(&mut self) -> io::Result<&Arc<dyn DiskFile>> {
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                // A process that was killed may have left the name.
                let _usually_absent = self.disk.remove_file(&self.path);
                let file = self.disk.open(&self.path, OpenMode::Create)?;
                self.disk.remove_file(&self.path)?;
                file
            }
        };
        Ok(self.file.insert(file))
    }
}

#[cfg(test)]
mod tests {
    use kvd_storage::fs::RealDisk;

    use super::*;

    #[test]
    fn a_probe_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(NAME), "left by a killed process").unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(directory.path()));
        let mut probe = Probe::new(&disk, Path::new(""));
        assert!(probe.write() && probe.write());
        assert_eq!(disk.list(Path::new("")).unwrap(), [""; 0]);
    }
}
