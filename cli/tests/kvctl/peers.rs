//! kvctl against a real etcd, beside etcd's tools, and in other programs: tmux, zsh, fish and jq.

// Tests start in the order of their names, and this module has the longest ones.
mod beside_peers;
mod completion;
#[expect(dead_code, reason = "the silent port needs no server")]
mod diagnosis;
mod examples;
mod flags;
mod golden;
mod held;
mod holder;
mod mirror;
mod mistakes;
mod office;
mod reads;
mod storage_version;
mod streams;
mod support;
mod terminal;
mod writes;

use kvd_kit::cluster::Program;

/// The server of the shared modules.
fn server() -> anyhow::Result<Program> {
    Program::etcd()
}
