//! Reads a history and pairs each invocation with its completion.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clojure_reader::edn::{self, Edn};

use super::operation::{Function, Moment, Operation};
use super::split::Splitter;
use super::value::Value;

/// Names of ignored functions that are counted separately.
const NAMES_MAX: usize = 32;

/// The numbers of invocations in a history.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) operations: u64,
    pub(super) ignored: BTreeMap<String, u64>,
}

/// The fields of one entry of a client.
struct Entry<'a> {
    process: Value,
    node: Option<Box<str>>,
    kind: &'a str,
    name: &'a str,
    value: Option<&'a Edn<'a>>,
    moment: Moment,
}

#[derive(Default)]
struct Pairing {
    totals: Totals,
    /// The open invocation of each process.
    open: BTreeMap<Value, Operation>,
    /// Whether values have the form `[key value]`, and the line that showed it first.
    form: Option<(bool, u64)>,
}

/// Passes on each operation that may have happened, when it completes. Those without a completion come last.
pub(super) fn read(path: &Path, mut each: impl FnMut(Operation) -> Result<()>) -> Result<Totals> {
    let mut splitter = Splitter::new(BufReader::new(File::open(path)?))?;
    let mut pairing = Pairing::default();
    let mut pass_on = |operation: Operation| {
        if operation.accesses.is_empty() { Ok(()) } else { each(operation) }
    };
    let mut position = 0;
    while let Some((line, text)) = splitter.next_entry()? {
        let moment = Moment { position, line, time: None };
        position += 1;
        if let Some(operation) =
            pairing.add(&text, moment).with_context(|| format!("line {line}"))?
        {
            pass_on(operation)?;
        }
    }
    pairing.open.into_values().try_for_each(pass_on)?;
    Ok(pairing.totals)
}

impl<'a> Entry<'a> {
    /// Returns `None` for an entry of the nemesis.
    fn new(edn: &'a Edn<'a>, moment: Moment) -> Result<Option<Self>> {
        let edn = if let Edn::Tagged(_, record) = edn { record } else { edn };
        let Edn::Map(map) = edn else { bail!("expected an EDN map") };
        let field = |name: &str| {
            map.iter()
                .find(|(key, _)| matches!(key, Edn::Key(key) if key == name))
                .map(|(_, value)| value)
        };
        let keyword = |name: &str| match field(name) {
            Some(Edn::Key(word)) => Ok(&**word),
            _ => Err(anyhow!("`:{name}` is missing or is not a keyword")),
        };
        let process = match field("process") {
            None | Some(Edn::Nil) => bail!("`:process` is missing"),
            Some(Edn::Key(name)) if name == "nemesis" => return Ok(None),
            Some(process) => Value::new(process),
        };
        let kind = keyword("type")?;
        ensure!(matches!(kind, "invoke" | "ok" | "fail" | "info"), "unknown `:type :{kind}`");
        let time = match field("time") {
            Some(Edn::Int(time)) => u64::try_from(*time).ok(),
            _ => None,
        };
        let moment = Moment { time, ..moment };
        let node = field("node").map(|node| node.to_string().trim_matches('"').into());
        Ok(Some(Self { process, node, kind, name: keyword("f")?, value: field("value"), moment }))
    }

    fn value(&self) -> Result<Value> {
        match self.value {
            Some(value) => Ok(Value::new(value)),
            None if self.kind == "invoke" && self.name == "read" => Ok(Value::Nil),
            None => bail!("`:value` is missing"),
        }
    }
}

impl Pairing {
    /// Returns the operation that this entry completes, unless it failed.
    fn add(&mut self, text: &str, moment: Moment) -> Result<Option<Operation>> {
        let edn =
            edn::read_string(text).map_err(|error| anyhow!("invalid EDN: {:?}", error.code))?;
        if text.starts_with("#_") && matches!(edn, Edn::Nil) {
            return Ok(None);
        }
        let Some(entry) = Entry::new(&edn, moment)? else { return Ok(None) };
        let is_invocation = entry.kind == "invoke";
        match (self.open.remove(&entry.process), Function::named(entry.name)) {
            (Some(open), _) if is_invocation => {
                bail!(
                    "process {} has not completed its invocation of line {}",
                    entry.process,
                    open.begun.line
                )
            }
            (Some(open), _) => return self.complete(open, &entry),
            (None, Some(function)) if is_invocation => self.invoke(function, entry)?,
            (None, Some(_)) => bail!("process {} has no invocation to complete", entry.process),
            (None, None) if is_invocation => self.ignore(entry.name),
            (None, None) => {}
        }
        Ok(None)
    }

    fn invoke(&mut self, function: Function, entry: Entry<'_>) -> Result<()> {
        let value = entry.value()?;
        let has_key = function.has_key(&value);
        if function != Function::Txn {
            let (expected, line) = *self.form.get_or_insert((has_key, entry.moment.line));
            ensure!(
                has_key == expected,
                "ambiguous history: only one of this entry and line {line} has a value of the form `[key value]`"
            );
        }
        let accesses = function.accesses(&value, has_key)?;
        let Entry { process, node, moment: begun, .. } = entry;
        self.totals.operations += 1;
        self.open.insert(
            process.clone(),
            Operation { process, node, function, begun, ended: None, accesses },
        );
        Ok(())
    }

    fn complete(&self, open: Operation, entry: &Entry<'_>) -> Result<Option<Operation>> {
        let mismatch =
            || anyhow!("the completion does not match its invocation of line {}", open.begun.line);
        ensure!(Function::named(entry.name) == Some(open.function), mismatch());
        match entry.kind {
            "fail" => return Ok(None),
            "info" => return Ok(Some(open)),
            _ => {}
        }
        let has_key = self.form.is_some_and(|(has_key, _)| has_key);
        let accesses = open.function.accesses(&entry.value()?, has_key)?;
        let same = accesses.iter().zip(&open.accesses).all(|(one, other)| one.matches(other));
        ensure!(same && accesses.len() == open.accesses.len(), mismatch());
        Ok(Some(Operation { ended: Some(entry.moment), accesses, ..open }))
    }

    fn ignore(&mut self, name: &str) {
        let ignored = &mut self.totals.ignored;
        let fits = ignored.len() < NAMES_MAX || ignored.contains_key(name);
        *ignored.entry(if fits { name } else { "(other)" }.to_owned()).or_default() += 1;
    }
}
