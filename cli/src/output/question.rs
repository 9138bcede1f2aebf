//! Questions to a person at the terminal.

use std::io::{self, IsTerminal as _, Write as _};

use crate::failure::Failure;

/// Whether a person can read a question and answer it. Scripts are never asked.
pub(crate) fn has_person() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for a yes; anything else means no.
pub(crate) async fn agrees(question: &str) -> Result<bool, Failure> {
    let mut stderr = io::stderr();
    write!(stderr, "{question} [y/N] ")?;
    stderr.flush()?;
    // On a blocking thread, so that the connection stays alive meanwhile.
    let answer = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await?.transpose()?;
    let answer = answer.unwrap_or_default().trim().to_lowercase();
    Ok(["y", "yes"].contains(&answer.as_str()))
}
