//! The outcomes of all steps of all runs, as a table.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use super::plan::Kind;
use super::site::Ended;

/// Notes about differences of a real etcd.
const ETCDS_OWN: &str = "\
A real etcd takes the same steps, except that it has no `kvctl member replace` (a member is added, then one removed), \
replaces a member whose log is damaged, cannot raise revisions when it restores, and that its old members are not started again after `--force-new-cluster`: \
two clusters would come of it.
";

/// One step that was taken.
#[derive(Clone, Debug)]
pub struct Taken {
    /// The step.
    pub kind: Kind,
    /// Its result, or why that result is an error.
    pub ended: Result<Ended, String>,
    /// The longest time in which no write was acknowledged.
    pub gap: Duration,
}

/// All steps of a program, and the runs that failed.
#[derive(Clone, Debug, Default)]
pub struct Report {
    taken: BTreeMap<Kind, Vec<Taken>>,
    /// Runs that failed, each in a few lines.
    pub failures: Vec<String>,
    /// Runs.
    pub runs: u64,
}

impl Report {
    /// Adds the steps of a run.
    pub fn add(&mut self, steps: Vec<Taken>) {
        self.runs += 1;
        for step in steps {
            self.taken.entry(step.kind).or_default().push(step);
        }
    }

    /// Number of steps taken.
    #[must_use]
    pub fn steps(&self) -> usize {
        self.taken.values().map(Vec::len).sum()
    }

    /// Longest and median gap of a kind of step, over the steps that ended as allowed.
    fn gaps(&self, kind: Kind) -> Option<[Duration; 2]> {
        let ended = self.taken.get(&kind)?.iter().filter(|step| step.ended.is_ok());
        let mut gaps: Vec<Duration> = ended.map(|step| step.gap).collect();
        gaps.sort_unstable();
        Some([*gaps.last()?, gaps[gaps.len() / 2]])
    }

    /// The table, compared with another program in the same runs.
    #[must_use]
    pub fn table(&self, etcd: &Self) -> String {
        let mut text = String::from(
            "| step | times | refused | failed | longest gap | median gap | etcd: longest | etcd: median |\n\
             |---|---:|---:|---:|---:|---:|---:|---:|\n",
        );
        for (kind, steps) in &self.taken {
            let refused = |step: &&Taken| matches!(step.ended, Ok(Ended::Refused(_)));
            let refused = steps.iter().filter(refused).count();
            let failed = steps.iter().filter(|step| step.ended.is_err()).count();
            let [longest, median] = shown(self.gaps(*kind));
            let [etcds_longest, etcds_median] = shown(etcd.gaps(*kind));
            let name = kind.name();
            let times = steps.len();
            writeln!(
                text,
                "| {name} | {times} | {refused} | {failed} | {longest} | {median} | {etcds_longest} | {etcds_median} |"
            )
            .expect("text takes everything");
        }
        text
    }

    /// The messages of refused steps, each text once.
    #[must_use]
    pub fn refusals(&self) -> String {
        let mut said: BTreeMap<(Kind, String), u32> = BTreeMap::new();
        for step in self.taken.values().flatten() {
            if let Ok(Ended::Refused(text)) = &step.ended {
                *said.entry((step.kind, general(text))).or_default() += 1;
            }
        }
        let line = |((kind, text), times): (&(Kind, String), &u32)| {
            format!("- {}, {times} times: `{text}`\n", kind.name())
        };
        said.iter().map(line).collect()
    }

    /// Writes all of it to a file, as Markdown.
    pub fn write(&self, etcd: &Self, file: &Path) -> anyhow::Result<()> {
        let (runs, steps, failures) = (self.runs, self.steps(), self.failures.len());
        let mut text = format!(
            "{runs} runs, {steps} steps, {failures} failed.\n\n{}\n{ETCDS_OWN}\n## Refusals\n\n{}",
            self.table(etcd),
            self.refusals()
        );
        for (title, failures) in
            [("Failures", &self.failures), ("Failures of etcd", &etcd.failures)]
        {
            if !failures.is_empty() {
                write!(text, "\n## {title}\n\n```\n{}\n```\n", failures.join("\n\n"))?;
            }
        }
        Ok(std::fs::write(file, text)?)
    }
}

fn shown(gaps: Option<[Duration; 2]>) -> [String; 2] {
    let seconds = |gap: Duration| format!("{:.2} s", gap.as_secs_f64());
    gaps.map_or_else(|| [String::new(), String::new()], |gaps| gaps.map(seconds))
}

/// A message without details that differ between runs: ids, addresses and folders.
fn general(text: &str) -> String {
    let is_own = |word: &str| {
        let bare = word.trim_matches(|c: char| !c.is_alphanumeric());
        let is_id = bare.len() > 10 && bare.chars().all(|c| c.is_ascii_hexdigit());
        is_id || word.contains("127.") || word.contains("kvd-test-")
    };
    let words = text.split(' ').map(|word| if is_own(word) { "…" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(milliseconds: u64, ended: Result<Ended, String>) -> Taken {
        Taken { kind: Kind::Kill, ended, gap: Duration::from_millis(milliseconds) }
    }

    #[test]
    fn a_row_tells_of_all_steps_of_its_kind() {
        let mut ours = Report::default();
        let refused = Ended::Refused("member 0123456789abcdef is gone".to_owned());
        ours.add(vec![taken(100, Ok(Ended::Done)), taken(300, Ok(refused))]);
        ours.add(vec![taken(200, Ok(Ended::Done)), taken(9_000, Err("silence".to_owned()))]);
        let mut etcds = Report::default();
        etcds.add(vec![taken(1_000, Ok(Ended::Done))]);
        let table = ours.table(&etcds);
        let row = "| kill -9 and start again | 4 | 1 | 1 | 0.30 s | 0.20 s | 1.00 s | 1.00 s |";
        assert!(table.contains(row), "{table}");
        assert!(ours.refusals().contains("`member … is gone`"), "{}", ours.refusals());
    }
}
