//! `kvd-check` and Porcupine give the same verdicts on random histories, with and without planted faults.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Judgement, Opinion, judge};

/// Independent parts in each file.
const PARTS: u64 = 200;
const OPERATIONS: u64 = 40;
const PROCESSES: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Model {
    Register,
    Set,
    ListTxn,
    RegisterTxn,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Read,
    Write,
    Cas(Option<u64>),
}

/// All values that were written to each key, oldest first.
type Store = BTreeMap<u64, Vec<u64>>;

/// An operation in progress.
struct Request {
    /// Verb, key and the value to write.
    accesses: Vec<(Verb, u64, u64)>,
    /// Once the request is applied: the `:type` and `:value` of its completion.
    result: Option<(&'static str, String)>,
}

/// Clients of a simulated store, which write the history of one part.
struct Simulation<'a> {
    rng: &'a mut StdRng,
    model: Model,
    part: u64,
    /// The probability that a request uses an old state, or that its writes are lost.
    faults: f64,
    /// If this is small, values repeat.
    values: u64,
    store: Store,
    past: Vec<Store>,
    /// Requests that timed out and may still be applied.
    late: Vec<Request>,
}

impl Simulation<'_> {
    fn run(mut self, out: &mut impl Write) -> Result<()> {
        let mut open: Vec<Option<Request>> = (0..PROCESSES).map(|_| None).collect();
        let mut left = OPERATIONS;
        while left > 0 || open.iter().any(Option::is_some) {
            if self.rng.random_bool(0.02)
                && let Some(mut request) = self.late.pop()
            {
                self.apply(&mut request);
            }
            let process = self.rng.random_range(0..PROCESSES);
            let mut log = |f: &str, kind: &str, value: &str| {
                writeln!(out, "{{:type :{kind}, :process {process}, :f :{f}, :value {value}}}")
            };
            match open[process].take() {
                None if left == 0 => {}
                None => {
                    left -= 1;
                    let request = self.request();
                    log(self.function(&request), "invoke", &self.value(&request, &[]))?;
                    open[process] = Some(request);
                }
                Some(request) if self.rng.random_bool(0.08) => {
                    log(self.function(&request), "info", &self.value(&request, &[]))?;
                    self.late.extend(request.result.is_none().then_some(request));
                }
                Some(mut request) => match &request.result {
                    Some((kind, value)) => log(self.function(&request), kind, value)?,
                    None => {
                        self.apply(&mut request);
                        open[process] = Some(request);
                    }
                },
            }
        }
        Ok(())
    }

    fn request(&mut self) -> Request {
        let width = if self.is_txn() { 4 } else { 1 };
        let count = self.rng.random_range(1..=width);
        let access = |_| {
            let key = self.part * 4 + self.rng.random_range(0..width);
            let verb = match self.rng.random_range(0..4) {
                0 | 1 => Verb::Read,
                2 if self.model == Model::Register => {
                    Verb::Cas(self.store.get(&key).and_then(|values| values.last().copied()))
                }
                _ => Verb::Write,
            };
            (verb, key, self.rng.random_range(0..self.values))
        };
        Request { accesses: (0..count).map(access).collect(), result: None }
    }

    fn apply(&mut self, request: &mut Request) {
        let is_faulty = self.rng.random_bool(self.faults);
        let age = if is_faulty { self.rng.random_range(0..6) } else { 0 };
        let mut store = self.past.iter().rev().nth(age).cloned().unwrap_or_default();
        let (mut kind, mut results) = ("ok", Vec::new());
        for (verb, key, value) in &request.accesses {
            let values = store.entry(*key).or_default();
            results.push(self.result(values));
            match verb {
                Verb::Read => {}
                Verb::Cas(old) if values.last() != old.as_ref() => kind = "fail",
                Verb::Write | Verb::Cas(_) => values.push(*value),
            }
        }
        if !is_faulty {
            self.past.push(store.clone());
            self.store = store;
        }
        request.result = Some((kind, self.value(request, &results)));
    }

    /// What a read of a key with these values returns.
    fn result(&self, values: &[u64]) -> String {
        let mut texts: Vec<String> = values.iter().map(u64::to_string).collect();
        match self.model {
            Model::Register | Model::RegisterTxn => texts.pop().unwrap_or_else(|| "nil".to_owned()),
            Model::ListTxn => format!("[{}]", texts.join(" ")),
            Model::Set => {
                texts.sort();
                texts.dedup();
                format!("#{{{}}}", texts.join(" "))
            }
        }
    }

    fn is_txn(&self) -> bool {
        matches!(self.model, Model::ListTxn | Model::RegisterTxn)
    }

    fn function(&self, request: &Request) -> &'static str {
        match request.accesses[0].0 {
            _ if self.is_txn() => "txn",
            Verb::Read => "read",
            Verb::Cas(_) => "cas",
            Verb::Write if self.model == Model::Set => "add",
            Verb::Write => "write",
        }
    }

    /// The `:value` of a request. Without results, reads have `nil`.
    fn value(&self, request: &Request, results: &[String]) -> String {
        let show = |(at, (verb, key, value)): (usize, &(Verb, u64, u64))| {
            let (name, value) = match verb {
                Verb::Read => (":r", results.get(at).map_or("nil", String::as_str).to_owned()),
                Verb::Cas(old) => ("", format!("[{} {value}]", self.result(old.as_slice()))),
                Verb::Write if self.model == Model::ListTxn => (":append", value.to_string()),
                Verb::Write => (":w", value.to_string()),
            };
            if self.is_txn() { format!("[{name} {key} {value}]") } else { format!("{key} {value}") }
        };
        let accesses: Vec<String> = request.accesses.iter().enumerate().map(show).collect();
        format!("[{}]", accesses.join(" "))
    }
}

fn judged(rng: &mut StdRng, model: Model, faults: f64) -> Result<Judgement> {
    let mut history = Vec::new();
    for part in 0..PARTS {
        let values = if part % 4 == 0 { 4 } else { 1_000_000_000 };
        let (store, past, late) = Default::default();
        Simulation { rng, model, part, faults, values, store, past, late }.run(&mut history)?;
    }
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(&history)?;
    judge(file.path(), Some(&crate::go::porcupine()?))
}

fn both_agree(model: Model) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(kvd_kit::settings::seed());
    let correct = judged(&mut rng, model, 0.0)?;
    assert_eq!(correct.evidence, None);
    assert!(correct.kvd_check.valid >= PARTS && correct.kvd_check.undecided == 0, "{correct:?}");
    assert_eq!(correct.porcupine, Some(correct.kvd_check));

    let faulty = judged(&mut rng, model, 0.05)?;
    let Opinion { valid, invalid, undecided } = faulty.kvd_check;
    assert!(valid > 0 && invalid > 0 && undecided == 0, "{faulty:?}");
    assert_eq!((faulty.porcupine, faulty.disagreements), (Some(faulty.kvd_check), 0));
    let spans = faulty.evidence.map(|evidence| evidence.spans).unwrap_or_default();
    assert_eq!(spans.iter().filter(|span| span.is_culprit).count(), 1, "{spans:?}");
    Ok(())
}

#[test]
fn both_checkers_agree_on_registers() -> Result<()> {
    both_agree(Model::Register)
}

#[test]
fn both_checkers_agree_on_sets() -> Result<()> {
    both_agree(Model::Set)
}

#[test]
fn both_checkers_agree_on_list_transactions() -> Result<()> {
    both_agree(Model::ListTxn)
}

#[test]
fn both_checkers_agree_on_register_transactions() -> Result<()> {
    both_agree(Model::RegisterTxn)
}
