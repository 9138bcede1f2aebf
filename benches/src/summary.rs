//! The table of figures in `benches/README.md`, generated from the results in the repository.
//!
//! Each line comes from the newest run that measured both servers.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use serde_json::Value;

use crate::report::{Measurement, median, ratios, say, target_and_round};

/// The marks around the generated table.
const MARKS: (&str, &str) = ("<!-- kvbench summary -->\n", "<!-- end of summary -->\n");

/// The servers that are compared.
const TARGETS: [&str; 2] = ["kvd", "etcd"];

#[derive(Args)]
pub(crate) struct SummaryArguments {
    /// Folder of the results.
    #[arg(long, default_value = "benches/results")]
    results: PathBuf,
    /// File whose table, between the marks, is replaced [default: print the table].
    #[arg(long)]
    into: Option<PathBuf>,
}

/// Which of two figures is better.
#[derive(Clone, Copy)]
enum Better {
    More,
    Less,
}

/// A line of the table: one figure from the rows of one command.
struct Line {
    title: &'static str,
    better: Better,
    command: &'static str,
    /// Names and values that select the rows.
    of: Of,
    /// JSON pointer to the figure in a row.
    figure: &'static str,
    /// Divisor from the row's unit to the table's.
    unit: f64,
    digits: usize,
    /// Whether the run has mTLS on all ports.
    is_encrypted: bool,
}

const fn line(title: &'static str, command: &'static str, of: Of, figure: &'static str) -> Line {
    Line {
        title,
        better: Better::Less,
        command,
        of,
        figure,
        unit: 1.0,
        digits: 0,
        is_encrypted: false,
    }
}

impl Line {
    /// A higher figure is better.
    const fn more(self) -> Self {
        Self { better: Better::More, ..self }
    }

    const fn encrypted(self) -> Self {
        Self { is_encrypted: true, ..self }
    }

    const fn shown(self, unit: f64, digits: usize) -> Self {
        Self { unit, digits, ..self }
    }
}

type Of = &'static [(&'static str, &'static str)];

const PUT_1: Of = &[("workload", "put"), ("clients", "1")];
const PUT_1000: Of = &[("workload", "put"), ("clients", "1000"), ("connections", "100")];
const GET_1000: Of = &[("workload", "get"), ("clients", "1000"), ("connections", "100")];
const PUT_64_ON_8: Of = &[("workload", "put"), ("clients", "64"), ("connections", "8")];
const GET_64_ON_8: Of = &[("workload", "get"), ("clients", "64"), ("connections", "8")];
const SERIALIZABLE_64_ON_8: Of =
    &[("workload", "get-serializable"), ("clients", "64"), ("connections", "8")];
const TXN_64_ON_8: Of = &[("workload", "txn"), ("clients", "64"), ("connections", "8")];
const RANGE_64_ON_8: Of = &[("workload", "range"), ("clients", "64"), ("connections", "8")];
const WATCHERS: Of = &[("watchers", "2000")];
const MILLION_KEYS: Of = &[("keys", "1000000")];

const PODS: Of = &[("case", "120000 pods, 50000 updates")];

const LINES: &[Line] = &[
    line("**120,000 pods, with mTLS:** creates/s", "objects", PODS, "/creates_per_second")
        .encrypted()
        .more(),
    line("updates/s, under a watch", "objects", PODS, "/updates_per_second").encrypted().more(),
    line("data directory of a member, MB", "objects", PODS, "/disk_bytes")
        .encrypted()
        .shown(1e6, 0),
    line("written by a member, MB", "objects", PODS, "/written_bytes").encrypted().shown(1e6, 0),
    line("first list of all pods, s", "objects", PODS, "/list_seconds/0").encrypted().shown(1.0, 1),
    line("the same list again, s", "objects", PODS, "/list_seconds/1").encrypted().shown(1.0, 1),
    line("start after `kill -9`, s", "objects", PODS, "/start_seconds").encrypted().shown(1.0, 1),
    line("a new member votes, s", "objects", PODS, "/join_seconds").encrypted().shown(1.0, 1),
    line("p99 of updates meanwhile, ms", "objects", PODS, "/joining/p99_micros")
        .encrypted()
        .shown(1e3, 0),
    line("p99 of puts during a compaction, ms", "objects", PODS, "/compacting/p99_micros")
        .encrypted()
        .shown(1e3, 0),
    line("**Values of 256 bytes:** puts/s, 1 client", "run", PUT_1, "/per_second").more(),
    line("puts/s, 64 clients on 8 connections", "run", PUT_64_ON_8, "/per_second").more(),
    line("p99 latency of these puts, ms", "run", PUT_64_ON_8, "/p99_micros").shown(1e3, 1),
    line("CPU time of all members for each, µs", "run", PUT_64_ON_8, "/server_cpu_micros"),
    line("bytes written to the device for each", "run", PUT_64_ON_8, "/device_bytes"),
    line("linearizable reads/s, 64 clients", "run", GET_64_ON_8, "/per_second").more(),
    line("… serializable reads", "run", SERIALIZABLE_64_ON_8, "/per_second").more(),
    line("… Kubernetes' transactions", "run", TXN_64_ON_8, "/per_second").more(),
    line("… lists of 500 keys", "run", RANGE_64_ON_8, "/per_second").more(),
    line("puts/s, 1,000 clients on 100 connections", "run", PUT_1000, "/per_second").more(),
    line("… linearizable reads", "run", GET_1000, "/per_second").more(),
    line("**With mTLS:** puts/s, 1 client", "run", PUT_1, "/per_second").more().encrypted(),
    line("puts/s, 64 clients on 8 connections", "run", PUT_64_ON_8, "/per_second")
        .more()
        .encrypted(),
    line("… linearizable reads", "run", GET_64_ON_8, "/per_second").more().encrypted(),
    line("puts/s, 1,000 clients on 100 connections", "run", PUT_1000, "/per_second")
        .more()
        .encrypted(),
    line(
        "**Others:** CPU time for an event, 2,000 watchers, µs",
        "fan-out",
        WATCHERS,
        "/server_cpu_micros",
    ),
    line(
        "**With mTLS:** failover after the leader's process dies, s",
        "restart",
        MILLION_KEYS,
        "/failover_seconds",
    )
    .encrypted()
    .shown(1.0, 2),
    line(
        "start of a member with a million keys, s",
        "restart",
        MILLION_KEYS,
        "/follower_linearizable_seconds",
    )
    .encrypted()
    .shown(1.0, 1),
    line("memory of a member with a million keys, MB", "restart", MILLION_KEYS, "/follower_bytes")
        .encrypted()
        .shown(1e6, 0),
];

/// One figure of one round.
struct Figure {
    target: String,
    round: usize,
    value: f64,
}

impl Measurement for Figure {
    fn case(&self) -> String {
        String::new()
    }

    target_and_round!();
}

pub(crate) fn summarize(arguments: &SummaryArguments) -> Result<()> {
    let table = table(&arguments.results)?;
    let Some(into) = &arguments.into else {
        say(&table);
        return Ok(());
    };
    let text = fs::read_to_string(into).with_context(|| into.display().to_string())?;
    let marked = text
        .split_once(MARKS.0)
        .and_then(|(before, rest)| Some((before, rest.split_once(MARKS.1)?.1)));
    let (before, after) = marked.with_context(|| format!("{} has no marks", into.display()))?;
    fs::write(into, format!("{before}{}{table}{}{after}", MARKS.0, MARKS.1))?;
    Ok(())
}

/// The table, without lines that no result has.
fn table(folder: &Path) -> Result<String> {
    let reports = reports(folder)?;
    let mut text = format!("| | {} | {} | better |\n|---|--:|--:|--:|\n", TARGETS[0], TARGETS[1]);
    for line in LINES {
        let newest = reports.iter().find_map(|(path, report)| Some((path, line.cells(report)?)));
        if let Some((path, [own, peer, times])) = newest {
            // The page lies beside the folder.
            let source = path.strip_prefix(folder.parent().unwrap_or(folder))?.with_extension("md");
            let source = source.display();
            let _fits =
                writeln!(text, "| {} | {own} | {peer} | [{times} ×]({source}) |", line.title);
        }
    }
    Ok(text)
}

/// All results with their files, newest first.
fn reports(folder: &Path) -> Result<Vec<(PathBuf, Value)>> {
    let mut reports = Vec::new();
    for file in fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            let report = serde_json::from_slice(&fs::read(&path)?);
            reports.push((path.clone(), report.with_context(|| path.display().to_string())?));
        }
    }
    // File names start with the date.
    reports.sort_by(|(a, _), (b, _)| b.cmp(a));
    Ok(reports)
}

impl Line {
    /// Whether readers would measure the same: with etcd's official client, and without added latency between members.
    fn is_measured_by(&self, report: &Value) -> bool {
        let arguments = report["arguments"].as_array().into_iter().flatten();
        let arguments: Vec<&str> = arguments.filter_map(Value::as_str).collect();
        let has = |part: &str| arguments.iter().any(|argument| argument.contains(part));
        let has_official_client = report["command"] != "run" || arguments.contains(&"go");
        let is_alike = has("=tls:") == self.is_encrypted && !has("--apart");
        report["command"] == self.command && has_official_client && is_alike
    }

    /// Both figures, and how many times better the first is; `None` unless the report has both.
    fn cells(&self, report: &Value) -> Option<[String; 3]> {
        if !self.is_measured_by(report) {
            return None;
        }
        let rows = report["rows"].as_array()?.iter().filter(|row| self.is_of(row));
        let figures: Vec<Figure> = rows
            .filter_map(|row| {
                let target = row["target"].as_str()?.to_owned();
                let round = usize::try_from(row["round"].as_u64()?).ok()?;
                Some(Figure { target, round, value: row.pointer(self.figure)?.as_f64()? })
            })
            .collect();
        let figures: Vec<&Figure> = figures.iter().collect();
        let (first, second) = match self.better {
            Better::More => (TARGETS[0], TARGETS[1]),
            Better::Less => (TARGETS[1], TARGETS[0]),
        };
        let pairs = ratios(&figures, first, second, |figure| figure.value);
        if pairs.is_empty() {
            return None;
        }
        let [own, peer] = TARGETS.map(|target| {
            let own = figures.iter().filter(|figure| figure.target == target);
            let middle = median(own.map(|figure| figure.value).collect()) / self.unit;
            format!("{middle:.*}", self.digits)
        });
        let times = median(pairs);
        // Two digits are precise enough.
        let digits = usize::from(times < 9.95);
        Some([own, peer, format!("{times:.digits$}")])
    }

    fn is_of(&self, row: &Value) -> bool {
        self.of.iter().all(|(name, expected)| {
            let value = &row[name];
            value == expected || value.as_u64().is_some_and(|number| expected.parse() == Ok(number))
        })
    }
}
