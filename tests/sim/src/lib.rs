//! Members and their clients on one thread, over a simulated network and simulated disks. A seed determines the whole
//! run.
//!
//! Real are the server, its log's bytes, openraft, tonic and HTTP/2; simulated are time, network (turmoil), disk
//! ([`kvd_storage::fs::SimDisk`]) and checkpoint store ([`kvd_member::stores::mem::MemStores`]).
//!
//! - [`net`]: turmoil as the server's network.
//! - [`machine`]: a member's machine: the data that survives a crash, and the running member.
//! - [`client`]: clients that send requests and watch; [`convert`]: their messages; [`record`]: passes everything to
//!   the checkers of `kvd-check`.
//! - [`fault`]: faults and their times.
//! - [`invariant`]: properties that always hold; [`observe`]: counts events.
//! - [`progress`]: a healthy quorum must serve, and keep its leader.
//! - [`drill`]: one sickness, with the exact limits that the manual promises.
//! - [`rights`]: judges what a user saw and did by the rights that the user had.
//! - [`audit`]: reads everything back after all faults have ended.
//! - [`batch`]: many seeds.
//! - [`run`]: runs one seed; [`report`]: its result; [`log`]: the members' log.
//!
//! The program adds the scenes. Each seed and each scene has its own process, because libraries use thread-local random
//! generators and static counters, which only a new process resets.

pub mod audit;
pub mod batch;
pub mod client;
pub mod convert;
pub mod drill;
mod encryption;
pub mod fault;
pub mod geography;
pub mod invariant;
pub mod log;
pub mod machine;
pub mod net;
pub mod observe;
pub mod progress;
pub mod record;
pub mod report;
pub mod rights;
pub mod run;
