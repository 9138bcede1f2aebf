//! kvctl: the command line client of kvd, with etcdctl's commands, flags, output formats and exit codes. It offers only
//! what is implemented. It accesses clusters through the client library, and the files of stopped members through the
//! server's code.
//!
//! Modules use those in their own row and below:
//!
//! ```text
//! program                                    the parser, --help, and the way to a command
//! keys cluster access inspect transfer       the families of commands; each has a table in its mod.rs
//! deploy setup
//! command survey                             the contract of a command; the state of all members
//! global connect                             the global flags; the connection, and why it fails
//! output system                              formats and the terminal; signals and child processes
//! failure compat                             exit codes; the names and habits of etcd's tools
//! ```
//!
//! `compat/cobra.rs` finds the command in a command line, and `compat/pflag.rs` reads its flags; clap then gets them in one
//! order. `output/terminal.rs` escapes text for terminals, and `kvd_inspect::shell` for shells.

// `progress::note` escapes what it prints.
#![warn(clippy::print_stderr)]

mod access;
mod cluster;
mod command;
mod compat;
mod connect;
mod deploy;
mod failure;
mod global;
mod inspect;
mod keys;
mod output;
mod program;
mod setup;
mod survey;
mod system;
mod transfer;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::compat::name::Name;
use crate::output::{Outcome, progress};

/// A restore and a migration make mostly small allocations, on several threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let called = arguments.first().map_or(Name::Kvctl, |program| Name::of(program));
    let outcome = program::run(called, &arguments);
    let outcome = outcome.unwrap_or_else(|failure| Outcome::failed(Vec::new(), failure));
    let written = output::offer(called, &outcome.stdout);
    outcome.stderr.iter().for_each(|line| progress::note(line));
    match written {
        Ok(()) => ExitCode::from(outcome.code),
        Err(failure) => {
            progress::note(&format!("Error: {}", failure.text));
            ExitCode::FAILURE
        }
    }
}
