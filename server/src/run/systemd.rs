//! Notifies systemd when the member is ready, alive or stopping. Without systemd, this does nothing.
//!
//! A member that restarts itself to fetch another state does not report that it is stopping, because systemd would kill
//! it during the restart.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kvd_member::node::Node;
use kvd_net::shutdown::Shutdown;
use sd_notify::NotifyState;
use tokio::sync::watch;

use crate::http;

/// Reports that the member is ready, and then that it is alive, until it stops. It is alive while the check of `/livez`
/// passes.
pub(crate) async fn tell(node: Arc<Node>, shutdown: Shutdown) {
    let mut readiness = node.readiness();
    tokio::select! {
        ready = readiness.wait_for(|ready| *ready) => if ready.is_err() { return },
        never = keep_alive() => match never {},
        () = shutdown.begun() => return,
    }
    say(NotifyState::Ready);
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause()) => {}
            () = shutdown.begun() => return,
        }
        if http::is_alive(&node).await {
            say(NotifyState::Watchdog);
        }
    }
}

/// Reports that the process is alive while this future runs. For use during a start or a stop, when the check of
/// `/livez` would fail.
pub(crate) async fn keep_alive() -> Infallible {
    loop {
        tokio::time::sleep(pause()).await;
        say(NotifyState::Watchdog);
    }
}

/// Shows the status of a start that waits for other members, and keeps systemd from ending it, while this future runs.
pub(crate) async fn extend_start(status: watch::Receiver<String>) -> Infallible {
    const EXTENSION_MICROSECONDS: u32 = 90_000_000;
    loop {
        say(NotifyState::Status(&status.borrow().replace('\n', " ")));
        say(NotifyState::ExtendTimeoutUsec(EXTENSION_MICROSECONDS));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Removes the status of [`extend_start`].
pub(crate) fn clear_status() {
    say(NotifyState::Status(""));
}

/// Reports that the process is stopping.
pub(crate) fn stopping() {
    say(NotifyState::Stopping);
}

/// The interval of reports: half of the watchdog's timeout.
fn pause() -> Duration {
    sd_notify::watchdog_enabled().map_or(Duration::MAX, |limit| limit / 2)
}

fn say(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "systemd could not be notified");
    }
}
