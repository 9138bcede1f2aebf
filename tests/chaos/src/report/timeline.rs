//! Lays out the operations of a violation, with one lane for each process.
//!
//! The axis shows the order of events, not their distance. Only the order matters to a checker, and an operation of
//! 100 µs stays readable next to one of 10 s.

use serde::Serialize;

use super::text;
use crate::evidence::{Evidence, Span};

/// Beyond this number, the operations that are farthest from a culprit are left out.
const MAX_SPANS: usize = 60;

/// A time, and whether an operation ends at it. Starts sort first, so operations that touch are drawn as concurrent.
type Event = (u64, bool);

/// One violation.
#[derive(Debug, Serialize)]
pub(super) struct Timeline {
    text: String,
    /// The time from each event to the next.
    gaps: Vec<String>,
    lanes: Vec<Lane>,
    bars: Vec<Bar>,
    omitted: usize,
}

#[derive(Debug, Serialize)]
struct Lane {
    process: String,
    /// Indexes of bars. A lane has several rows if its operations overlap.
    rows: Vec<Vec<usize>>,
}

#[derive(Debug, Serialize)]
struct Bar {
    /// The indexes of the events at its two ends.
    from: usize,
    to: usize,
    process: String,
    label: String,
    text: String,
    begun: String,
    ended: Option<String>,
    duration: Option<String>,
    is_culprit: bool,
}

impl Timeline {
    pub(super) fn new(evidence: &Evidence) -> Self {
        let spans = select(&evidence.spans);
        let mut events: Vec<Event> =
            spans.iter().flat_map(|it| [Some((it.begun, false)), end(it)]).flatten().collect();
        events.sort_unstable();
        events.dedup();
        let gap = |pair: &[Event]| text::duration((pair[1].0 - pair[0].0) as f64);
        let mut gaps: Vec<_> = events.windows(2).map(gap).collect();
        if spans.iter().any(|it| it.ended.is_none()) {
            gaps.push("∞".to_owned());
        }
        let bars: Vec<_> = spans.iter().map(|it| bar(it, &events)).collect();
        Self {
            text: text::shorten(&evidence.text, 4000),
            gaps,
            lanes: lanes(&bars),
            omitted: evidence.spans.len() - bars.len(),
            bars,
        }
    }
}

fn end(span: &Span) -> Option<Event> {
    span.ended.map(|it| (it.max(span.begun), true))
}

fn select(spans: &[Span]) -> Vec<&Span> {
    let culprits = (0..spans.len()).filter(|it| spans[*it].is_culprit);
    let culprits: Vec<_> = culprits.take(MAX_SPANS).collect();
    let mut indexes: Vec<_> = (0..spans.len()).collect();
    indexes.sort_by_cached_key(|index| culprits.iter().map(|it| it.abs_diff(*index)).min());
    indexes.truncate(MAX_SPANS);
    indexes.sort_by_key(|it| (spans[*it].begun, *it));
    indexes.into_iter().map(|it| &spans[it]).collect()
}

fn bar(span: &Span, events: &[Event]) -> Bar {
    let position = |event: Event| events.partition_point(|it| *it < event);
    Bar {
        from: position((span.begun, false)),
        to: end(span).map_or(events.len(), position),
        process: text::shorten(&span.process, 80),
        label: text::shorten(&span.text, 80),
        text: text::shorten(&span.text, 1000),
        begun: text::exact(span.begun),
        ended: span.ended.map(text::exact),
        duration: end(span).map(|it| text::duration((it.0 - span.begun) as f64)),
        is_culprit: span.is_culprit,
    }
}

fn lanes(bars: &[Bar]) -> Vec<Lane> {
    let mut lanes: Vec<Lane> = Vec::new();
    for (index, bar) in bars.iter().enumerate() {
        let Some(lane) = lanes.iter_mut().find(|it| it.process == bar.process) else {
            lanes.push(Lane { process: bar.process.clone(), rows: vec![vec![index]] });
            continue;
        };
        match lane.rows.iter_mut().find(|row| row.iter().all(|it| bars[*it].to <= bar.from)) {
            Some(row) => row.push(index),
            None => lane.rows.push(vec![index]),
        }
    }
    lanes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(begun: u64, ended: Option<u64>) -> Span {
        Span { process: "p".into(), begun, ended, text: String::new(), is_culprit: begun == 500 }
    }

    #[test]
    fn bars_keep_the_order_and_do_not_cover_each_other() {
        let spans = vec![span(0, Some(0)), span(1, None), span(2, Some(9_000_000_000))];
        let timeline = Timeline::new(&Evidence { text: String::new(), spans });
        let ends: Vec<_> = timeline.bars.iter().map(|it| (it.from, it.to)).collect();
        assert_eq!(ends, [(0, 1), (2, 5), (3, 4)]);
        assert_eq!(timeline.gaps.len(), 5);
        assert_eq!(timeline.lanes[0].rows, [vec![0, 1], vec![2]]);
    }

    #[test]
    fn a_long_history_keeps_its_culprit() {
        let spans = (0..1000).map(|it| span(it, Some(it))).collect();
        let timeline = Timeline::new(&Evidence { text: String::new(), spans });
        assert_eq!(timeline.omitted, 1000 - MAX_SPANS);
        assert!(timeline.bars.iter().any(|it| it.is_culprit));
    }
}
