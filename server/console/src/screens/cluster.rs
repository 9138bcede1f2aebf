//! The screen of the cluster: its health, members and leaders, and the findings of `kvctl doctor`.

use std::time::Duration;

use kvd_inspect::doctor::{self, Finding, Told};
use kvd_inspect::survey::{Row, State, View, name};
use kvd_proto::insight::{AboutReply, SurveyReply, SurveyRequest};
use kvd_proto::quota::quotas_client::QuotasClient;
use kvd_proto::quota::{QuotaListReply, QuotaListRequest};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::api::Viewer;
use crate::link::Query;
use crate::page::Screen;
use crate::trouble::Trouble;
use crate::units::{self, counted, whole};

/// The list of quotas needs a quorum. The screen does without it after this time.
const QUOTAS_TIME: Duration = Duration::from_millis(200);
/// The leaders that are listed.
const LEADERS_SHOWN: usize = 8;
/// The incidents that are listed.
const INCIDENTS_SHOWN: usize = 30;
/// The width of the bar of leaders, as in the template.
const BAR_WIDTH: u64 = 1000;

pub(crate) struct Cluster {
    survey: SurveyReply,
    quotas: Option<QuotaListReply>,
}

impl Screen for Cluster {
    const TEMPLATE: &'static str = "cluster";
    const SECTION: &'static str = "Cluster";

    async fn read(viewer: &Viewer, about: &AboutReply, _query: &Query) -> Result<Self, Trouble> {
        let quotas = async {
            let mut client = (about.is_root && about.stale_ms.is_none())
                .then(|| QuotasClient::new(viewer.clone()))?;
            timeout(QUOTAS_TIME, client.quota_list(QuotaListRequest {})).await.ok()?.ok()
        };
        let mut insight = viewer.insight();
        let (survey, quotas) = tokio::join!(insight.survey(SurveyRequest {}), quotas);
        Ok(Self { survey: survey?.into_inner(), quotas: quotas.map(tonic::Response::into_inner) })
    }

    fn values(&self, about: &AboutReply) -> Value {
        let view = View::of_survey(&self.survey);
        let mut findings = doctor::findings(&view, &[]);
        findings.extend(self.quotas.iter().flat_map(doctor::quotas));
        findings.sort_by_key(|finding| !finding.is_problem);
        let is_cut_off = about.stale_ms.is_some();
        let problems = &findings[..findings.partition_point(|finding| finding.is_problem)];
        let (mood, health) = health(&view, is_cut_off, problems);
        json!({
            "mood": mood,
            "health": health,
            "term": view.term,
            "keys": view.keys.filter(|_| about.is_root).map(|keys| units::count(whole(keys))),
            "facts": facts(&view, about.now_ms),
            "members": view.rows.iter().map(|row| member(&view, row, is_cut_off)).collect::<Vec<_>>(),
            "leaders": self.leaders(&view, about),
            "incidents": doctor::incidents(&self.survey).iter().take(INCIDENTS_SHOWN).map(incident).collect::<Vec<_>>(),
            "findings": findings.iter().map(finding).collect::<Vec<_>>(),
        })
    }
}

impl Cluster {
    /// The newest first, each with its place on a bar that ends now.
    fn leaders(&self, view: &View, about: &AboutReply) -> Vec<Value> {
        let all = &self.survey.leaderships;
        let shown = all.get(..LEADERS_SHOWN).unwrap_or(all);
        let begun = shown.iter().map(|it| it.since_ms).min().unwrap_or_default();
        let place = |time: u64| {
            time.saturating_sub(begun).saturating_mul(BAR_WIDTH)
                / about.now_ms.saturating_sub(begun).max(1)
        };
        let last_contact = about.now_ms.saturating_sub(about.stale_ms.unwrap_or(0));
        let ends = std::iter::once(last_contact).chain(shown.iter().map(|it| it.since_ms));
        let rows = shown.iter().zip(ends).map(|(it, end)| {
            let row = view.rows.iter().enumerate().find(|(_, row)| row.id == it.leader);
            json!({
                "term": it.term,
                "name": row.map_or_else(|| format!("{:x}", it.leader), |(_, row)| name(row)),
                "colour": row.map_or(5, |(at, _)| at % 5),
                "since": units::date(it.since_ms),
                "lasted": units::span(end.saturating_sub(it.since_ms)),
                "reason": units::name(&it.reason),
                "x": place(it.since_ms),
                "width": place(end).saturating_sub(place(it.since_ms)).max(2),
            })
        });
        rows.collect()
    }
}

/// The class of the headline, and its sentence.
fn health(view: &View, is_cut_off: bool, problems: &[Finding]) -> (&'static str, String) {
    let voters: Vec<_> = view.rows.iter().filter(|row| !row.is_learner).collect();
    let answering = voters.iter().filter(|row| row.state.is_ok()).count();
    let counts = format!("{answering} of {} answer", counted(voters.len() as u64, "voter"));
    let counts = counts + if answering == 1 { "s" } else { "" };
    let Some(spare) = answering.checked_sub(voters.len() / 2 + 1) else {
        return ("bad", format!("No quorum: {counts}, so writes through this member fail."));
    };
    if view.leader.is_none() || is_cut_off {
        return (
            "bad",
            format!("No leader: {counts}, but writes through this member wait for an election."),
        );
    }
    let tolerance = match spare {
        0 => "the cluster tolerates no failure".to_owned(),
        _ => format!("the cluster tolerates {}", counted(spare as u64, "failure")),
    };
    match problems {
        [] => ("good", format!("Healthy: {counts}, and {tolerance}.")),
        [first, ..] => ("warn", format!("Problem: {}; {counts}, and {tolerance}.", first.what)),
    }
}

fn facts(view: &View, now_ms: u64) -> Value {
    let states = || view.rows.iter().flat_map(|row| &row.state);
    let share =
        |state: &State| state.quota_bytes.map_or(0.0, |quota| state.db_bytes as f64 / quota);
    let fullest = states().max_by(|one, other| {
        share(one).total_cmp(&share(other)).then(one.db_bytes.cmp(&other.db_bytes))
    });
    let backups: Vec<_> = states().flat_map(|state| &state.backups).collect();
    let newest = backups.iter().filter_map(|it| it.newest).reduce(f64::max);
    let backup = match newest {
        Some(time) => format!("{} ago", units::span(now_ms.saturating_sub(whole(time * 1e3)))),
        None if backups.is_empty() => "not scheduled".to_owned(),
        None => "none yet".to_owned(),
    };
    let certificates = match states().filter_map(|it| it.certificate_seconds).reduce(f64::min) {
        Some(seconds) if seconds > 0.0 => format!("{} left", units::span(whole(seconds * 1e3))),
        Some(_) => "expired".to_owned(),
        None => "no TLS".to_owned(),
    };
    let mut alarms: Vec<_> = view.alarms.iter().map(|alarm| units::name(&alarm.name)).collect();
    alarms.sort();
    alarms.dedup();
    json!({
        "alarms": alarms.join(", "),
        "size": fullest.map(|state| kvd_inspect::text::size(state.db_bytes)),
        "quota": fullest.and_then(|state| state.quota_bytes).map(|bytes| units::size(whole(bytes))),
        "share": fullest.map(share),
        "backup": backup,
        "certificates": certificates,
    })
}

fn member(view: &View, row: &Row, is_cut_off: bool) -> Value {
    let latency = |seconds: f64| units::latency(whole(seconds * 1e6));
    let leader = view.rows.iter().filter(|row| Some(row.id) == view.leader);
    let mut round_trips = leader.flat_map(|row| &row.state).flat_map(|state| &state.round_trips);
    let round_trip = round_trips.find(|(id, _)| *id == format!("{:x}", row.id));
    let state = row.state.as_ref().ok();
    json!({
        "name": name(row),
        "endpoint": units::name(&row.endpoint),
        "error": row.state.as_ref().err().map(|error| units::name(error)),
        "is_learner": row.is_learner,
        "role": state.map(|state| if state.part == "leader" && is_cut_off { "last leader" } else { state.part }),
        "version": state.map(|state| units::name(&state.release_or_version())),
        "lag": state.and_then(|state| state.behind).map(units::count),
        "fsync": state.and_then(|state| state.sync_seconds).map(latency),
        "round_trip": round_trip.map(|(_, seconds)| latency(*seconds)),
        "size": state.map(|state| kvd_inspect::text::size(state.db_bytes)),
    })
}

fn incident(told: &Told) -> Value {
    let Told { is_ongoing, is_outage, what, .. } = told;
    json!({ "time": units::date(told.begun_ms), "what": what, "is_outage": is_outage, "is_ongoing": is_ongoing })
}

/// The remedy is split at its backticks, so every second part is a command.
fn finding(finding: &Finding) -> Value {
    let remedy: Vec<_> = finding.remedy.split('`').collect();
    json!({ "is_problem": finding.is_problem, "what": finding.what, "remedy": remedy })
}
