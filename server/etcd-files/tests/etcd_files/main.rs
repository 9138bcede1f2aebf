//! Tests of reading and writing etcd's files.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod bbolt;
#[path = "../../../core/tests/core/common.rs"]
#[expect(dead_code, reason = "the tests of the core use the rest of these random histories")]
mod common;
mod damage;
mod data_dir;
mod snapshot;
mod wal;
