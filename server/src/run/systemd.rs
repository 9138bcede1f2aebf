//! Notifies systemd when the member is ready, alive or stopping. Without systemd, this does nothing.
//!
//! A member that restarts itself to fetch another state does not report that it is stopping, because systemd would kill
//! it during the restart.

use std::convert::Infallible;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io, process};

use kvd_member::node::Node;
use kvd_net::shutdown::Shutdown;
use tokio::sync::watch;

use crate::http;

const ALIVE: &str = "WATCHDOG=1";

/// How long a message waits for a receiver whose queue is full. Beyond it the message is lost, and a warning is logged.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Reports that the member is ready, and then that it is alive, until it stops. It is alive while the check of `/livez`
/// passes.
pub(crate) async fn tell(node: Arc<Node>, shutdown: Shutdown) {
    let mut readiness = node.readiness();
    tokio::select! {
        ready = readiness.wait_for(|ready| *ready) => if ready.is_err() { return },
        never = keep_alive() => match never {},
        () = shutdown.begun() => return,
    }
    say("READY=1");
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause()) => {}
            () = shutdown.begun() => return,
        }
        if http::is_alive(&node).await {
            say(ALIVE);
        }
    }
}

/// Reports that the process is alive while this future runs. For use during a start or a stop, when the check of
/// `/livez` would fail.
pub(crate) async fn keep_alive() -> Infallible {
    loop {
        tokio::time::sleep(pause()).await;
        say(ALIVE);
    }
}

/// Shows the status of a start that waits for other members, and keeps systemd from ending it, while this future runs.
pub(crate) async fn extend_start(status: watch::Receiver<String>) -> Infallible {
    const EXTENSION_MICROSECONDS: u32 = 90_000_000;
    loop {
        say(&format!("STATUS={}", status.borrow().replace('\n', " ")));
        say(&format!("EXTEND_TIMEOUT_USEC={EXTENSION_MICROSECONDS}"));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Removes the status of [`extend_start`].
pub(crate) fn clear_status() {
    say("STATUS=");
}

/// Reports that the process is stopping.
pub(crate) fn stopping() {
    say("STOPPING=1");
}

/// The interval of reports: half of the watchdog's timeout.
fn pause() -> Duration {
    let number = |name| env::var(name).ok()?.parse::<u64>().ok();
    let is_ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(process::id()));
    let timeout = number("WATCHDOG_USEC").filter(|timeout| is_ours && *timeout > 0);
    timeout.map_or(Duration::MAX, |timeout| Duration::from_micros(timeout) / 2)
}

fn say(message: &str) {
    if let Err(error) = send(message) {
        tracing::warn!(%error, "systemd could not be notified");
    }
}

/// Sends one datagram to `NOTIFY_SOCKET`, which is a path, or `@` and the name of an abstract socket.
fn send(message: &str) -> io::Result<()> {
    let name = env::var_os("NOTIFY_SOCKET").unwrap_or_default();
    let address = match name.as_encoded_bytes() {
        [] => return Ok(()),
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(format!("{message}\n").as_bytes(), &address).map(drop)
}
