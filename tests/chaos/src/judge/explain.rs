//! Describes a violation in words.

use std::collections::BTreeSet;

use super::Verdict;
use super::operation::{Access, Function, Moment, Operation, Verb};
use super::part::{Action, Call, Id, Part, Step};
use super::value::Value;
use crate::evidence::{Evidence, Span};

/// Items of a read that are always shown. Of a longer read, only the items that matter and the last ones are shown.
const ITEMS_MAX: usize = 8;
const LAST_ITEMS: usize = 3;

/// The evidence for an invalid part that was shrunk from these operations.
pub(super) fn violation(operations: &[Operation], small: &Part) -> Evidence {
    let observers =
        small.calls.iter().filter(|call| call.steps.iter().any(|step| step.action.observes()));
    // The history was valid until this call completed.
    let culprit = observers.max_by_key(|call| call.ended);
    let has_times = operations.iter().all(|operation| {
        operation.begun.time.is_some() && operation.ended.is_none_or(|ended| ended.time.is_some())
    });
    let time = |moment: Moment| moment.time.filter(|_| has_times).unwrap_or(moment.position);
    let span = |call: &Call| {
        let operation = &operations[call.source];
        Span {
            process: client(operation),
            begun: time(operation.begun),
            ended: operation.ended.map(time),
            text: describe(operation, call, small),
            is_culprit: culprit.is_some_and(|culprit| culprit.source == call.source),
        }
    };
    let text = match culprit {
        Some(call) => summary(&operations[call.source], call, small),
        None => "No order of these operations explains their results.".to_owned(),
    };
    Evidence { text, spans: small.calls.iter().map(span).collect() }
}

/// The evidence for a part that only Porcupine found invalid.
pub(super) fn unconfirmed(operations: &[Operation], kvd_check: Verdict) -> Evidence {
    let first =
        operations.first().and_then(|first| Some((first.begun.line, first.accesses.first()?)));
    let place = first.map(|(line, access)| format!(" on {} from line {line} on", access.object()));
    let other = match kvd_check {
        Verdict::Valid => "kvd-check found an order, so one of the checkers has a bug",
        Verdict::Invalid | Verdict::Undecided => "kvd-check reached its limit",
    };
    let place = place.unwrap_or_default();
    let text = format!("Porcupine found no order that explains the operations{place}. {other}.");
    Evidence { text, spans: Vec::new() }
}

fn client(operation: &Operation) -> String {
    let node = operation.node.as_ref().map(|node| format!(" on {node}"));
    format!("process {}{}", operation.process, node.unwrap_or_default())
}

fn summary(operation: &Operation, call: &Call, part: &Part) -> String {
    let line = operation.ended.unwrap_or(operation.begun).line;
    let actor = format!("{} (line {line})", client(operation));
    let reason =
        |step: &Step| reason(part, call, step, &actor, &operation.accesses[step.source].object());
    let mut observations = call.steps.iter().filter(|step| step.action.observes());
    observations.find_map(reason).unwrap_or_else(|| {
        format!(
            "No order of these operations that respects real time explains the result of {actor}."
        )
    })
}

/// Names the anomaly, if it is one of the simple kinds.
fn reason(part: &Part, reader: &Call, read: &Step, actor: &str, object: &str) -> Option<String> {
    let is_register = matches!(read.action, Action::Read(_) | Action::Cas(..));
    let seen = read.action.seen();
    let writes = || {
        part.steps().filter_map(|(call, step)| {
            Some((call, step.action.written().filter(|_| step.key == read.key)?))
        })
    };
    let is_initial = |id: Id| is_register && id == read.key;
    if let Some(id) =
        seen.iter().find(|id| !is_initial(**id) && writes().all(|(_, new)| new != **id))
    {
        return Some(format!(
            "Unexplained value: {actor} saw {} in {object}. Every write of it failed or began later, or there is none.",
            part.values[*id]
        ));
    }
    let mut missed = writes().filter(|(call, id)| call.precedes(reader) && !seen.contains(id));
    if !is_register {
        let value = &part.values[missed.next()?.1];
        return Some(format!(
            "Lost write or stale read: {actor} did not see {value} in {object}, although that write was acknowledged before the read began."
        ));
    }
    let old = *seen.first()?;
    let (_, new) =
        missed.find(|(newer, _)| writes().all(|(call, id)| id != old || call.precedes(newer)))?;
    Some(format!(
        "Stale read or lost write: {actor} saw {} in {object}, although the later write of {} was acknowledged before that operation began.",
        part.values[old], part.values[new]
    ))
}

/// The request and result of an operation. `…` stands for accesses that do not matter.
fn describe(operation: &Operation, call: &Call, part: &Part) -> String {
    let show = |(source, access): (usize, &Access)| {
        let step = call.steps.iter().find(|step| step.source == source);
        step.map_or_else(|| "…".to_owned(), |step| describe_access(access, step, part))
    };
    let mut accesses: Vec<String> = operation.accesses.iter().enumerate().map(show).collect();
    accesses.dedup_by(|one, other| one == "…" && other == "…");
    let text = accesses.join(", ");
    let text = if operation.function == Function::Txn { format!("txn: {text}") } else { text };
    if operation.ended.is_some() { text } else { format!("{text} (outcome unknown)") }
}

fn describe_access(access: &Access, step: &Step, part: &Part) -> String {
    let key = access.key.as_ref().map(|key| format!(" {key}")).unwrap_or_default();
    match &access.verb {
        Verb::Read(value) => format!("read{key} → {}", abridged(value, step, part)),
        Verb::Write(value) => format!("write{key} ← {value}"),
        Verb::Cas(old, new) => format!("cas{key} from {old} to {new}"),
        Verb::Add(value) => format!("add{key} ← {value}"),
        Verb::Append(value) => format!("append{key} ← {value}"),
    }
}

/// A read's result. In a long collection, `…` stands for items that do not matter.
fn abridged(value: &Value, step: &Step, part: &Part) -> String {
    let (Action::ReadSet(ids) | Action::ReadList(ids)) = &step.action else {
        return value.to_string();
    };
    let Some(items) = value.items().filter(|items| items.len() > ITEMS_MAX) else {
        return value.to_string();
    };
    let last = items.iter().rev().take(LAST_ITEMS);
    let kept: BTreeSet<&Value> = ids.iter().map(|id| &part.values[*id]).chain(last).collect();
    let show = |item: &Value| if kept.contains(item) { item.to_string() } else { "…".to_owned() };
    let mut shown: Vec<String> = items.iter().map(show).collect();
    shown.dedup_by(|one, other| one == "…" && other == "…");
    let shown = shown.join(" ");
    if matches!(value, Value::Set(_)) { format!("#{{{shown}}}") } else { format!("[{shown}]") }
}
