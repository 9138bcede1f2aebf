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
//! - [`rights`]: judges what a user saw and did by the rights that the user had.
//! - [`audit`]: reads everything back after all faults have ended.
//! - [`batch`]: many seeds.
//! - [`run`]: runs one seed; [`report`]: its result; [`log`]: the members' log.
//!
//! Each seed has its own process, because libraries use thread-local random generators and static counters, which only
//! a new process resets.

pub mod audit;
pub mod batch;
pub mod client;
pub mod convert;
mod encryption;
pub mod fault;
pub mod invariant;
pub mod log;
pub mod machine;
pub mod net;
pub mod observe;
pub mod record;
pub mod report;
pub mod rights;
pub mod run;

/// Mutants that seeds do not find, with the scene (of the test `sim`) that finds each.
pub const FOUND_BY_SCENES: &[(&str, &str)] = &[
    ("ack-early", "disaster::an_acknowledged_write_outlives_a_blackout"),
    ("address-believed", "leader::one_that_is_to_move_is_reached_until_it_does"),
    ("fork-followed", "disaster::a_member_with_a_longer_history_follows_nobody"),
    ("torn-tail-refused", "disaster::a_member_starts_with_a_torn_frame"),
    ("cleanup-stops-journal", BACKUPS),
    ("failed-put-assumed", BACKUPS),
    ("gap-skipped", BACKUPS),
    ("gap-unreported", BACKUPS),
    ("hashes-uncompared", BACKUPS),
    ("history-by-cluster-id", BACKUPS),
    ("journal-not-continued", BACKUPS),
    ("last-part-skipped", BACKUPS),
    ("late-date-trusted", BACKUPS),
    ("newest-history-assumed", BACKUPS),
    ("older-chain-unused", BACKUPS),
    ("part-unchecked", BACKUPS),
    ("retention-by-wall-clock", BACKUPS),
    ("rollback-unnoticed", BACKUPS),
    ("time-beyond-end-accepted", BACKUPS),
    ("uploads-left-behind", BACKUPS),
];

/// The simulation of backups.
const BACKUPS: &str = "backups::a_restore_is_exact_or_refused";
