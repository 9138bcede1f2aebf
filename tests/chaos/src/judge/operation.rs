//! The operations of a history, and how their `:value` is read.

use anyhow::{Context, Result, bail};

use super::value::Value;

/// An invocation with its completion. Failed operations never get this far.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) process: Value,
    /// The member that was asked, if the history says so.
    pub(super) node: Option<Box<str>>,
    pub(super) function: Function,
    pub(super) begun: Moment,
    /// `None` if the outcome is unknown. The results of its reads then mean nothing.
    pub(super) ended: Option<Moment>,
    pub(super) accesses: Vec<Access>,
}

/// Where an entry is in the history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    /// The number of the entry. It alone decides the order.
    pub(super) position: u64,
    pub(super) line: u64,
    /// The `:time`, only for display.
    pub(super) time: Option<u64>,
}

/// An `:f` that has a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    Read,
    Write,
    Cas,
    Add,
    Txn,
}

/// One read or write of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Access {
    /// `None` in a history of a single object.
    pub(super) key: Option<Value>,
    pub(super) verb: Verb,
}

/// What an access does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Read(Value),
    Write(Value),
    Cas(Value, Value),
    Add(Value),
    Append(Value),
}

impl Operation {
    /// Whether it succeeded and tells something about the state.
    pub(super) fn observes(&self) -> bool {
        let reads = |access: &Access| matches!(access.verb, Verb::Read(_) | Verb::Cas(..));
        self.ended.is_some() && self.accesses.iter().any(reads)
    }
}

impl Function {
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            "read" => Some(Self::Read),
            "write" => Some(Self::Write),
            "cas" => Some(Self::Cas),
            "add" => Some(Self::Add),
            "txn" => Some(Self::Txn),
            _ => None,
        }
    }

    /// Whether the value of an invocation has the form `[key value]`.
    pub(super) fn has_key(self, value: &Value) -> bool {
        value.pair().is_some_and(|(_, inner)| self != Self::Cas || inner.pair().is_some())
    }

    /// The accesses that a `:value` describes.
    pub(super) fn accesses(self, value: &Value, has_key: bool) -> Result<Vec<Access>> {
        let (key, value) = if has_key && self != Self::Txn {
            let (key, value) = value.pair().context("expected `:value [key value]`")?;
            (Some(key.clone()), value)
        } else {
            (None, value)
        };
        let verb = match self {
            Self::Read => Verb::Read(value.clone()),
            Self::Write => Verb::Write(value.clone()),
            Self::Add => Verb::Add(value.clone()),
            Self::Cas => {
                let (old, new) = value.pair().context("expected `[old new]` in a `:cas`")?;
                Verb::Cas(old.clone(), new.clone())
            }
            Self::Txn => {
                let Value::Sequence(items) = value else {
                    bail!("expected a vector of micro-operations")
                };
                return items.iter().map(micro_operation).collect();
            }
        };
        Ok(vec![Access { key, verb }])
    }
}

impl Access {
    /// Whether both are the same request. Only the result of a read may differ.
    pub(super) fn matches(&self, other: &Self) -> bool {
        let both_read = matches!((&self.verb, &other.verb), (Verb::Read(_), Verb::Read(_)));
        self.key == other.key && (both_read || self.verb == other.verb)
    }

    /// The key, for messages.
    pub(super) fn object(&self) -> String {
        self.key.as_ref().map_or_else(|| "the object".to_owned(), |key| format!("key {key}"))
    }
}

fn micro_operation(item: &Value) -> Result<Access> {
    let (Value::Sequence(_), Some([Value::Other(name), key, value])) = (item, item.items()) else {
        bail!("expected a micro-operation such as `[:r key value]`");
    };
    let verb = match &**name {
        ":r" | ":read" => Verb::Read(value.clone()),
        ":w" | ":write" => Verb::Write(value.clone()),
        ":append" => Verb::Append(value.clone()),
        _ => bail!("unknown micro-operation `{name}`; expected `:r`, `:w` or `:append`"),
    };
    Ok(Access { key: Some(key.clone()), verb })
}
