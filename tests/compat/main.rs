//! Existing clients against three kvd members: the real etcdctl in three releases prints the same as with a real etcd,
//! and the Rust crate etcd-client and common libraries for Go, Python, Java and Node work.
//!
//! A test whose client is missing prints that it is skipped, see `README.md`.

mod auth;
mod backups;
mod chart;
mod clients;
mod data_dir;
mod etcd_client;
mod etcdctl;
mod flags;
mod habits;
mod http;
mod mask;
mod migrate;
mod moves;
mod pages;
mod prometheus;
mod rights;
mod snapshot;
mod tls;
mod traces;
