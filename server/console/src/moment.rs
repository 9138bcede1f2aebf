//! The revision or the time that a viewer names.

use std::time::{Duration, SystemTime};

use kvd_inspect::moment::Moment;
use kvd_proto::insight::AboutReply;
use kvd_proto::members::RevisionAtRequest;
use kvd_proto::members::members_client::MembersClient;

use crate::api::Viewer;
use crate::link::Query;
use crate::trouble::Trouble;
use crate::units;

/// The revision in the parameter `at`; `None` for the newest.
pub(crate) async fn revision(
    viewer: &Viewer,
    about: &AboutReply,
    query: &Query,
) -> Result<Option<i64>, Trouble> {
    let text = query.text("at");
    if matches!(text.trim(), "" | "now") {
        return Ok(None);
    }
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(about.now_ms);
    let moment = Moment::parse(&text, now);
    let time = match moment.map_err(|why| Trouble::Invalid(format!("This is no moment: {why}.")))? {
        Moment::Revision(revision) => return Ok(Some(revision)),
        Moment::Time(time) => {
            time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
        }
    };
    let noted = MembersClient::new(viewer.clone()).revision_at(RevisionAtRequest { time }).await?;
    let noted = noted.into_inner();
    if noted.revision > 0 {
        return Ok(Some(noted.revision));
    }
    let why = match noted.first {
        first if first > time => {
            format!("its notes begin at {}", units::date(first.saturating_mul(1000)))
        }
        _ => "it did not run then".to_owned(),
    };
    Err(Trouble::Invalid(format!(
        "This member does not know which revision was the newest then: {why}."
    )))
}

/// A time of the last hour in milliseconds since 1970, from a time of day such as `03:10`, or another moment; `None` for
/// the present.
pub(crate) fn recent(text: &str, now_ms: u64) -> Result<Option<u64>, Trouble> {
    const DAY_MS: u64 = 86_400_000;
    const HOUR_MS: u64 = 3_600_000;
    let text = text.trim();
    let numbers: Option<Vec<u64>> = text.split(':').map(|it| it.parse().ok()).collect();
    let last = |hour: u64, minute: u64, second: u64| {
        let time_ms = (hour * 3600 + minute * 60 + second) * 1000;
        now_ms.saturating_sub((now_ms % DAY_MS + DAY_MS - time_ms) % DAY_MS)
    };
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms);
    let at_ms = match (numbers.as_deref(), Moment::parse(text, now)) {
        _ if matches!(text, "" | "now") => return Ok(None),
        (Some(&[hour @ ..24, minute @ ..60]), _) => last(hour, minute, 0),
        (Some(&[hour @ ..24, minute @ ..60, second @ ..60]), _) => last(hour, minute, second),
        (_, Ok(Moment::Time(time))) => {
            time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() * 1000
        }
        _ => {
            return Err(Trouble::Invalid(
                "This is no time: use one in UTC such as 03:10, or 10m ago.".to_owned(),
            ));
        }
    };
    match (now_ms.saturating_sub(HOUR_MS)..=now_ms).contains(&at_ms) {
        true => Ok(Some(at_ms)),
        false => Err(Trouble::Invalid(format!(
            "Members keep only the last hour of their load, and it is now {} UTC.",
            units::clock(now_ms)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_may_be_yesterdays() {
        let (midnight, at) =
            (86_400_000 * 20_000, |text, now_ms| recent(text, now_ms).ok().flatten());
        let now_ms = midnight + 600_000;
        assert_eq!(at("00:05", now_ms), Some(midnight + 300_000));
        assert_eq!(at("23:59:30", now_ms), Some(midnight - 30_000));
        assert_eq!(at("10m ago", now_ms), Some(midnight));
        for text in ["00:11", "22:00", "7", "24:00", "1:2:3:4", "99999999999999999:1"] {
            assert!(recent(text, now_ms).is_err(), "{text}");
        }
    }
}
