//! The state of the cluster as lines for people; pure.

use kvd_inspect::survey::{Row, State, View, name};

use super::lines::{Column, Line, Tone, line, table};
use crate::output::{size, terminal};

const COLUMNS: [Column; 11] = [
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
    let tone = |row: &Row| if row.state.is_ok() { Tone::Plain } else { Tone::Alert };
    lines.extend(table(&COLUMNS, view.rows.iter().map(|row| (tone(row), cells(row).into()))));
    lines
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::top::json::tests::{after, before};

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
