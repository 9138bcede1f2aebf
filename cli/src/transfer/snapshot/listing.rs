//! The backups in a directory or a bucket, and the result of verifying them; etcdctl has no such commands.

use std::time::SystemTime;

use humantime::format_rfc3339_seconds;
use kvd_backup::{Span, Verified};
use serde_json::json;

use crate::output::{Columns, Printer, size, terminal};

pub(super) fn backups(printer: Printer, spans: &[Span]) -> Vec<u8> {
    printer.own_list(columns(spans), &json(spans))
}

pub(super) fn verified(printer: Printer, all: &[Verified]) -> Vec<u8> {
    printer.own_list(verified_columns(all), &verified_json(all))
}

/// Scripts read four columns, so the others appear only if those four would hide another history or a gap.
fn columns(spans: &[Span]) -> Columns {
    let is_plain =
        spans.iter().all(|span| span.history == spans[0].history && span.gap_until.is_none());
    let mut columns = all_columns(spans);
    if is_plain {
        columns.titles.truncate(4);
        columns.rows.iter_mut().for_each(|row| row.truncate(4));
    }
    columns
}

fn all_columns(spans: &[Span]) -> Columns {
    let row = |span: &Span| {
        vec![
            text(span.from),
            text(span.to),
            span.revision.to_string(),
            size(i64::try_from(span.bytes).unwrap_or(i64::MAX)),
            span.last_revision.map_or("unknown".to_owned(), |last| last.to_string()),
            span.cluster.map_or("unknown".to_owned(), |cluster| cluster.to_string()),
            span.history.clone(),
            span.gap_until.map_or("complete".to_owned(), |end| format!("gap until {}", text(end))),
        ]
    };
    Columns {
        titles: vec![
            "from",
            "to",
            "first revision",
            "size",
            "last revision",
            "cluster",
            "history",
            "journal",
        ],
        rows: spans.iter().map(row).collect(),
    }
}

fn json(spans: &[Span]) -> String {
    let span = |span: &Span| {
        json!({
            "from": text(span.from),
            "to": text(span.to),
            "revision": span.revision,
            "bytes": span.bytes,
            "last_revision": span.last_revision,
            "cluster": span.cluster.map(|cluster| cluster.to_string()),
            "history": span.history,
            "gap_until": span.gap_until.map(text),
        })
    };
    json!(spans.iter().map(span).collect::<Vec<_>>()).to_string()
}

fn verified_columns(all: &[Verified]) -> Columns {
    let row = |one: &Verified| {
        let result = match (&one.fault, one.hashes) {
            (Some(fault), _) => terminal::inline(fault),
            (None, 0) => "ok, but this format has no hashes of the journal".to_owned(),
            (None, hashes) => format!("ok: {hashes} recorded hashes match"),
        };
        vec![one.history.clone(), text(one.time), one.revision.to_string(), result]
    };
    Columns {
        titles: vec!["history", "time", "revision", "result"],
        rows: all.iter().map(row).collect(),
    }
}

fn verified_json(all: &[Verified]) -> String {
    let one = |Verified { history, revision, time, hashes, fault }: &Verified| {
        let time = text(*time);
        json!({ "history": history, "time": time, "revision": revision, "hashes": hashes, "fault": fault })
    };
    json!(all.iter().map(one).collect::<Vec<_>>()).to_string()
}

fn text(time: SystemTime) -> String {
    format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_a_line() {
        let from = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1_700_000_000);
        let span = [Span {
            history: "0a".to_owned(),
            cluster: None,
            from,
            to: from,
            revision: 7,
            last_revision: Some(9),
            bytes: 1_500_000,
            gap_until: Some(from),
        }];
        let time = "2023-11-14T22:13:20Z";
        let gap = format!("gap until {time}");
        assert_eq!(columns(&span).rows, [[time, time, "7", "1.5 MB", "9", "unknown", "0a", &gap]]);
        let plain = [Span { gap_until: None, ..span[0].clone() }];
        assert_eq!(columns(&plain).rows, [[time, time, "7", "1.5 MB"]]);
        let json: serde_json::Value = serde_json::from_str(&json(&span)).unwrap();
        let expected = json!([{
            "from": time, "to": time, "revision": 7, "bytes": 1_500_000,
            "last_revision": 9, "cluster": null, "history": "0a", "gap_until": time,
        }]);
        assert_eq!(json, expected);
    }
}
