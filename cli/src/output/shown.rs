//! The form of keys and values in the simple format.

use super::terminal;
use crate::compat::quote::hex;

/// The form of keys and values in the simple format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shown {
    /// As they are, for programs.
    Unchanged,
    Hex,
    /// For people.
    OnTerminal,
}

impl Shown {
    pub(crate) fn key(self, key: &[u8]) -> Vec<u8> {
        match self {
            Self::Unchanged => key.to_vec(),
            Self::Hex => hex(key).into_bytes(),
            Self::OnTerminal => terminal::key(key).into_bytes(),
        }
    }

    pub(crate) fn value(self, value: &[u8]) -> Vec<u8> {
        match self {
            Self::Unchanged => value.to_vec(),
            Self::Hex => hex(value).into_bytes(),
            Self::OnTerminal => terminal::value(value).into_bytes(),
        }
    }
}
