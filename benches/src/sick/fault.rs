//! The faults of a member. All of them work from outside its process, so they are the same for every target.

use std::env;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kvd_cluster::disk::{Frozen, Kind, LoopDisk, PRIVATE_MOUNTS};
use kvd_cluster::forwarder::Forwarder;
use kvd_cluster::{Member, Plan};

use crate::go::GoProgram;
use crate::target::Seat;

/// The size of a member's file system. Its image takes only the space that is written.
const DISK_BYTES: u64 = 8 << 30;

/// Set in the process that has entered its mount namespace.
const UNSHARED: &str = "KVBENCH_HAS_PRIVATE_MOUNTS";

/// A way in which a member is sick.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// No write to its file system returns.
    FrozenDisk,
    /// Its peer port accepts connections and passes nothing on.
    SwallowingPort,
    /// Each of its syncs is delayed.
    SlowSyncs,
    /// Its process is stopped.
    PausedProcess,
}

/// Replaces this process by the same command in a mount namespace of its own, so that no mount outlives the command.
/// Returns in the new process.
pub(super) fn enter_private_mounts() -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "a frozen disk needs root; run as root, or choose other faults with --fault"
    );
    if env::var_os(UNSHARED).is_some() {
        return Ok(());
    }
    let [unshare, flags @ ..] = PRIVATE_MOUNTS;
    let mut again = Command::new(unshare);
    again.args(flags).arg(env::current_exe()?).args(env::args_os().skip(1)).env(UNSHARED, "1");
    Err(again.exec()).context("running unshare")
}

/// Prepares members for faults.
pub(super) struct Kit {
    /// The directory for the images of disks.
    folder: PathBuf,
    slowsync: GoProgram,
    sync_delay: Duration,
}

impl Kit {
    /// Builds the program that delays syncs.
    pub(super) async fn build(folder: PathBuf, sync_delay: Duration) -> Result<Self> {
        Ok(Self { folder, slowsync: GoProgram::build("slowsync").await?, sync_delay })
    }

    /// Changes the plan of a member so that it can get this fault. If a flag is given twice, the last one counts.
    pub(super) fn fit(&self, fault: Fault, plan: &mut Plan, seat: Seat<'_>) -> Result<Fixture> {
        Ok(match fault {
            Fault::FrozenDisk => {
                let disk = LoopDisk::new_in(&self.folder, Kind::Ext4, DISK_BYTES)?;
                plan.arguments.push(format!("--data-dir={}", disk.path().join("data").display()));
                Fixture::Disk(disk)
            }
            Fault::SwallowingPort => {
                plan.arguments.push(format!("--listen-peer-urls=http://{}", seat.spare));
                Fixture::Port(Forwarder::start(seat.peer, seat.spare)?)
            }
            Fault::SlowSyncs => {
                let switch = seat.data_dir.with_extension("slow");
                let mut wrapped = Command::new(self.slowsync.path());
                wrapped.arg(format!("-delay={}ms", self.sync_delay.as_millis()));
                // Without a directory, slowsync would look for the program in PATH.
                let program = Path::new(".").join(plan.program.get_program());
                wrapped.arg("-while").arg(&switch).arg(program);
                plan.program = wrapped;
                Fixture::Switch(switch)
            }
            Fault::PausedProcess => Fixture::Process,
        })
    }
}

/// The means to give one member a fault. It must outlive the member.
pub(super) enum Fixture {
    /// The file system of its data directory.
    Disk(LoopDisk),
    /// The forwarder in front of its peer port.
    Port(Forwarder),
    /// Its syncs are delayed while this file exists. Each delay adds a byte to the file.
    Switch(PathBuf),
    /// A signal needs no preparation.
    Process,
}

impl Fixture {
    /// Begins the fault.
    pub(super) fn strike<'a>(&'a self, member: &'a Member) -> Result<Sickness<'a>> {
        Ok(match self {
            Self::Disk(disk) => Sickness::Frozen(disk.freeze()?),
            Self::Port(forwarder) => {
                forwarder.swallow();
                Sickness::Swallowing(forwarder)
            }
            Self::Switch(switch) => {
                fs::write(switch, "")?;
                Sickness::Slow(switch)
            }
            Self::Process => {
                member.pause()?;
                Sickness::Paused(member)
            }
        })
    }
}

/// A fault that has begun. After it is dropped, the member can be killed.
pub(super) enum Sickness<'a> {
    /// Thaws the disk when it is dropped.
    Frozen(Frozen),
    /// See [`Fixture::Port`].
    Swallowing(&'a Forwarder),
    /// See [`Fixture::Switch`].
    Slow(&'a Path),
    /// The stopped member.
    Paused(&'a Member),
}

impl Sickness<'_> {
    /// Ends the fault.
    pub(super) fn end(self) -> Result<()> {
        match self {
            Self::Frozen(frozen) => frozen.thaw()?,
            Self::Swallowing(forwarder) => forwarder.pass(),
            Self::Slow(switch) => {
                let delayed = fs::metadata(switch)?.len();
                fs::remove_file(switch)?;
                // A server that syncs by other calls would look unharmed.
                ensure!(delayed > 0, "no sync of the member was delayed");
            }
            Self::Paused(member) => member.resume()?,
        }
        Ok(())
    }
}
