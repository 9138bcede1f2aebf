//! Tests of reading and writing bbolt's files.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod common;
mod damage;
mod real_files;
mod round_trip;
mod writer;
