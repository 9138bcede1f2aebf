//! A point in the store's history, as people name it: by a revision, or by a time.

use std::time::SystemTime;

/// A revision, or a time that a server of kvd can turn into one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// This revision.
    Revision(i64),
    /// The newest revision at this time.
    Time(SystemTime),
}

impl Moment {
    /// Reads a revision, a time before `now` such as `10m ago`, or a time in UTC. The error says what is wrong.
    pub fn parse(text: &str, now: SystemTime) -> Result<Self, String> {
        let text = text.trim();
        if let Some(ago) = text.strip_suffix("ago") {
            let ago = humantime::parse_duration(ago.trim()).map_err(|error| error.to_string())?;
            return now
                .checked_sub(ago)
                .map(Self::Time)
                .ok_or_else(|| "no time is that long ago".to_owned());
        }
        match text.parse() {
            Ok(revision @ 1..) => Ok(Self::Revision(revision)),
            Ok(_) => Err("the first revision is 1".to_owned()),
            Err(_) => humantime::parse_rfc3339_weak(text).map(Self::Time).map_err(|_| {
                "use a revision, a time ago such as '10m ago', or a time in UTC such as 2026-01-31T12:00:00Z".to_owned()
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn people_name_a_moment_in_several_ways() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(86_400);
        assert_eq!(Moment::parse("17", now), Ok(Moment::Revision(17)));
        for text in ["1970-01-02T00:00:00Z", "1970-01-02 00:00:00"] {
            assert_eq!(Moment::parse(text, now), Ok(Moment::Time(now)));
        }
        for (text, seconds) in [("10m ago", 600), (" 1h 30m ago", 5400), ("90 seconds ago", 90)] {
            assert_eq!(
                Moment::parse(text, now),
                Ok(Moment::Time(now - Duration::from_secs(seconds)))
            );
        }
        for text in ["0", "-3", "", "ago", "10m", "5x ago", "yesterday", "999999999999999y ago"] {
            assert!(Moment::parse(text, now).is_err(), "{text}");
        }
    }
}
