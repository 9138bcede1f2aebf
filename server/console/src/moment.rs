//! The revision that a viewer names, by its number or by a time.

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
