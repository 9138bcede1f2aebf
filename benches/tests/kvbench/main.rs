//! kvbench against its own floor and the kvd of this workspace. `peers.rs` runs `stores` against etcd.

mod floor;
mod stores;
mod summary;
mod support;

use kvd_kit::cluster::Program;

/// The server of the shared module.
fn server() -> anyhow::Result<Program> {
    Program::kvd()
}
