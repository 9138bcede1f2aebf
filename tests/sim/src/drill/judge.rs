//! Compares the course of a drill with its limits.

use std::ops::Range;

use tonic::Code;

use super::calls::Call;
use super::{Drill, HICCUP_MS, Victim};
use crate::fault::sickness::Sickness;

/// Milliseconds after which a sick member fails its health checks.
const NOTICED_MS: u64 = 1_000;

/// Milliseconds after which no write waits there any more.
const REFUSED_MS: u64 = 4_500;

/// Milliseconds that a sick member may take to refuse a write.
const REFUSAL_MS: u64 = 100;

/// Everything that happened in a drill. Times are in simulated milliseconds.
pub(super) struct Course {
    pub(super) drill: Drill,
    pub(super) victims: Vec<usize>,
    /// When the time without a fault began.
    pub(super) quiet_ms: u64,
    /// When the sickness began.
    pub(super) sick_ms: u64,
    /// When it ended.
    pub(super) cured_ms: u64,
    /// When the cured members served again, or had to.
    pub(super) back_ms: u64,
    /// Changes of the leader until the cure, and until the end.
    pub(super) moves: [u64; 2],
    pub(super) writes: Vec<Call>,
    pub(super) checks: Vec<Call>,
}

/// The measurements of a drill, and the limits that they exceed.
#[derive(Default)]
struct Findings {
    measured: Vec<String>,
    exceeded: Vec<String>,
}

impl Findings {
    /// Each of these calls must be right.
    fn all(&mut self, what: &str, calls: &[&Call], is_right: impl Fn(&Call) -> bool) {
        let wrong: Vec<_> = calls.iter().filter(|call| !is_right(call)).collect();
        if !wrong.is_empty() || calls.is_empty() {
            let (first, last) = (wrong.first(), wrong.last());
            let counts = format!("{} of {} calls", wrong.len(), calls.len());
            self.exceeded.push(format!("{what}, but not in {counts}, from {first:?} to {last:?}"));
        }
    }
}

impl Course {
    /// Returns the measurements.
    pub(super) fn judge(&self) -> Result<String, String> {
        let mut findings = Findings::default();
        self.judge_others(&mut findings);
        self.judge_victims(&mut findings);
        let moves = u64::from(self.drill.victim == Victim::Leader);
        if self.moves != [moves; 2] {
            let [sick, all] = self.moves;
            let moved = format!("leadership moved {all} times, {sick} of them before the cure");
            findings.exceeded.push(format!("{moved}, instead of {moves}"));
        }
        let (sick_ms, cured_ms, measured) =
            (self.sick_ms, self.cured_ms, findings.measured.join(", "));
        let measured =
            format!("{:?} sick from {sick_ms} to {cured_ms} ms: {measured}", self.victims);
        if findings.exceeded.is_empty() {
            return Ok(measured);
        }
        Err(format!("{measured}\n- {}", findings.exceeded.join("\n- ")))
    }

    fn judge_others(&self, findings: &mut Findings) {
        let is_other = |at: usize| self.drill.victim == Victim::All || !self.victims.contains(&at);
        let since = |from_ms: u64| select(&self.writes, from_ms..u64::MAX, is_other);
        let writes = since(self.sick_ms);
        let failed = writes.iter().filter(|write| !write.succeeded()).count();
        let longest_ms = percentile(&writes, 100);
        findings.measured.push(format!("{failed} of {} writes failed", writes.len()));
        findings.measured.push(format!("longest wait {longest_ms} ms"));
        if let Some(max_ms) = self.drill.wait_max_ms {
            let what = format!("writes succeed within {max_ms} ms");
            findings.all(&what, &writes, |write| write.succeeded() && write.took_ms <= max_ms);
            let checks = select(&self.checks, self.sick_ms..u64::MAX, is_other);
            findings.all("members that serve stay ready", &checks, Call::succeeded);
        }
        let Some(after_ms) = self.drill.usual_after_ms else { return };
        let from_ms = self.sick_ms + after_ms;
        findings.all(
            &format!("writes succeed after {after_ms} ms"),
            &since(from_ms),
            Call::succeeded,
        );
        let usual_ms = percentile(&select(&self.writes, self.quiet_ms..self.sick_ms, is_other), 99);
        let sick_ms = percentile(&select(&self.writes, from_ms..self.cured_ms, is_other), 99);
        let p99 = format!("p99 {sick_ms} ms after {after_ms} ms, usually {usual_ms} ms");
        if sick_ms > 2 * usual_ms { &mut findings.exceeded } else { &mut findings.measured }
            .push(p99);
    }

    fn judge_victims(&self, findings: &mut Findings) {
        let is_victim = |at: usize| self.victims.contains(&at);
        findings.measured.push(format!("back after {} ms", self.back_ms - self.cured_ms));
        for (what, calls) in [("is ready", &self.checks), ("takes writes", &self.writes)] {
            let calls = select(calls, self.back_ms..u64::MAX, is_victim);
            findings.all(&format!("a cured member {what}"), &calls, Call::succeeded);
        }
        let Drill { victim, sickness, lasts_ms, .. } = self.drill;
        if victim == Victim::Follower
            && matches!(sickness, Sickness::Stalled(_))
            && lasts_ms <= HICCUP_MS
        {
            let writes = select(&self.writes, self.sick_ms..u64::MAX, is_victim);
            findings.all("a hiccup fails no write", &writes, Call::succeeded);
        }
        if !self.drill.sheds_clients {
            return;
        }
        let noticed_ms = self.sick_ms + NOTICED_MS;
        let checks = select(&self.checks, noticed_ms..self.cured_ms - REFUSAL_MS, is_victim);
        findings.all("a sick member is not ready", &checks, |check| !check.succeeded());
        let writes = select(&self.writes, self.sick_ms..self.cured_ms, is_victim);
        findings.all("a sick member responds at once", &writes, |write| {
            let mut codes = write.error.iter().map(|(code, _)| code);
            write.begun_ms + write.took_ms
                <= (self.sick_ms + REFUSED_MS).max(write.begun_ms) + REFUSAL_MS
                && codes.all(|code| matches!(code, Code::Unavailable | Code::ResourceExhausted))
        });
    }
}

/// The calls that began in this time at these members.
fn select(calls: &[Call], time_ms: Range<u64>, at: impl Fn(usize) -> bool) -> Vec<&Call> {
    calls.iter().filter(|call| at(call.member) && time_ms.contains(&call.begun_ms)).collect()
}

fn percentile(calls: &[&Call], percent: usize) -> u64 {
    let mut times_ms: Vec<u64> = calls.iter().map(|call| call.took_ms).collect();
    times_ms.sort_unstable();
    let rank = (times_ms.len() * percent).div_ceil(100);
    times_ms.get(rank.saturating_sub(1)).copied().unwrap_or(0)
}
