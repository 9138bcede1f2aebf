//! One run: a cluster, its clients, and the steps drawn from a seed.

use std::fmt::Write as _;
use std::time::Instant;

use anyhow::{Context as _, anyhow, ensure};
use kvd_kit::cluster::Program;
use kvd_kit::settings;

use super::plan::{Kind, Plan};
use super::report::Taken;
use super::site::Site;
use super::{judge, steps};

/// Lines of each member's log that a failure shows.
const TAIL_LINES: usize = 12;

/// The result of a run.
#[derive(Debug)]
pub struct Run {
    /// Its steps.
    pub taken: Vec<Taken>,
    /// The failure, with the steps before it.
    pub failure: Option<String>,
}

/// The settings of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orders {
    /// Determines every step.
    pub seed: u64,
    /// Number of steps.
    pub steps: u64,
    /// The kinds of steps that are drawn.
    pub kinds: Vec<Kind>,
}

impl Orders {
    /// Orders for this many steps of these kinds. `KVD_ONLY` narrows them by parts of their names, separated by `;`.
    pub fn new(seed: u64, steps: u64, mut kinds: Vec<Kind>) -> Self {
        if let Some(only) = settings::only() {
            let only = || only.split(';').filter(|text| !text.is_empty());
            kinds.retain(|kind| only().any(|text| kind.name().contains(text)));
        }
        Self { seed, steps, kinds }
    }
}

/// Takes all steps, and judges the answers to clients.
pub fn run(program: &Program, orders: &Orders) -> Run {
    let seed = orders.seed;
    let mut taken = Vec::new();
    let mut said = String::new();
    let outcome = take_all(program, orders, &mut taken, &mut said);
    let failure = outcome.err().map(|error| format!("seed {seed}: {error:#}\n{said}"));
    Run { taken, failure }
}

fn take_all(
    program: &Program,
    orders: &Orders,
    taken: &mut Vec<Taken>,
    said: &mut String,
) -> anyhow::Result<()> {
    let seed = orders.seed;
    ensure!(!orders.kinds.is_empty(), "no step of this test is called so: {:?}", settings::only());
    let mut site = Site::start(program).context("at the beginning")?;
    let mut plan = Plan::new(seed, orders.kinds.clone());
    for number in 1..=orders.steps {
        let step = plan.next(site.seats.len());
        let (begun, members) = (Instant::now(), site.seats.len());
        eprintln!("seed {seed}, step {number}: {step}, of {members} members");
        site.load.pulse.begin();
        let ended = steps::take(&mut site, &step);
        let ended = ended.and_then(|ended| site.settle().map(|()| ended));
        let (gap, took) = (site.load.pulse.longest(), begun.elapsed());
        let shown = match &ended {
            Ok(ended) => format!("{ended:?}"),
            Err(error) => format!("FAILED: {error:#}"),
        };
        let line = format!("{number}. {step}: gap {gap:.1?} in {took:.1?}, {shown}");
        eprintln!("  {line}");
        writeln!(said, "  {line}")?;
        let result = ended.as_ref().map(Clone::clone).map_err(|error| format!("{error:#}"));
        taken.push(Taken { kind: step.kind, ended: result, gap });
        if let Err(error) = ended {
            said.push_str(&tails(&site));
            return Err(error.context(format!("step {number}, {step}")));
        }
    }
    judge::judge(&site).map_err(|error| {
        said.push_str(&tails(&site));
        anyhow!("at the end: {error:#}")
    })
}

/// The last log lines of each process.
fn tails(site: &Site) -> String {
    let mut text = String::new();
    for member in site.cluster.members().iter().rev().take(8).rev() {
        let lines = member.log();
        let is_member = site.seats.iter().any(|seat| site.member(seat.at).name() == member.name());
        let part = if is_member { "a member" } else { "no member" };
        let last = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n    ");
        text.push_str(&format!("  {}, {part}:\n    {last}\n", member.name()));
    }
    text
}
