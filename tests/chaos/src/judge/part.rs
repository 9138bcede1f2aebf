//! The operations on one group of keys, with numbers instead of keys and values. Searching and shrinking use this form.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use super::operation::{Access, Operation, Verb};
use super::value::Value;

/// The number of one value of one key. The number of a key's `nil` is the number of the key.
pub(super) type Id = usize;

/// Operations that must be ordered together.
#[derive(Clone, Debug)]
pub(super) struct Part {
    /// The number of keys.
    pub(super) keys: usize,
    /// The value of each [`Id`].
    pub(super) values: std::rc::Rc<[Value]>,
    /// The operations, in the order in which they began.
    pub(super) calls: Vec<Call>,
}

/// One operation.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The index of the original operation.
    pub(super) source: usize,
    pub(super) begun: u64,
    /// `None` if the outcome is unknown. The call then has no reads.
    pub(super) ended: Option<u64>,
    pub(super) steps: Vec<Step>,
}

/// One access.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The index of the original access within its operation.
    pub(super) source: usize,
    pub(super) key: usize,
    pub(super) action: Action,
}

/// What a step does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Read(Id),
    Write(Id),
    Cas(Id, Id),
    Add(Id),
    /// The elements are sorted and distinct.
    ReadSet(Vec<Id>),
    Append(Id),
    ReadList(Vec<Id>),
}

/// The model of a key. Its writes determine it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Register,
    Set,
    List,
}

impl Action {
    /// The values that the step saw.
    pub(super) fn seen(&self) -> &[Id] {
        match self {
            Self::Read(id) | Self::Cas(id, _) => std::slice::from_ref(id),
            Self::ReadSet(ids) | Self::ReadList(ids) => ids,
            Self::Write(_) | Self::Add(_) | Self::Append(_) => &[],
        }
    }

    /// The value that the step wrote.
    pub(super) fn written(&self) -> Option<Id> {
        match self {
            Self::Write(id) | Self::Cas(_, id) | Self::Add(id) | Self::Append(id) => Some(*id),
            Self::Read(_) | Self::ReadSet(_) | Self::ReadList(_) => None,
        }
    }

    /// Whether the step depends on the state of its key.
    pub(super) fn observes(&self) -> bool {
        !matches!(self, Self::Write(_) | Self::Add(_) | Self::Append(_))
    }
}

impl Call {
    /// Whether this call ended before the other one began.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.ended.is_some_and(|ended| ended < other.begun)
    }
}

impl Part {
    pub(super) fn new(operations: &[Operation]) -> Result<Self> {
        let mut numbering = Numbering::default();
        for operation in operations {
            for access in &operation.accesses {
                numbering
                    .declare(access)
                    .with_context(|| format!("line {}", operation.begun.line))?;
            }
        }
        let calls = operations.iter().enumerate().map(|(source, operation)| {
            let line = operation.ended.unwrap_or(operation.begun).line;
            numbering.call(source, operation).with_context(|| format!("line {line}"))
        });
        let calls = calls.collect::<Result<_>>()?;
        Ok(Self { keys: numbering.kinds.len(), values: numbering.values.into(), calls })
    }

    /// All steps, each with its call.
    pub(super) fn steps(&self) -> impl Iterator<Item = (&Call, &Step)> {
        self.calls.iter().flat_map(|call| call.steps.iter().map(move |step| (call, step)))
    }
}

#[derive(Default)]
struct Numbering<'a> {
    keys: BTreeMap<&'a Option<Value>, usize>,
    kinds: Vec<Option<Kind>>,
    ids: BTreeMap<(usize, &'a Value), Id>,
    values: Vec<Value>,
}

impl<'a> Numbering<'a> {
    fn declare(&mut self, access: &'a Access) -> Result<()> {
        let key = *self.keys.entry(&access.key).or_insert(self.kinds.len());
        if key == self.kinds.len() {
            self.kinds.push(None);
            self.id(key, &Value::Nil);
        }
        let kind = match access.verb {
            Verb::Read(_) => return Ok(()),
            Verb::Write(_) | Verb::Cas(..) => Kind::Register,
            Verb::Add(_) => Kind::Set,
            Verb::Append(_) => Kind::List,
        };
        let is_same = *self.kinds[key].get_or_insert(kind) == kind;
        ensure!(is_same, "{} is used as more than one of register, set and list", access.object());
        Ok(())
    }

    fn call(&mut self, source: usize, operation: &'a Operation) -> Result<Call> {
        let ended = operation.ended.map(|moment| moment.position);
        let mut steps = Vec::new();
        for (source, access) in operation.accesses.iter().enumerate() {
            let key = self.keys[&access.key];
            let action = match &access.verb {
                Verb::Read(_) if ended.is_none() => continue,
                Verb::Read(value) => self.read(key, value).with_context(|| {
                    format!("the result of the read does not fit the writes of {}", access.object())
                })?,
                Verb::Write(value) => Action::Write(self.id(key, value)),
                Verb::Cas(old, new) => Action::Cas(self.id(key, old), self.id(key, new)),
                Verb::Add(value) => Action::Add(self.id(key, value)),
                Verb::Append(value) => Action::Append(self.id(key, value)),
            };
            steps.push(Step { source, key, action });
        }
        Ok(Call { source, begun: operation.begun.position, ended, steps })
    }

    /// Returns `None` if the value has the wrong type for the key.
    fn read(&mut self, key: usize, value: &'a Value) -> Option<Action> {
        match self.kinds[key] {
            // Without writes, the model is unknown, and every empty result is correct.
            None if value.items().is_some_and(<[Value]>::is_empty) => Some(Action::Read(key)),
            None | Some(Kind::Register) => Some(Action::Read(self.id(key, value))),
            Some(Kind::List) if matches!(value, Value::Set(_)) => None,
            Some(Kind::List) => self.items(key, value).map(Action::ReadList),
            Some(Kind::Set) => {
                let mut ids = self.items(key, value)?;
                ids.sort_unstable();
                ids.dedup();
                Some(Action::ReadSet(ids))
            }
        }
    }

    fn items(&mut self, key: usize, value: &'a Value) -> Option<Vec<Id>> {
        Some(value.items()?.iter().map(|item| self.id(key, item)).collect())
    }

    fn id(&mut self, key: usize, value: &'a Value) -> Id {
        *self.ids.entry((key, value)).or_insert_with(|| {
            self.values.push(value.clone());
            self.values.len() - 1
        })
    }
}
