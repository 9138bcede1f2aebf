//! A ranking as lines for people; pure.

use std::time::{Duration, UNIX_EPOCH};

use kvd_client::proto::insight::{Client, ClientUsage, KeyUsage, Size, SlowRequest, Usage};
use kvd_inspect::text;

use super::ranking::{Prefix, Ranking, Rows, ratio};
use crate::inspect::top::lines::{Column, Line, Tone, cut, line, table};

/// The columns of the terminal that a name may take. Its owner chooses it, and must not push the numbers off the screen.
const NAME_WIDTH_MAX: usize = 48;

const USAGE: [Column; 7] = [
    ("SHARE", false),
    ("REQUESTS/S", false),
    ("IN/S", false),
    ("OUT/S", false),
    ("REFUSALS/S", false),
    ("WAITING/S", false),
    ("WATCHES", false),
];

const SIZE: [Column; 3] = [("KEYS", false), ("LIVE", false), ("HISTORY", false)];

const SLOW: [Column; 8] = [
    ("SLOWEST", false),
    ("AT (UTC)", true),
    ("MEMBER", true),
    ("METHOD", true),
    ("RESULT", true),
    ("CLIENT", true),
    ("PREFIX", true),
    ("STEPS", true),
];

/// The totals, what is missing from them, the table, and the slowest requests.
pub(super) fn lines(ranking: &Ranking) -> Vec<Line> {
    let mut lines = vec![line(Tone::Plain, summary(ranking))];
    lines.extend(ranking.missing.iter().map(|missing| {
        let (member, error) =
            (name(missing.member.as_bytes()), text::key(missing.error.as_bytes()));
        line(
            Tone::Alert,
            format!("{member} does not answer, so its requests are not counted: {error}"),
        )
    }));
    if let Rows::Prefixes(_, Err(reason)) = &ranking.rows {
        let reason = text::key(reason.as_bytes());
        lines.push(line(Tone::Alert, format!("the sizes are not known: {reason}")));
    }
    lines.push(line(Tone::Plain, String::new()));
    lines.extend(match &ranking.rows {
        Rows::Clients(clients) => of_clients(ranking, clients),
        Rows::Prefixes(prefixes, _) => of_prefixes(ranking, prefixes),
        Rows::Keys { culprit, keys, directories } => {
            let mut lines =
                vec![line(Tone::Plain, culprit.clone()), line(Tone::Plain, String::new())];
            lines.extend(of_keys(ranking, "KEY", keys));
            lines.push(line(Tone::Plain, String::new()));
            lines.extend(of_keys(ranking, "DIRECTORY", directories));
            lines
        }
    });
    if !ranking.slow.is_empty() {
        lines.push(line(Tone::Plain, String::new()));
        lines.extend(table(&SLOW, ranking.slow.iter().map(|it| (Tone::Plain, slow(it)))));
    }
    lines
}

fn summary(ranking: &Ranking) -> String {
    let [_, requests, bytes_in, bytes_out, refusals, _, watches] = usage(ranking, &ranking.total);
    let stored = match &ranking.rows {
        Rows::Prefixes(_, Ok(total)) => {
            let [keys, live, history] = size(total);
            format!("   keys {keys}   live {live}   history {history}")
        }
        _ => String::new(),
    };
    format!(
        "last {:.0} s   requests {requests}/s   in {bytes_in}/s   out {bytes_out}/s   refusals {refusals}/s   \
         watches {watches}{stored}",
        ratio(ranking.covered_ms, 1000)
    )
}

fn of_clients(ranking: &Ranking, clients: &[ClientUsage]) -> Vec<Line> {
    let row = |it: &ClientUsage| {
        let mut cells = vec![client(it.client.as_ref())];
        cells.extend(usage(ranking, &it.usage.unwrap_or_default()));
        cells.extend(it.prefix.as_deref().map(prefix));
        (Tone::Plain, cells)
    };
    let columns = [&[("CLIENT", true)], &USAGE[..], &[("MAIN PREFIX", true)]].concat();
    table(&columns, clients.iter().map(row))
}

fn of_prefixes(ranking: &Ranking, prefixes: &[Prefix]) -> Vec<Line> {
    let row = |it: &Prefix| {
        let mut cells = vec![prefix(&it.prefix)];
        cells.extend(it.usage.map(|it| usage(ranking, &it)).unwrap_or_default());
        cells.extend(it.size.iter().flat_map(size));
        (Tone::Plain, cells)
    };
    table(&[&[("PREFIX", true)], &USAGE[..], &SIZE].concat(), prefixes.iter().map(row))
}

/// The key stands last, because its end tells most, and must not be cut.
fn of_keys(ranking: &Ranking, title: &'static str, rows: &[KeyUsage]) -> Vec<Line> {
    let row = |it: &KeyUsage| {
        let used = it.usage.unwrap_or_default();
        let [share, requests, bytes_in, bytes_out, ..] = usage(ranking, &used);
        let [_, writes, ..] = usage(ranking, &Usage { requests: used.writes, ..used });
        let mut key = if it.key.is_empty() { prefix(b"") } else { text::distinct(&it.key) };
        if !it.writer.is_empty() {
            key += &format!("  last changed by {}", name(it.writer.as_bytes()));
        }
        (Tone::Plain, vec![share, requests, writes, bytes_in, bytes_out, key])
    };
    let columns = [USAGE[0], USAGE[1], ("WRITES/S", false), USAGE[2], USAGE[3], (title, true)];
    table(&columns, rows.iter().map(row))
}

fn usage(ranking: &Ranking, usage: &Usage) -> [String; USAGE.len()] {
    let count = |sum: u64| match ranking.per_second(sum) {
        // One refusal in an hour is not none.
        rate if rate > 0.0 && rate < 0.1 => "<0.1".to_owned(),
        rate if rate > 0.0 && rate < 10.0 => format!("{rate:.1}"),
        rate => format!("{rate:.0}"),
    };
    let rate = |sum: u64| sum.saturating_mul(1000).checked_div(ranking.covered_ms).unwrap_or(0);
    [
        format!("{:.1} %", ranking.share(usage) * 100.0),
        count(usage.requests),
        bytes(rate(usage.bytes_in)),
        bytes(rate(usage.bytes_out)),
        count(usage.refusals),
        time(rate(usage.waiting_us)),
        usage.watches.to_string(),
    ]
}

fn size(size: &Size) -> [String; SIZE.len()] {
    [size.keys.to_string(), bytes(size.live_bytes), bytes(size.history_bytes)]
}

fn slow(request: &SlowRequest) -> Vec<String> {
    const DAY_MS: u64 = 86_400_000;
    let begun = UNIX_EPOCH + Duration::from_millis(request.begun_ms % DAY_MS);
    let begun = humantime::format_rfc3339_seconds(begun).to_string();
    let steps = request.steps.iter();
    let steps = steps.map(|step| format!("{} {}", name(step.name.as_bytes()), time(step.took_us)));
    vec![
        time(request.took_us),
        begun.trim_start_matches("1970-01-01T").trim_end_matches('Z').to_owned(),
        name(request.member.as_bytes()),
        name(request.method.as_bytes()),
        name(request.code.as_bytes()),
        client(request.client.as_ref()),
        request.prefix.as_deref().map(prefix).unwrap_or_default(),
        Vec::from_iter(steps).join(", "),
    ]
}

fn client(client: Option<&Client>) -> String {
    let Client { user, certificate, address } = client.cloned().unwrap_or_default();
    // Each part is shortened by itself, so that a long name does not hide the address.
    let [user, certificate, address] = [user, certificate, address].map(|it| name(it.as_bytes()));
    text::client(&Client { user, certificate, address })
}

fn prefix(prefix: &[u8]) -> String {
    if prefix.is_empty() { "(no directory)".to_owned() } else { name(prefix) }
}

/// Escaped, and shortened if it is too long.
fn name(name: &[u8]) -> String {
    let whole = text::key(name);
    match cut(&whole, NAME_WIDTH_MAX).len() == whole.len() {
        true => whole,
        false => format!("{}…", cut(&whole, NAME_WIDTH_MAX - 1)),
    }
}

fn bytes(bytes: u64) -> String {
    text::size(i64::try_from(bytes).unwrap_or(i64::MAX))
}

fn time(microseconds: u64) -> String {
    match microseconds {
        0 => "0 ms".to_owned(),
        1..10_000 => format!("{:.1} ms", ratio(microseconds, 1000)),
        10_000..1_000_000 => format!("{} ms", microseconds / 1000),
        _ => format!("{:.2} s", ratio(microseconds, 1_000_000)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::ranking::tests::{load, sizes};
    use super::*;

    fn shown(ranking: &Ranking) -> Vec<String> {
        lines(ranking).into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn clients_are_ranked_above_the_slowest_requests() {
        let expected = [
            r"last 2 s   requests 500/s   in 10 kB/s   out 15 MB/s   refusals 5.0/s   watches 10",
            r"m\x1b2 does not answer, so its requests are not counted: too\nlate",
            r"",
            r"CLIENT             SHARE  REQUESTS/S    IN/S   OUT/S  REFUSALS/S  WAITING/S  WATCHES  MAIN PREFIX",
            r"a\x1b (10.0.0.7)  90.0 %         450  9.0 kB   14 MB         4.5      22 ms        9  /a\xff/",
            r"10.0.0.7          10.0 %          50  1.0 kB  1.5 MB         0.5     2.5 ms        1",
            r"",
            r"SLOWEST  AT (UTC)  MEMBER  METHOD  RESULT  CLIENT            PREFIX   STEPS",
            r" 1.25 s  22:13:20  m\n0    Range   OK      a\x1b (10.0.0.7)  /a\xff/  queue 1.20 s, read 0.5 ms",
        ];
        assert_eq!(shown(&Ranking::of_clients(load(), 10)), expected);
    }

    #[test]
    fn a_large_prefix_is_shown_without_load() {
        let expected = [
            r"PREFIX           SHARE  REQUESTS/S    IN/S   OUT/S  REFUSALS/S  WAITING/S  WATCHES  KEYS    LIVE  HISTORY",
            r"/a\xff/         60.0 %         300  6.0 kB  9.0 MB         3.0      15 ms        6     9  9.0 kB     90 B",
            r"(no directory)  30.0 %         150  3.0 kB  4.5 MB         1.5     7.5 ms        3",
            r"/c/             10.0 %          50  1.0 kB  1.5 MB         0.5     2.5 ms        1    90   90 kB    900 B",
            r"/idle/                                                                               900  900 kB   9.0 kB",
        ];
        assert_eq!(shown(&Ranking::of_prefixes(load(), Ok(sizes()), 10))[3..8], expected);
        let without = shown(&Ranking::of_prefixes(load(), Err("too late".to_owned()), 10));
        assert_eq!(without[2], "the sizes are not known: too late");
    }

    #[test]
    fn a_long_name_does_not_hide_the_address() {
        let (user, address) = ("中".repeat(500), "10.0.0.7".to_owned());
        let label = client(Some(&Client { user, certificate: String::new(), address }));
        assert_eq!(label, format!("{}… (10.0.0.7)", "中".repeat(23)));
    }
}
