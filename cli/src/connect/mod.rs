//! The connection to a cluster: its settings, and why it fails.

pub(crate) mod context;
pub(crate) mod debug;
pub(crate) mod diagnosis;
pub(crate) mod encryption;
pub(crate) mod metrics;
pub(crate) mod password;

pub(crate) use kvd_inspect::address;
