//! The client against a real etcd, and together with etcdctl. `main.rs` runs the same modules against kvd.

mod concurrency;
mod discovery;
mod etcdctl;
mod failover;
mod silence;
mod support;
mod views;
mod watch;

use kvd_kit::cluster::Program;

/// The server of the shared modules.
fn server() -> anyhow::Result<Program> {
    Program::etcd()
}
