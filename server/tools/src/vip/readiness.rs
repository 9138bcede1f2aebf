//! Follows the health check of the service that a virtual address stands for, with the program `curl`.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(500);

/// How long a service that runs may be unready. All API servers are, while the members elect a leader.
const UNREADY_MAX: Duration = Duration::from_secs(3);

/// curl's exit code if nothing listens.
const REFUSED: i32 = 7;

/// The URL of the check. Without one, the service is always ready.
pub(super) struct Readiness(pub(super) Option<String>);

impl Readiness {
    /// Fails if curl does not run, or does not understand the URL.
    pub(super) async fn until_ready(&self) -> anyhow::Result<()> {
        let Some(url) = &self.0 else { return Ok(()) };
        loop {
            match ask(url).await? {
                0 => return Ok(()),
                1..=3 => anyhow::bail!("--ready-url: curl does not understand {url:?}"),
                _ => sleep(POLL).await,
            }
        }
    }

    pub(super) async fn until_failed(&self) {
        let Some(url) = &self.0 else { return std::future::pending().await };
        let mut ready_at = Instant::now();
        let exit_code = loop {
            sleep(POLL).await;
            match ask(url).await.ok() {
                Some(0) => ready_at = Instant::now(),
                code if code == Some(REFUSED) || ready_at.elapsed() > UNREADY_MAX => break code,
                _ => {}
            }
        };
        tracing::warn!(url, exit_code, "curl finds the service not ready");
    }
}

/// Returns curl's exit code. The check carries no secret, so any certificate will do.
async fn ask(url: &str) -> anyhow::Result<i32> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--insecure", "--fail", "--max-time", "1", "--url", url]);
    let status = spawn_blocking(move || curl.stdout(Stdio::null()).status()).await?;
    Ok(status.context("cannot run curl")?.code().unwrap_or(-1))
}
