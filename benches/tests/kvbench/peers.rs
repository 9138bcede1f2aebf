//! kvbench against a real etcd. `main.rs` runs the same module against kvd.

mod stores;
mod support;

use kvd_kit::cluster::Program;

/// The server of the shared module.
fn server() -> anyhow::Result<Program> {
    Program::etcd()
}
