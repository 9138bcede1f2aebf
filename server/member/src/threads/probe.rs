//! Writes one sector to the data directory several times a second, while a log on another device is written.
//!
//! Only checkpoints write to the data directory then, so a stall would be noticed when the memory is full of changes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use kvd_net::shutdown::Shutdown;
use kvd_storage::fs::{Disk, DiskFile, OpenMode};

use crate::health::Health;

/// The file's name until it is open.
const NAME: &str = "member/probe.tmp";

/// A whole sector on every device.
const SECTOR: [u8; 4096] = [0; 4096];

/// Starts the probe's thread. A failed write is no verdict: checkpoints and the watch on free space have their own.
#[expect(clippy::disallowed_methods, reason = "the probe has a thread of its own, never simulated")]
pub(crate) fn start(disk: Arc<dyn Disk>, health: Health, shutdown: Shutdown) -> io::Result<()> {
    let repeat = move || {
        let (watch, mut file) = (health.disk_watch(), None);
        while !shutdown.is_begun() {
            if watch.is_in_use() {
                watch.state_probe.start();
                let written = write(&*disk, file.take());
                file = written
                    .inspect_err(|error| tracing::debug!(%error, "the disk was not probed"))
                    .ok();
                watch.state_probe.stop();
            }
            std::thread::sleep(health.timing().stall());
        }
    };
    std::thread::Builder::new().name("disk-probe".to_owned()).spawn(repeat).map(drop)
}

/// Writes to this file, or to a new one without a name, and returns it.
fn write(disk: &dyn Disk, file: Option<Arc<dyn DiskFile>>) -> io::Result<Arc<dyn DiskFile>> {
    let create = || {
        // A process that was killed may have left the name.
        let _usually_absent = disk.remove_file(Path::new(NAME));
        let file = disk.open(Path::new(NAME), OpenMode::Create)?;
        disk.remove_file(Path::new(NAME)).map(|()| file)
    };
    let file = file.map_or_else(create, Ok)?;
    file.write_durably(&SECTOR, 0).map(|()| file)
}

#[cfg(test)]
mod tests {
    use kvd_storage::fs::RealDisk;

    use super::*;

    #[test]
    fn a_probe_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("member")).unwrap();
        std::fs::write(directory.path().join(NAME), "left by a killed process").unwrap();
        let disk = RealDisk::new(directory.path());
        write(&disk, write(&disk, None).ok()).unwrap();
        assert_eq!(disk.list(Path::new("member")).unwrap(), [""; 0]);
    }
}
