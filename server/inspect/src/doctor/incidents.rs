//! The incidents of a survey, in words.

use kvd_proto::insight::incident::Kind;
use kvd_proto::insight::{Incident, SurveyReply};

use super::leadership::explain;
use crate::text::{self, date, span};

/// An incident for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told {
    /// When it began, in milliseconds since 1970.
    pub begun_ms: u64,
    /// When it was last seen.
    pub ended_ms: u64,
    /// Whether it still lasts.
    pub is_ongoing: bool,
    /// Whether members could serve no writes during it.
    pub is_outage: bool,
    /// What happened, as a phrase.
    pub what: String,
}

impl Told {
    /// Its time in UTC, and its phrase.
    #[must_use]
    pub fn line(&self) -> String {
        format!("{} UTC: {}", date(self.begun_ms), self.what)
    }
}

/// The incidents of a survey, the newest first, without the kinds that only a later release knows.
#[must_use]
pub fn incidents(survey: &SurveyReply) -> Vec<Told> {
    let tell = |incident: &Incident| {
        Some(Told {
            begun_ms: incident.begun_ms,
            ended_ms: incident.ended_ms,
            is_ongoing: incident.is_ongoing,
            is_outage: matches!(incident.kind(), Kind::NoLeader | Kind::NoQuorum),
            what: phrase(survey, incident)?,
        })
    };
    survey.incidents.iter().filter_map(tell).collect()
}

fn phrase(survey: &SurveyReply, incident: &Incident) -> Option<String> {
    let name = |id: &u64| {
        let mut members = survey.members.iter().flat_map(|it| &it.member);
        let member = members.find(|member| member.id == *id && !member.name.is_empty());
        member.map_or_else(|| format!("{id:x}"), |member| text::key(member.name.as_bytes()))
    };
    let mut names = Vec::from_iter(incident.members.iter().map(name));
    names.sort();
    let (who, detail) = (names.join(", "), text::key(incident.detail.as_bytes()));
    let lasted = match incident.ended_ms.saturating_sub(incident.begun_ms) {
        ..1000 => "less than 1 s".to_owned(),
        lasted_ms => span(lasted_ms),
    };
    let time = format!("for {lasted}{}", if incident.is_ongoing { " so far" } else { "" });
    Some(match incident.kind() {
        Kind::Unknown => return None,
        Kind::Down => format!("{who} was down {time}: {detail}"),
        Kind::Crash => format!("{who} started again after a crash, a kill or a power cut"),
        Kind::Unreachable => format!("{who} was unreachable {time}"),
        Kind::Pause => format!("{who} was frozen, or had no CPU time, {time}"),
        Kind::NoLeader => format!("{who} had no leader {time}"),
        Kind::NoQuorum => format!("{who} had no quorum {time}"),
        Kind::Sick => {
            let cause = explain(&incident.detail).map_or(&*detail, |(meaning, _)| meaning);
            format!("{who} was sick {time}: {cause}")
        }
        Kind::Repair => format!("{who} found damage: {detail}"),
        Kind::Alarm => format!("{who} had the alarm {detail} {time}"),
    })
}
