//! kvd: a Raft-replicated key-value store that speaks etcd's v3 API.
//!
//! This crate is the shell around a member (`kvd-member`): etcd's services, HTTP, the peer port,
//! and the order of start and stop.

pub mod backups;
pub mod credentials;
pub mod grpc;
pub mod http;
pub mod incidents;
pub mod peer;
mod run;
pub mod service;
pub mod times;

pub use run::{Ending, process, run};
