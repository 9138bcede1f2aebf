//! Commands that set up kvctl itself. They need no cluster.

pub(crate) mod completion;
pub(crate) mod context;
pub(crate) mod options;
