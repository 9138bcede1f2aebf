//! The signal to stop, seen by every task. Giving it twice has the same effect as giving it once.

use std::io;

use kvd_config::EXIT_WITH_STDIN;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// A handle to the signal; clones share it.
#[derive(Clone, Debug)]
pub struct Shutdown {
    begun: watch::Sender<bool>,
}

impl Shutdown {
    /// A signal that has not been given.
    #[must_use]
    pub fn new() -> Self {
        Self { begun: watch::Sender::new(false) }
    }

    /// Gives the signal.
    pub fn begin(&self) {
        self.begun.send_replace(true);
    }

    /// Whether it was given.
    #[must_use]
    pub fn is_begun(&self) -> bool {
        *self.begun.borrow()
    }

    /// Returns once it was given.
    pub async fn begun(&self) {
        let mut receiver = self.begun.subscribe();
        // The sender lives in `self`, so waiting can only end with the signal.
        let _given = receiver.wait_for(|begun| *begun).await;
    }
}

impl Default for Shutdown {
    fn default() -> Self {
        Self::new()
    }
}

/// Begins the shutdown on SIGTERM and SIGINT. If [`EXIT_WITH_STDIN`] is set, also when standard input closes, because
/// the parent process has ended.
pub fn stop_on_signals(shutdown: Shutdown) -> io::Result<()> {
    if std::env::var_os(EXIT_WITH_STDIN).is_some() {
        let shutdown = shutdown.clone();
        // A thread, because a read from standard input cannot be cancelled.
        std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
            // A failed read counts as a closed input.
            let _bytes = io::copy(&mut io::stdin().lock(), &mut io::sink());
            shutdown.begin();
        })?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut terminate, mut interrupt) = runtime.block_on(async {
        io::Result::Ok((signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?))
    })?;
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        });
        tracing::info!("received signal; shutting down");
        shutdown.begin();
    })?;
    Ok(())
}
