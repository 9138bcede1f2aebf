//! Runs a command while a lock or a leadership is held.
//!
//! The command and its whole process group are gone before another client can hold the lock, even if kvctl is killed or
//! frozen: a *guard* process between the two ends the group unless kvctl reports in time that the lease was renewed.
//! Both use the machine's monotonic clock, which is the same for all processes.

pub(crate) mod guard;
mod orders;

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::Pid;
use tokio::time::{Instant, MissedTickBehavior, interval};

use self::orders::{Order, now};
use crate::failure::Failure;
use crate::output::Outcome;
use crate::system::Signals;

/// Parts of the lease's time that are left when the group is asked to end, and when it is killed.
const ASKED: f64 = 0.25;
const KILLED: f64 = 0.1;
/// How often per lease time kvctl extends the guard's deadline.
const TOLD: u32 = 20;

/// The environment variable with the fencing token.
pub(crate) const TOKEN: &str = "KVD_FENCING_TOKEN";

/// Runs a command until `lost` completes, or until the time that `held_until` returns, which grows with each renewal by
/// at most `ttl`. Returns how the command ended. `environment` contains what the command needs to know.
pub(crate) async fn run(
    held_until: impl Fn() -> Instant,
    ttl: Duration,
    signals: &mut Signals,
    lost: impl Future<Output = ()>,
    environment: &[(&str, OsString)],
    command: &[OsString],
) -> Result<Outcome, Failure> {
    let (orders, mut writer) = io::pipe()?;
    let (reports, report) = io::pipe()?;
    for inherited in [orders.as_fd(), report.as_fd()] {
        fcntl_setfd(inherited, FdFlags::empty()).map_err(io::Error::from)?;
    }
    // The program that is running, even if its file has been replaced.
    let mut program = Command::new("/proc/self/exe");
    let pipes = [orders.as_raw_fd(), report.as_raw_fd()].map(|pipe| pipe.to_string());
    program.arg(guard::NAME).arg("--").args(pipes).args(command);
    // A separate group, because kvctl receives the keyboard's interrupts and forwards them.
    program.envs(environment.iter().map(|(name, value)| (name, value))).process_group(0);
    until(held_until(), ttl).write(&mut writer)?;
    let mut guard = program.spawn()?;
    drop((orders, report));
    let ended = tokio::task::spawn_blocking(move || {
        let status = guard.wait()?;
        let mut group = String::new();
        // If the guard was killed before its report, this waits for the command, which has the pipe too. The lock stays
        // held until then.
        let _unread = BufReader::new(reports).read_line(&mut group);
        io::Result::Ok((status, group.trim().parse().ok().and_then(Pid::from_raw)))
    });
    let mut ended = std::pin::pin!(ended);
    let mut lost = std::pin::pin!(lost);
    let mut ticks = interval((ttl / TOLD).max(Duration::from_millis(10)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_lost = false;
    loop {
        let order = tokio::select! {
            status = ended.as_mut() => {
                let (status, group) = status??;
                // If the guard was killed, it has not ended the group.
                if let (None, Some(group)) = (status.code(), group) {
                    guard::kill(group);
                }
                let code = status.code().and_then(|code| u8::try_from(code).ok());
                return Ok(Outcome { code: code.unwrap_or(u8::MAX), ..Outcome::printed("") });
            }
            () = lost.as_mut(), if !is_lost => {
                is_lost = true;
                Order::Until { asked: now(), killed: now() }
            }
            number = signals.next() => Order::Signal(number),
            _ = ticks.tick(), if !is_lost => until(held_until(), ttl),
        };
        // If the guard takes no orders, it has ended; the next check notices that.
        let _ended = order.write(&mut writer);
    }
}

/// The deadlines of the process group.
fn until(end: Instant, ttl: Duration) -> Order {
    let left = end.saturating_duration_since(Instant::now());
    let end = now() + left;
    let before = |part: f64| end.saturating_sub(ttl.mul_f64(part));
    Order::Until { asked: before(ASKED), killed: before(KILLED) }
}
