//! Commands that copy data between clusters, snapshots and backups.

pub(crate) mod hashkv;
pub(crate) mod migrate;
pub(crate) mod mirror;
mod patience;
pub(crate) mod snapshot;
