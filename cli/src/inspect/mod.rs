//! Commands that show the health and the performance of a cluster.

pub(crate) mod check;
mod clock;
pub(crate) mod doctor;
pub(crate) mod endpoint;
pub(crate) mod top;
pub(crate) mod trace;
