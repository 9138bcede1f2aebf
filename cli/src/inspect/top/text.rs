//! The state of the cluster as lines for people; pure.

use unicode_width::UnicodeWidthStr as _;

use crate::output::{size, terminal};
use crate::survey::{Row, State, View, name};

/// A line for people.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) tone: Tone,
}

/// How a line looks on the screen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Plain,
    Title,
    Alert,
}

/// The titles of the columns, and whether their cells are text, which begins at the left.
const COLUMNS: [(&str, bool); 11] = [
    ("NAME", true),
    ("ENDPOINT", true),
    ("PART", true),
    ("INDEX", false),
    ("BEHIND", false),
    ("PUTS/S", false),
    ("READS/S", false),
    ("FSYNC P99", false),
    ("DB SIZE", false),
    ("QUOTA", false),
    ("WATCHERS", false),
];

/// The cluster, what is wrong with it, and a table of its members.
pub(super) fn lines(view: &View) -> Vec<Line> {
    let mut lines = vec![line(Tone::Plain, summary(view))];
    lines.extend(alerts(view).map(|text| line(Tone::Alert, text)));
    lines.push(line(Tone::Plain, String::new()));
    let titles = COLUMNS.map(|(title, _)| title.to_owned());
    let rows = view.rows.iter().map(cells);
    let table: Vec<_> = std::iter::once(titles).chain(rows).collect();
    let widths: Vec<usize> = (0..COLUMNS.len())
        .map(|at| table.iter().map(|row| row[at].width()).max().unwrap_or(0))
        .collect();
    for (at, row) in table.iter().enumerate() {
        let tone = match at.checked_sub(1).map(|at| &view.rows[at].state) {
            None => Tone::Title,
            Some(Ok(_)) => Tone::Plain,
            Some(Err(_)) => Tone::Alert,
        };
        lines.push(line(tone, aligned(row, &widths)));
    }
    lines
}

fn line(tone: Tone, text: String) -> Line {
    Line { text, tone }
}

fn summary(view: &View) -> String {
    let leader = view.leader.map_or_else(|| "none".to_owned(), |id| called(view, id));
    let keys = view.keys.map(|keys| format!("   keys {keys}")).unwrap_or_default();
    format!("leader {leader}   term {}   revision {}{keys}", view.term, view.revision)
}

fn alerts(view: &View) -> impl Iterator<Item = String> {
    let alarms = view.alarms.iter().map(|alarm| {
        format!("alarm {} on {}", terminal::key(alarm.name.as_bytes()), called(view, alarm.member))
    });
    let members = view.rows.iter().flat_map(|row| {
        let errors = match &row.state {
            Ok(state) => state.errors.iter().map(|error| format!("reports: {error}")).collect(),
            Err(reason) => vec![format!("does not answer: {reason}")],
        };
        errors.into_iter().map(|error| format!("{} {}", name(row), terminal::key(error.as_bytes())))
    });
    alarms.chain(members)
}

/// The name of a member, or its id if it has none yet.
fn called(view: &View, id: u64) -> String {
    view.rows.iter().find(|row| row.id == id).map_or_else(|| format!("{id:x}"), name)
}

fn cells(row: &Row) -> [String; COLUMNS.len()] {
    let endpoint = terminal::key(row.endpoint.as_bytes());
    let mut cells = [const { String::new() }; COLUMNS.len()];
    (cells[0], cells[1]) = (name(row), endpoint);
    match &row.state {
        Ok(state) => cells[2..].clone_from_slice(&figures(state)),
        Err(_) => cells[2] = "silent".to_owned(),
    }
    cells
}

fn figures(state: &State) -> [String; COLUMNS.len() - 2] {
    let shown = |value: Option<f64>| value.map(|value| format!("{value:.0}")).unwrap_or_default();
    let p99 = state.rates.sync_p99_seconds.map(|seconds| format!("{:.1} ms", seconds * 1000.0));
    #[expect(clippy::cast_possible_truncation, reason = "a view has only quotas that fit")]
    let quota = state.quota_bytes.map(|bytes| size(bytes as i64));
    [
        state.part.to_owned(),
        state.raft_index.to_string(),
        state.behind.map(|behind| behind.to_string()).unwrap_or_default(),
        shown(state.rates.puts_per_second),
        shown(state.rates.reads_per_second),
        p99.unwrap_or_default(),
        size(state.db_bytes),
        quota.unwrap_or_default(),
        shown(state.watchers),
    ]
}

fn aligned(row: &[String], widths: &[usize]) -> String {
    let mut text = String::new();
    for ((cell, width), (_, is_text)) in row.iter().zip(widths).zip(COLUMNS) {
        let blanks = " ".repeat(width.saturating_sub(cell.width()));
        let (before, after) = if is_text { ("", &*blanks) } else { (&*blanks, "") };
        text.extend([before, cell, after, "  "]);
    }
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::view::tests::{after, before};

    #[test]
    fn people_see_what_is_wrong_first() {
        let lines = lines(&View::new(Some(&before()), &after()));
        let shown: Vec<&str> = lines.iter().map(|line| line.text.as_str()).collect();
        let expected = [
            "leader m0   term 3   revision 70   keys 12",
            "alarm NOSPACE on m\\x1b1",
            "m\\x1b1 reports: etcdserver: too slow",
            "2c does not answer: connection refused",
            "",
            "NAME    ENDPOINT       PART      INDEX  BEHIND  PUTS/S  READS/S  FSYNC P99  DB SIZE   QUOTA  WATCHERS",
            "m0      127.0.0.1:1    leader      100       0      30       15     2.0 ms    25 MB  2.1 GB         4",
            "m\\x1b1  127.0.0.1:2    follower     93       7                                25 MB",
            "2c      http://c:2379  silent",
        ];
        assert_eq!(shown, expected);
        let alerts = lines.iter().filter(|line| line.tone == Tone::Alert).count();
        assert_eq!(alerts, 4);
    }
}
