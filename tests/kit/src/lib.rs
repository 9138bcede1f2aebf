//! The kit for the tests of all crates. It knows programs and processes, and not their API.
//!
//! - [`programs`]: finds kvd, kvctl and other programs. A missing program is an error, so no test skips.
//! - [`cluster`]: members as real processes, started, killed, paused and watched.
//! - [`running`]: other processes, which are killed if they hang.
//! - [`wait`]: waits for a condition.
//! - [`isolate`]: runs a test in a process of its own.
//! - [`settings`]: the environment variables that change a run of tests.
//!
//! `tests/README.md` says how to run and write tests.

pub mod cluster;
pub mod isolate;
pub mod programs;
pub mod running;
pub mod settings;
pub mod wait;
