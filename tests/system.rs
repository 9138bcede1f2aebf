//! The first tier's tests that start kvd and kvctl as processes.
//!
//! They share one program, because cargo runs programs in turn, and each would wait for its slowest test. The program
//! does not link the server, so an edit of the server does not rebuild it.

mod api;
mod client;
mod faults;
mod kvctl;

/// The server for those tests of kvctl and of the client that several tiers share.
fn server() -> anyhow::Result<kvd_kit::cluster::Program> {
    kvd_kit::cluster::Program::kvd()
}
