//! The values that the template receives.

use serde::Serialize;

use super::charts::Charts;
use super::timeline::Timeline;
use super::{Check, FaultRow, Page, Verdict, text};

/// Further violations are only counted.
const MAX_VIOLATIONS: usize = 10;

/// A [`Page`] as positions and plain text.
#[derive(Debug, Serialize)]
pub(super) struct View<'a> {
    title: &'a str,
    verdict: Verdict,
    terms: &'a [String],
    checks: &'a [Check],
    facts: &'a [(String, String)],
    command: &'a str,
    notes: &'a [String],
    charts: Option<Charts>,
    faults: Vec<Fault<'a>>,
    timelines: Vec<Timeline>,
    violations: usize,
}

#[derive(Debug, Serialize)]
struct Fault<'a> {
    name: &'a str,
    numbers: [String; 5],
}

impl<'a> View<'a> {
    pub(super) fn new(page: &Page<'a>) -> Self {
        Self {
            title: page.title,
            verdict: page.verdict,
            terms: page.terms,
            checks: page.checks,
            facts: page.facts,
            command: page.command,
            notes: page.notes,
            charts: page.series.and_then(Charts::new),
            faults: page.faults.iter().map(fault).collect(),
            timelines: page.evidence.iter().take(MAX_VIOLATIONS).map(Timeline::new).collect(),
            violations: page.evidence.len(),
        }
    }
}

fn fault(row: &FaultRow) -> Fault<'_> {
    let numbers = [
        text::count(row.times),
        text::duration(row.longest_gap.as_secs_f64() * 1e9),
        text::share(row.failed, row.requests),
        text::count(row.failed),
        text::count(row.requests),
    ];
    Fault { name: &row.fault, numbers }
}
