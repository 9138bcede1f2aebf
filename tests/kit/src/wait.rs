//! Waits for conditions. The only limit is [`TIMEOUT`], which ends a test that would otherwise hang.

use std::time::{Duration, Instant};

use anyhow::ensure;

/// The limit of every wait and call in a test. It is far above what a busy machine needs.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The interval between two checks of a condition.
const INTERVAL: Duration = Duration::from_millis(20);

/// Waits until `holds` returns true. `what` names the condition in the error. An error of `holds` ends the wait.
pub fn until(what: &str, mut holds: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    some(what, || Ok(holds()?.then_some(())))
}

/// Like [`until`], for a value.
pub fn some<T>(
    what: &str,
    mut check: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = check()? {
            return Ok(value);
        }
        ensure!(Instant::now() < deadline, "timed out waiting until {what}");
        block(INTERVAL);
    }
}

/// Repeats `attempt` until it succeeds. After the timeout, returns its last error.
pub fn ok<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut last = None;
    let result = some(what, || Ok(attempt().map_err(|error| last = Some(error)).ok()));
    result.map_err(|timeout| match last {
        Some(error) => error.context(timeout),
        None => timeout,
    })
}

/// Like [`until`], in an async test.
pub async fn until_async(
    what: &str,
    mut holds: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !holds().await? {
        ensure!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(INTERVAL).await;
    }
    Ok(())
}

/// Lets time pass where the time itself is the test's input: a fault that must outlast a lease, or the pace of a load.
/// Never use it to wait for a result.
pub fn let_pass(time: Duration) {
    block(time);
}

#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
fn block(time: Duration) {
    std::thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_wait_ends_with_its_condition_or_its_error() {
        let mut checks = 0;
        let mut third = || {
            checks += 1;
            ensure!(checks == 3, "not yet");
            Ok(checks)
        };
        assert_eq!(ok("the third check", &mut third).unwrap(), 3);
        assert_eq!(until("never", || bail!("broken")).unwrap_err().to_string(), "broken");
    }
}
