//! Puts a cluster of any program that takes etcd's flags under faults, and judges what its clients saw.
//!
//! ```text
//!   nemesis ---> cluster <--- workload ---> recorder ---> kvd-check, while the run lasts
//!                                               |
//!                                          history.edn ---> judge: kvd-check's search, and Porcupine
//!                                               |              |
//!                                               '----------> outcome ---> report
//! ```
//!
//! [`run`] connects these parts by the [`settings`]. [`network`], [`clock`] and `kvd_cluster::disk` are the means of the
//! faults. `server/docs/chaos.md` is the manual.

pub mod clock;
mod cluster;
/// Converts the checker's requests and replies to protocol messages, and back; shared with the simulator.
#[path = "../../sim/src/convert.rs"]
pub mod convert;
mod describe;
pub mod evidence;
pub mod fault;
pub mod go;
pub mod judge;
pub mod namespaces;
mod nemesis;
pub mod network;
pub mod outcome;
mod recorder;
mod registers;
pub mod report;
pub mod run;
pub mod settings;
mod tally;
pub mod wire;
mod workload;
mod workload_kind;
