//! kvbench with other programs: a real etcd, and Go. `main.rs` runs `stores` against kvd.

mod objects;
mod stores;
mod support;
mod troubles;

use kvd_kit::cluster::Program;

/// The server of the shared module.
fn server() -> anyhow::Result<Program> {
    Program::etcd()
}
