//! Code that several tiers of the system tests share. `kvd-kit` starts the members; this library talks to them.
//!
//! - [`fault`]: causes faults of members, and checks that no write was lost.
//! - [`script`]: transcripts of the etcd API, replayed on kvd or on a real etcd.
//! - [`etcdctl`], [`etcd_client`]: other clients, against kvd or a real etcd.
//! - [`manual`]: runs the commands in the manual's pages.
//! - [`auth`], [`migration`], [`pki`], [`snapshot`], [`tokens`], [`traces`], [`http`], [`process`]: set-ups and calls that many
//!   tests need.
//!
//! `README.md` says how to run the tests.

pub mod accounts;
pub mod auth;
pub mod backups;
pub mod browser;
pub mod chaos;
pub mod etcd_client;
pub mod etcdctl;
pub mod fault;
pub mod http;
pub mod manual;
pub mod migration;
pub mod operator;
pub mod pki;
pub mod process;
pub mod raw;
pub mod script;
pub mod snapshot;
pub mod tokens;
pub mod traces;
pub mod values;
