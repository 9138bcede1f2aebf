//! Commands that show the health and the performance of a cluster.

mod check;
mod clock;
mod console;
mod doctor;
mod endpoint;
mod insight;
mod top;
mod trace;

use crate::command::{Entry, Family};

pub(crate) const FAMILY: Family = Family {
    subject: "monitoring and troubleshooting",
    commands: &[
        Entry::new::<endpoint::Endpoint>("endpoint"),
        Entry::new::<top::Top>("top"),
        Entry::new::<console::Console>("console"),
        Entry::new::<doctor::Doctor>("doctor"),
        Entry::new::<trace::Trace>("trace"),
        Entry::new::<check::Check>("check"),
    ],
};
