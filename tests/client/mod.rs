//! The client against the kvd of this workspace. `peers.rs` runs the same modules against etcd.

mod concurrency;
mod discovery;
mod dns;
mod failover;
mod silence;
mod support;
mod views;
mod watch;
