//! Calls to other members: connections with deadlines and size limits, one per purpose, so that entries never queue
//! behind a snapshot, nor heartbeats behind entries.

mod address;
pub(crate) mod contact;
pub(crate) mod dialer;
pub mod frames;
pub(crate) mod identity;
pub(crate) mod line;
pub(crate) mod link;
pub(crate) mod pool;
mod suspicion;
pub(crate) mod table;
pub mod upgrade;
pub(crate) mod wire;
