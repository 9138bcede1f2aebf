//! Commands that plan a cluster and write its configuration files and certificates.

pub(crate) mod description;
mod generate;
mod plan;
mod tls;

use crate::command::{Entry, Family};

pub(crate) const FAMILY: Family = Family {
    subject: "deployment",
    commands: &[
        Entry::new::<plan::Plan>("plan"),
        Entry::new::<generate::Generate>("generate"),
        Entry::new::<tls::Tls>("tls"),
    ],
};
