//! kvbench freezes the disk of a real etcd, which needs root.

mod support;

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Program, memory_folder};
use kvd_kit::running::Running;
use kvd_kit::{programs, wait};
use rustix::process::Signal;

use crate::support::{report, rows, seconds, target, with_enough_samples};

const FREEZE: &str = "sick --fault=frozen-leader --rounds=1 --warm-up=0.1 --quiet-seconds=0.2";

/// The server of the shared module.
fn server() -> Result<Program> {
    Program::etcd()
}

#[test]
fn kvbench_freezes_the_disk_of_the_leader() -> Result<()> {
    programs::ensure_root()?;
    with_enough_samples(|times| {
        for row in rows(&report(FREEZE, &[target()?, seconds(1.0, times)])?, 1) {
            ensure!(row["recovery"]["gap_max_seconds"].as_f64() > Some(0.5), "{row}");
        }
        Ok(())
    })
}

#[test]
fn kvbench_leaves_nothing_if_it_is_interrupted_during_a_freeze() -> Result<()> {
    programs::ensure_root()?;
    let folder = memory_folder()?;
    let mut command = programs::command(env!("CARGO_BIN_EXE_kvbench"));
    command.args(FREEZE.split(' ')).arg(target()?).args(["--seconds=100", "--allow-tmpfs"]);
    command.arg("--folder").arg(folder.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut kvbench = Running::start(&mut command)?;
    assert!(kvbench.lines(1)?.contains("is sick"));
    assert_eq!(loop_devices(folder.path())?, 3);
    kvbench.signal(Signal::INT)?;
    let told = String::from_utf8(kvbench.finish()?.stderr)?;
    assert!(told.contains("interrupted"), "{told}");
    assert_eq!(fs::read_dir(folder.path())?.count(), 0);
    wait::until("the loop devices are free", || Ok(loop_devices(folder.path())? == 0))
}

/// The number of loop devices whose image is in this directory.
fn loop_devices(folder: &Path) -> Result<usize> {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let devices = fs::read_dir("/sys/block")?.flatten();
    let images =
        devices.flat_map(|device| fs::read_to_string(device.path().join("loop/backing_file")));
    Ok(images.filter(|image| image.contains(&*name)).count())
}
