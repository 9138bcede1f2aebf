//! Tests of the state machine through its public interface.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod auth;
mod browse;
mod bytes;
mod common;
mod compression;
mod costs;
mod damage;
mod import;
mod large;
mod lease_memory;
mod model;
mod property;
mod quota;
mod requests;
mod script;
