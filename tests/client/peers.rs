//! The client against a real etcd, and together with etcdctl. `mod.rs` runs the same modules against kvd.

mod concurrency;
mod discovery;
mod etcdctl;
mod failover;
mod silence;
mod support;
mod views;
mod watch;
