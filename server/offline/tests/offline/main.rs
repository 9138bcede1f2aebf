//! Tests of the tools that work on files instead of a running member.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod damage;
mod data_dir;
