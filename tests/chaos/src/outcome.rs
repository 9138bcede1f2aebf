//! The verdict of a run or of a recorded history, as text, as EDN and as a page.

use std::fmt;
use std::path::Path;

use crate::evidence::Evidence;
use crate::judge::{Opinion, judge};
use crate::recorder::string;
use crate::report::{Check, FaultRow, Page, Series, Verdict};

/// Operations of our workloads that touch no register, set or list.
const REQUESTS_ONLY: [&str; 5] = ["grant", "attach", "renew", "revoke", "restore"];

/// Everything that is reported.
#[derive(Debug, Default)]
pub struct Outcome {
    title: String,
    checks: Vec<Check>,
    /// The conditions of the run, which stand beside the verdict.
    pub(crate) terms: Vec<String>,
    pub(crate) facts: Vec<(String, String)>,
    pub(crate) command: String,
    pub(crate) series: Option<Series>,
    pub(crate) faults: Vec<FaultRow>,
    pub(crate) evidence: Vec<Evidence>,
    /// What a reader should know beside the verdict.
    pub notes: Vec<String>,
}

impl Outcome {
    /// Nothing is judged yet.
    #[must_use]
    pub fn new(title: String) -> Self {
        Self { title, ..Self::default() }
    }

    /// Valid only if something was checked, and every check passed.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let any = |verdict| self.checks.iter().any(|check| check.verdict == verdict);
        if any(Verdict::Invalid) {
            Verdict::Invalid
        } else if any(Verdict::Undecided) || self.checks.is_empty() {
            Verdict::Undecided
        } else {
            Verdict::Valid
        }
    }

    /// Adds the verdict of one check.
    pub(crate) fn check(&mut self, name: &str, verdict: Verdict, text: impl Into<String>) {
        self.checks.push(Check { name: name.to_owned(), verdict, text: text.into() });
    }

    /// Adds the verdicts on the operations of a history.
    pub fn judge(&mut self, history: &Path, porcupine: Option<&Path>) -> anyhow::Result<()> {
        let judgement = judge(history, porcupine)?;
        let ignored = |is_own: bool| {
            let chosen = judgement.ignored.iter();
            let chosen = chosen.filter(|(name, _)| REQUESTS_ONLY.contains(&&name[..]) == is_own);
            let names: Vec<String> =
                chosen.map(|(name, count)| format!("{count} :{name}")).collect();
            (!names.is_empty()).then(|| names.join(", "))
        };
        if let Some(names) = ignored(true) {
            self.notes.push(format!("The searches skip leases and restores: {names}."));
        }
        if let Some(names) = ignored(false) {
            // These operations may change keys, so any verdict on the others could be wrong.
            self.check("models", Verdict::Undecided, format!("there is none for {names}"));
            return Ok(());
        }
        if judgement.observations == 0 {
            self.notes.push("The searches have nothing to judge: no read succeeded.".to_owned());
            return Ok(());
        }
        self.opinion("kvd-check, operations", judgement.kvd_check);
        judgement.porcupine.into_iter().for_each(|it| self.opinion("Porcupine, operations", it));
        if judgement.disagreements > 0 {
            let text = format!("the checkers differ on {} parts", judgement.disagreements);
            self.check("agreement", Verdict::Invalid, text);
        }
        self.evidence.extend(judgement.evidence);
        Ok(())
    }

    fn opinion(&mut self, name: &str, Opinion { valid, invalid, undecided }: Opinion) {
        let verdict = match (invalid, undecided) {
            (0, 0) => Verdict::Valid,
            (0, _) => Verdict::Undecided,
            _ => Verdict::Invalid,
        };
        let text =
            format!("groups of keys: {valid} valid, {invalid} invalid, {undecided} undecided");
        self.check(name, verdict, text);
    }

    /// The self-contained page.
    pub fn html(&self) -> anyhow::Result<String> {
        let page = Page {
            title: &self.title,
            verdict: self.verdict(),
            terms: &self.terms,
            checks: &self.checks,
            facts: &self.facts,
            command: &self.command,
            series: self.series.as_ref(),
            faults: &self.faults,
            evidence: &self.evidence,
            notes: &self.notes,
        };
        page.html()
    }

    /// The verdict with Jepsen's key `:valid?`, and the figures.
    pub(crate) fn edn(&self) -> String {
        let valid = |verdict| match verdict {
            Verdict::Valid => "true",
            Verdict::Invalid => "false",
            Verdict::Undecided => ":unknown",
        };
        let lines = |each: &mut dyn Iterator<Item = String>| each.collect::<Vec<_>>().join("\n  ");
        let checks = lines(&mut self.checks.iter().map(|Check { name, verdict, text }| {
            format!(
                "{{:name {}, :valid? {}, :text {}}}",
                string(name),
                valid(*verdict),
                string(text)
            )
        }));
        let faults = lines(&mut self.faults.iter().map(|row| {
            let FaultRow { fault, times, longest_gap, requests, failed } = row;
            let gap = longest_gap.as_millis();
            format!(
                "{{:fault :{fault}, :times {times}, :longest-gap-ms {gap}, :requests {requests}, :failed {failed}}}"
            )
        }));
        let violations = lines(&mut self.evidence.iter().map(|evidence| string(&evidence.text)));
        let notes = lines(&mut self.terms.iter().chain(&self.notes).map(|note| string(note)));
        format!(
            "{{:valid? {}\n :checks\n [{checks}]\n :violations\n [{violations}]\n :faults\n [{faults}]\n :notes\n [{notes}]}}\n",
            valid(self.verdict())
        )
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |verdict| format!("{verdict:?}").to_lowercase();
        // A history of another tool may hold sequences that a terminal would obey.
        let plain = |text: &str| text.replace(|c: char| c.is_control() && c != '\n', " ");
        if !self.faults.is_empty() {
            writeln!(
                f,
                "{:<20}{:>6}{:>14}{:>10}{:>9}",
                "fault", "times", "longest gap", "requests", "failed"
            )?;
        }
        for FaultRow { fault, times, longest_gap, requests, failed } in &self.faults {
            let (gap, share) =
                (longest_gap.as_secs_f64(), *failed as f64 / (*requests).max(1) as f64);
            writeln!(
                f,
                "{fault:<20}{times:>6}{gap:>12.2} s{requests:>10}{:>7.1} %",
                share * 100.0
            )?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "note: {}", plain(note)))?;
        for evidence in &self.evidence {
            writeln!(f, "violation: {}", plain(&evidence.text))?;
            for span in &evidence.spans {
                writeln!(f, "  {}: {}", plain(&span.process), plain(&span.text))?;
            }
        }
        for Check { name, verdict, text } in &self.checks {
            writeln!(f, "{name}: {}; {}", word(*verdict), plain(text))?;
        }
        // A job's summary may show only this line.
        let terms = String::from_iter(self.terms.iter().map(|term| format!("; {term}")));
        writeln!(f, "verdict: {}{terms}", word(self.verdict()))
    }
}
