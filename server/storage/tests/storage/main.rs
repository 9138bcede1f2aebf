//! Tests of the log, the checkpoint store and the data directory.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod conformance;
mod hazards;
mod log_basic;
mod log_damage;
mod store_common;
mod store_damage;
mod store_datadir;
mod store_life;
mod store_memory;
mod store_mirror;
mod store_rewrite;
