//! Commands that read, write and watch keys, and those for leases, locks and elections.

mod affected;
mod cas;
mod changes;
mod del;
mod diff;
mod du;
mod edit;
mod elect;
mod get;
mod guarded;
mod held;
mod hierarchy;
mod history;
mod lease;
mod lock;
mod ls;
mod moment;
mod objects;
pub(crate) mod put;
mod replies;
mod tree;
mod txn;
mod undelete;
mod value;
mod watch;
mod words;

use crate::command::{Entry, Family};

pub(crate) const FAMILY: Family = Family {
    subject: "keys, leases and locks",
    commands: &[
        Entry::new::<get::Get>("get"),
        Entry::new::<put::Put>("put"),
        Entry::new::<del::Del>("del"),
        Entry::new::<cas::Cas>("cas"),
        Entry::new::<edit::Edit>("edit"),
        Entry::new::<txn::Txn>("txn"),
        Entry::new::<watch::Watch>("watch"),
        Entry::new::<ls::Ls>("ls"),
        Entry::new::<tree::Tree>("tree"),
        Entry::new::<du::Du>("du"),
        Entry::new::<history::History>("history"),
        Entry::new::<diff::Diff>("diff"),
        Entry::new::<undelete::Undelete>("undelete"),
        Entry::new::<lease::Lease>("lease"),
        Entry::new::<lock::Lock>("lock"),
        Entry::new::<elect::Elect>("elect"),
        Entry::local::<held::guard::Guard>(held::guard::NAME),
    ],
};
