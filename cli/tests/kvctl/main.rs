//! kvctl against the kvd of this workspace. The modules `held`, `mirror`, `mistakes`, `reads` and `writes` are shared
//! with `peers.rs`, which runs them against etcd.

// Tests start in the order of their names, and this module has the longest ones.
mod answers;
mod command_line;
mod completion;
mod control_plane;
mod diagnosis;
mod examples;
mod generated;
mod golden;
mod guarded;
mod held;
mod holder;
mod insight;
mod mirror;
mod mistakes;
mod moments;
mod office;
mod pinned;
mod reads;
mod recover;
mod serverless;
mod streams;
mod support;
mod text;
mod writes;

use kvd_kit::cluster::Program;

/// The server of the shared modules.
fn server() -> anyhow::Result<Program> {
    Program::kvd()
}
