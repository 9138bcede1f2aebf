//! The Rust crate etcd-client, built as its users do, against three members.
//!
//! Building it needs a protoc on the system, which kvd must not need, so it has its own workspace
//! (`tests/clients/rust`).

use std::process::Command;

use anyhow::ensure;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;

/// Runs the program that `tests/install` built on three members.
pub fn exercise(program: &Program) -> anyhow::Result<()> {
    let client = programs::installed("clients/rust-etcd-client/run")?;
    let cluster = Cluster::start_in_memory(program, 3, &[])?;
    let output = Command::new(client).args(cluster.endpoints()).output()?;
    let printed = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "the client failed:\n{}", String::from_utf8_lossy(&printed));
    Ok(())
}
