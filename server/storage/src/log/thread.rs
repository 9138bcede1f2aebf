//! The flusher's thread in production; the simulator runs the flusher as a task.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use super::LogError;
use super::flusher::{Flusher, Step};

/// How long the thread waits for work before it writes a committed position that no frame contained, and before it
/// retries on a full disk.
pub const IDLE: Duration = Duration::from_millis(100);

/// The same after a long time without work, so that an idle member rarely wakes.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// Runs the flusher on its own thread until the log is closed. If it ends for another reason, `on_fatal` receives the
/// reason.
pub fn spawn(
    flusher: Flusher,
    on_fatal: impl FnOnce(LogError) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("log-flusher".to_owned()).spawn(move || {
        if let Err(error) = run(flusher) {
            on_fatal(error);
        }
    })
}

fn run(mut flusher: Flusher) -> Result<(), LogError> {
    let shared = flusher.shared();
    let mut idle = IDLE;
    loop {
        if shared.memory().closing {
            return flusher.close();
        }
        if flusher.step()? == Step::Worked {
            idle = IDLE;
        } else if !flusher.wait(idle) {
            flusher.step_after_idle()?;
            idle = if flusher.is_starved() { IDLE } else { IDLE_MAX.min(2 * idle) };
        }
    }
}
