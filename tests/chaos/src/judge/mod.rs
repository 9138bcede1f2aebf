//! Judges a Jepsen history of registers, sets and transactions for linearizability.
//!
//! The judge reads the file twice. The first pass finds the groups of keys that transactions connect. The second pass
//! collects the operations of each group, called a part, and judges the part as soon as it is complete. So memory
//! depends on the number of keys and on the size of the parts, not on the length of the file.
//!
//! Two checkers give a verdict on each part: the search of `kvd-check`, and Porcupine. Each has its own models.

#[cfg(test)]
mod agreement;
mod explain;
mod groups;
mod history;
mod model;
mod operation;
mod part;
mod porcupine;
mod shrink;
mod split;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::evidence::Evidence;
use groups::Groups;
use operation::Operation;
use part::Part;
use porcupine::Porcupine;

/// Steps of the search for one part. Beyond this limit, the part is undecided.
const STEPS_MAX: u64 = 20_000_000;

const CHANGED: &str = "the file changed between two passes; it must be a complete, regular file";

/// The result of judging a history.
#[derive(Clone, Debug, Default)]
pub struct Judgement {
    /// Operations that have a model, including failed ones. If there are none, nothing was checked.
    pub operations: u64,
    /// Operations that succeeded and depend on the state. Any store explains a history without these.
    pub observations: u64,
    /// Operations without a model, by `:f`. After 32 names, further names count as `(other)`.
    pub ignored: BTreeMap<String, u64>,
    /// The verdicts of the search of `kvd-check`.
    pub kvd_check: Opinion,
    /// The verdicts of Porcupine, if it ran.
    pub porcupine: Option<Opinion>,
    /// Parts that both checkers decided, with different verdicts.
    pub disagreements: u64,
    /// The violation in the first part that a checker found invalid.
    pub evidence: Option<Evidence>,
}

/// The verdicts of one checker, as numbers of independent parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Opinion {
    /// Parts that an order explains.
    pub valid: u64,
    /// Parts that no order explains.
    pub invalid: u64,
    /// Parts on which the checker reached its limit.
    pub undecided: u64,
}

/// The verdict of one checker on one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Valid,
    Invalid,
    Undecided,
}

impl Opinion {
    fn count(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Valid => self.valid += 1,
            Verdict::Invalid => self.invalid += 1,
            Verdict::Undecided => self.undecided += 1,
        }
    }
}

/// Judges the history in a file. `porcupine` is the built Go program; without it, only `kvd-check` gives verdicts.
///
/// # Errors
/// The file is unreadable, malformed, ambiguous or cut off, or the Go program fails.
pub fn judge(history: &Path, porcupine: Option<&Path>) -> Result<Judgement> {
    judge_within(history, porcupine, STEPS_MAX)
        .with_context(|| format!("cannot judge {}", history.display()))
}

fn judge_within(path: &Path, porcupine: Option<&Path>, steps_max: u64) -> Result<Judgement> {
    ensure!(path.metadata()?.is_file(), "not a regular file; the judge must read it twice");
    let mut groups = Groups::default();
    let totals = history::read(path, |operation| {
        groups.add(&operation);
        Ok(())
    })?;
    let mut judgement =
        Judgement { porcupine: porcupine.map(|_| Opinion::default()), ..Judgement::default() };
    let mut porcupine = porcupine.map(Porcupine::start).transpose()?;
    let mut incomplete: BTreeMap<usize, Vec<Operation>> = BTreeMap::new();
    let again = history::read(path, |operation| {
        let (group, is_last) = groups.take(&operation).context(CHANGED)?;
        incomplete.entry(group).or_default().push(operation);
        if is_last && let Some(operations) = incomplete.remove(&group) {
            judge_part(operations, porcupine.as_mut(), steps_max, &mut judgement)?;
        }
        Ok(())
    })?;
    ensure!(incomplete.is_empty() && again == totals, CHANGED);
    Ok(Judgement { operations: totals.operations, ignored: totals.ignored, ..judgement })
}

fn judge_part(
    mut operations: Vec<Operation>,
    mut porcupine: Option<&mut Porcupine>,
    mut steps_left: u64,
    judgement: &mut Judgement,
) -> Result<()> {
    operations.sort_by_key(|operation| operation.begun.position);
    judgement.observations += operations.iter().filter(|it| it.observes()).count() as u64;
    let part = Part::new(&operations)?;
    // The request goes out first, so that both checkers work at the same time.
    if let Some(porcupine) = &mut porcupine {
        porcupine.send(&operations)?;
    }
    let first = model::search(&part, &mut steps_left);
    let second = porcupine.map(Porcupine::receive).transpose()?;
    judgement.kvd_check.count(first);
    if let (Some(opinion), Some(second)) = (&mut judgement.porcupine, second) {
        opinion.count(second);
    }
    let says = |verdict| first == verdict || second == Some(verdict);
    judgement.disagreements += u64::from(says(Verdict::Valid) && says(Verdict::Invalid));
    if says(Verdict::Invalid) && judgement.evidence.is_none() {
        judgement.evidence = Some(match shrink::shrink(&part, first == Verdict::Invalid) {
            Some(small) => explain::violation(&operations, &small),
            None => explain::unconfirmed(&operations, first),
        });
    }
    Ok(())
}
