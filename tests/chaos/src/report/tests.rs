//! Tests of whole pages.

use super::*;
use crate::evidence::Span;

const EMPTY: Page<'_> = Page {
    title: "run",
    verdict: Verdict::Undecided,
    terms: &[],
    checks: &[],
    facts: &[],
    command: "",
    series: None,
    faults: &[],
    evidence: &[],
    notes: &[],
};

fn with_series(series: &Series) -> String {
    Page { series: Some(series), ..EMPTY }.html().expect("the page renders")
}

#[test]
fn empty_and_extreme_series_render() {
    let mut series = Series::default();
    assert!(with_series(&series).contains("Undecided"));
    assert!(!with_series(&series).contains("<svg"));
    series.band("kill", "", 0, 0);
    let only_a_fault = with_series(&series);
    series.record(9, 0, Ending::Failed);
    series.record(0, u64::MAX, Ending::Ok);
    for html in [only_a_fault, with_series(&series)] {
        assert!(html.contains("<svg") && !html.contains("NaN"));
    }
}

#[test]
fn hostile_texts_stay_text() {
    let bad = "\"'></style></title><img src=x onerror=alert(1)>{{ 7 * 7 }}";
    let mut series = Series::default();
    series.band(bad, bad, 0, 1_000_000_000);
    let span =
        Span { process: bad.into(), begun: 0, ended: None, text: bad.into(), is_culprit: true };
    let page = Page {
        terms: &[],
        title: bad,
        verdict: Verdict::Invalid,
        checks: &[Check { name: bad.into(), verdict: Verdict::Invalid, text: bad.into() }],
        facts: &[(bad.into(), bad.into())],
        command: bad,
        series: Some(&series),
        faults: &[FaultRow { fault: bad.into(), ..FaultRow::default() }],
        evidence: &[Evidence { text: bad.into(), spans: vec![span] }],
        notes: &[bad.into()],
    };
    let html = page.html().expect("the page renders");
    assert!(!html.contains("<img") && !html.contains("\"'") && html.contains("{{ 7 * 7 }}"));
    assert_eq!(["</style>", "</title>"].map(|it| html.matches(it).count()), [1, 1]);
}

#[test]
fn a_day_with_every_cell_filled_is_small() {
    let mut series = Series::default();
    for n in 0..8_640_u64 {
        let now = n * 10_000_000_000;
        series.band(&format!("fault-{}", n % 22), "m1 m2 | m3 m4 m5", now, now + 5_000_000_000);
        let latencies = std::iter::successors(Some(100_000), |it| Some(it * 5 / 4));
        for latency in latencies.take_while(|it| *it < 10_000_000_000) {
            let ending = [Ending::Ok, Ending::Failed, Ending::Unknown][(n % 3) as usize];
            series.record(now, now + latency, ending);
        }
    }
    let size = with_series(&series).len();
    assert!(size < 500_000, "{size} bytes");
}
