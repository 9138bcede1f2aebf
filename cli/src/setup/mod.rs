//! Commands that set up kvctl itself.

mod completion;
mod context;
mod options;
pub(crate) mod version;

use crate::command::{Entry, Family};

pub(crate) const FAMILY: Family = Family {
    subject: "kvctl itself",
    commands: &[
        Entry::local::<context::ContextArgs>("context"),
        Entry::local::<completion::Completion>("completion"),
        Entry::local::<options::Options>("options"),
        Entry::local::<version::Version>("version"),
    ],
};
