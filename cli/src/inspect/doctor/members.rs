//! Asks the members what the findings about them need, and compares their clocks.

use std::time::{Duration, Instant, UNIX_EPOCH};

use futures_util::future::join_all;
use kvd_client::Client;
use kvd_client::proto::insight::SurveyRequest;
use kvd_client::proto::quota::QuotaListRequest;
use kvd_inspect::doctor::{self, Told};
use kvd_inspect::survey::{Row, View, name};

use super::{Finding, advice, clusters};
use crate::failure::Failure;
use crate::global::Global;
use crate::inspect::clock::Clock;
use crate::inspect::insight;
use crate::survey::{Reader, refused_certificates};
use crate::system::now;

/// Difference between clocks that does no harm yet; as in etcd.
const CLOCK_SECONDS_MAX: f64 = 1.0;
/// How long a member may take to tell its time or its cluster.
const PATIENCE: Duration = Duration::from_secs(2);

/// The age up to which an incident is reported.
const RECENT: Duration = Duration::from_secs(86_400);

/// Asks all members.
pub(super) async fn examine(global: &Global) -> Result<Vec<Finding>, Failure> {
    let view = View::new(None, &Reader::new(global)?.read_with_facts().await);
    // No member has listed the others, so no login works, and each further call would only wait for its timeout.
    if view.has_answer() && view.leader.is_none() && view.rows.iter().all(|row| row.name.is_empty())
    {
        return Ok(doctor::findings(&view, &refused_certificates(global, &view).await));
    }
    let client = global.client()?.with_timeout(global.options.request_timeout.min(PATIENCE));
    let endpoints = view.rows.iter().map(|row| &row.endpoint).chain(&global.options.endpoints);
    let clusters = clusters::examine(&client, endpoints.map(String::as_str).collect());
    let (clusters, quotas, times, refused) = tokio::join!(
        clusters,
        quotas(&client),
        times(&client, &view),
        refused_certificates(global, &view)
    );
    Ok([clusters, doctor::findings(&view, &refused), quotas, clocks(&times)].concat())
}

/// The incidents of the last day, the newest first. Only kvd records them, and with users on, the call needs a login.
pub(super) async fn incidents(global: &Global) -> Result<Vec<Told>, Failure> {
    let client =
        insight::client(global)?.with_timeout(global.options.request_timeout.min(2 * PATIENCE));
    let survey = client.survey(SurveyRequest {}).await.unwrap_or_default();
    let now = now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let is_recent = |it: &Told| Duration::from_millis(it.ended_ms).saturating_add(RECENT) > now;
    Ok(doctor::incidents(&survey).into_iter().filter(is_recent).collect())
}

/// Only root may list quotas, and only kvd has them; in other cases there is no finding.
async fn quotas(client: &Client) -> Vec<Finding> {
    doctor::quotas(&client.quota_list(QuotaListRequest {}).await.unwrap_or_default())
}

/// How many seconds the members' clocks are ahead of this host's. Only kvd's members tell their time.
async fn times(client: &Client, view: &View) -> Vec<(String, f64)> {
    let ask = async |row: &Row| {
        let client = client.at(&row.endpoint).ok()?.with_timeout(PATIENCE);
        let (asked, asked_at) = (now(), Instant::now());
        // Any trace will do: the answer has the time, too.
        let reply = client.steps(0).await.ok()?;
        let mut clock = Clock::default();
        clock.compare(&reply, asked, asked_at.elapsed());
        Some((name(row), clock.seconds_ahead()))
    };
    join_all(view.rows.iter().map(ask)).await.into_iter().flatten().collect()
}

/// Clocks that differ from most others.
fn clocks(times: &[(String, f64)]) -> Vec<Finding> {
    let mut sorted: Vec<f64> = times.iter().map(|(_, ahead)| *ahead).collect();
    sorted.sort_by(f64::total_cmp);
    let Some(usual) = sorted.get(sorted.len() / 2) else { return Vec::new() };
    let differing = times.iter().filter(|(_, ahead)| (ahead - usual).abs() > CLOCK_SECONDS_MAX);
    let finding = |(name, ahead): &(String, f64)| {
        let (seconds, way) =
            ((ahead - usual).abs(), if ahead > usual { "ahead of" } else { "behind" });
        advice(
            format!("the clock of {name} is {seconds:.0} s {way} the others"),
            "run a time service, such as chrony, on every host: certificates and times in logs depend on it",
        )
    };
    differing.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_compared_with_most_others() {
        let times = |ahead: &[f64]| -> Vec<(String, f64)> {
            ahead.iter().enumerate().map(|(at, ahead)| (format!("m{at}"), *ahead)).collect()
        };
        let found = |ahead| -> Vec<String> {
            clocks(&times(ahead)).into_iter().map(|finding| finding.what).collect()
        };
        // This host's clock may be the wrong one.
        assert_eq!(found(&[-60.0, -60.5, -60.9]), [""; 0]);
        assert_eq!(found(&[0.0, 12.2, 0.1]), ["the clock of m1 is 12 s ahead of the others"]);
        assert_eq!(found(&[-3.0, 0.0, 0.1]), ["the clock of m0 is 3 s behind the others"]);
        assert_eq!(found(&[]), [""; 0]);
    }
}
