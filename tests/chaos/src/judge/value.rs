//! Keys and values of a history, reduced to what the models compare.

use std::fmt;

use clojure_reader::edn::Edn;

/// An EDN value. As in Clojure, a list equals a vector with the same items.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Value {
    Nil,
    Integer(i64),
    Sequence(Box<[Self]>),
    /// The elements are sorted.
    Set(Box<[Self]>),
    /// Any other value, as EDN text.
    Other(Box<str>),
}

impl Value {
    pub(super) fn new(edn: &Edn<'_>) -> Self {
        match edn {
            Edn::Nil => Self::Nil,
            Edn::Int(number) => Self::Integer(*number),
            Edn::Vector(items) | Edn::List(items) => {
                Self::Sequence(items.iter().map(Self::new).collect())
            }
            Edn::Set(items) => {
                let mut items: Box<[Self]> = items.iter().map(Self::new).collect();
                items.sort();
                Self::Set(items)
            }
            // The text of 1.0 must differ from the text of 1.
            Edn::Double(number) => Self::Other(format!("{:?}", number.0).into()),
            other => Self::Other(other.to_string().into()),
        }
    }

    /// Both items, if this is a sequence of two.
    pub(super) fn pair(&self) -> Option<(&Self, &Self)> {
        match self {
            Self::Sequence(items) if items.len() == 2 => Some((&items[0], &items[1])),
            _ => None,
        }
    }

    /// The items, if this is a collection. `nil` is an empty collection.
    pub(super) fn items(&self) -> Option<&[Self]> {
        match self {
            Self::Nil => Some(&[]),
            Self::Sequence(items) | Self::Set(items) => Some(items),
            Self::Integer(_) | Self::Other(_) => None,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined =
            |items: &[Self]| items.iter().map(Self::to_string).collect::<Vec<_>>().join(" ");
        match self {
            Self::Nil => out.write_str("nil"),
            Self::Integer(number) => write!(out, "{number}"),
            Self::Sequence(items) => write!(out, "[{}]", joined(items)),
            Self::Set(items) => write!(out, "#{{{}}}", joined(items)),
            Self::Other(text) => out.write_str(text),
        }
    }
}
