//! A point in the store's history, as people name it: by a revision, or by a time.

use std::str::FromStr;
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use kvd_client::{Client, Code, Error};

use crate::failure::Failure;
use crate::system::now;

/// The name of the argument in help texts.
pub(super) const NAME: &str = "REV|TIME";

/// A revision, or a time that a server of kvd can turn into one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    Revision(i64),
    Time(SystemTime),
}

impl FromStr for Moment {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let text = text.trim();
        if let Some(ago) = text.strip_suffix("ago") {
            let time = now().checked_sub(humantime::parse_duration(ago.trim())?);
            return time.map(Self::Time).context("no time is that long ago");
        }
        if let Ok(revision) = text.parse() {
            ensure!(revision > 0, "the first revision is 1");
            return Ok(Self::Revision(revision));
        }
        humantime::parse_rfc3339_weak(text).map(Self::Time).context(
            "use a revision, a time ago such as '10m ago', or a time in UTC such as 2026-01-31T12:00:00Z",
        )
    }
}

impl Moment {
    /// The newest revision at this moment. Asks one endpoint after the other, because each knows only the times at which
    /// it ran.
    pub(super) async fn revision(self, client: &Client) -> Result<i64, Failure> {
        let time = match self {
            Self::Revision(revision) => return Ok(revision),
            Self::Time(time) => time,
        };
        let (mut first, mut failure) = (0, None);
        for endpoint in client.endpoints() {
            match client.at(&endpoint)?.revision_at(time).await {
                Ok(noted) if noted.revision > 0 => return Ok(noted.revision),
                Ok(noted) if noted.first > 0 && (first == 0 || noted.first < first) => {
                    first = noted.first
                }
                Ok(_) => {}
                Err(Error::Refused { code: Code::Unimplemented, .. }) => return Err(not_noted()),
                Err(error) => failure = Some(Failure::from(error)),
            }
        }
        Err(failure.unwrap_or_else(|| unknown(time, first)))
    }
}

fn not_noted() -> Failure {
    Failure::error(
        "these servers do not note when a revision was made, as kvd's do: name the revision, which `kvctl history` shows",
    )
}

fn unknown(time: SystemTime, first: u64) -> Failure {
    let shown = |time| humantime::format_rfc3339_seconds(time).to_string();
    let first = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(first);
    let since = match first {
        SystemTime::UNIX_EPOCH => "they have not noted any revision yet".to_owned(),
        first if first > time => format!("their notes begin at {}", shown(first)),
        _ => "they did not run then".to_owned(),
    };
    let time = shown(time);
    Failure::error(format!(
        "the asked members do not know which revision was the newest at {time}: {since}. Other members may know (--endpoints)",
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn people_name_a_moment_in_several_ways() {
        assert_eq!("17".parse().ok(), Some(Moment::Revision(17)));
        let at = SystemTime::UNIX_EPOCH + Duration::from_secs(86_400);
        for text in ["1970-01-02T00:00:00Z", "1970-01-02 00:00:00"] {
            assert_eq!(text.parse().ok(), Some(Moment::Time(at)));
        }
        for text in ["10m ago", " 1h 30m ago", "90 seconds ago"] {
            assert!(matches!(text.parse(), Ok(Moment::Time(time)) if time < now()));
        }
        for text in ["0", "-3", "", "ago", "10m", "5x ago", "yesterday", "999999999999999y ago"] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
