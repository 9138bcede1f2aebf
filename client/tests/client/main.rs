//! The client against the kvd of this workspace. `peers.rs` runs the same modules against etcd.

mod concurrency;
mod discovery;
mod dns;
mod failover;
mod silence;
mod support;
mod views;
mod watch;

use kvd_kit::cluster::Program;

/// The server of the shared modules.
fn server() -> anyhow::Result<Program> {
    Program::kvd()
}
