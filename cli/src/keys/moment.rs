//! Finds the revision that an argument names, by its number or by a time.

use std::str::FromStr;
use std::time::SystemTime;

use kvd_client::{Client, Code, Error};
use kvd_inspect::moment::Moment as Named;

use crate::failure::Failure;
use crate::system::now;

/// The name of the argument in help texts.
pub(super) const NAME: &str = "REV|TIME";

/// A revision or a time, as an argument.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment(Named);

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Named::parse(text, now()).map(Self)
    }
}

impl Moment {
    /// The newest revision at this moment. Asks one endpoint after the other, because each knows only the times at which
    /// it ran.
    pub(super) async fn revision(self, client: &Client) -> Result<i64, Failure> {
        let time = match self.0 {
            Named::Revision(revision) => return Ok(revision),
            Named::Time(time) => time,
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
