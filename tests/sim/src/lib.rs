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
//! Each seed has its own process, because libraries use thread-local random generators and static counters, which only
//! a new process resets.

pub mod audit;
pub mod batch;
pub mod client;
pub mod convert;
pub mod drill;
mod encryption;
pub mod fault;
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

/// Mutants that seeds do not find, with the scene (of the test `sim`) that finds each.
pub const FOUND_BY_SCENES: &[(&str, &str)] = &[
    ("ack-early", "disaster::an_acknowledged_write_outlives_a_blackout"),
    ("address-believed", "leader::one_that_is_to_move_is_reached_until_it_does"),
    ("claim-unchecked", "handover::a_late_copy_of_a_write_is_not_appended"),
    ("disks-not-compared", "sick::all_slow"),
    ("repeated-call-accepted", "handover::writes_on_a_dead_connection_are_applied_once"),
    ("sick-leader-stays", "handover::a_slow_member_leads_while_it_alone_has_the_last_write"),
    ("sick-stands-first", "handover::a_slow_member_leaves_elections_to_a_healthy_one"),
    ("snapshot-proves-absence", "handover::a_snapshot_does_not_prove_that_a_write_is_absent"),
    (
        "first-come-first-served",
        "fair::a_write_overtakes_the_backlog_of_another_connection_or_kind",
    ),
    ("fork-followed", "disaster::a_member_with_a_longer_history_follows_nobody"),
    ("keep-alive-unconfirmed", "leader::a_leader_that_is_cut_off_renews_no_lease"),
    ("rot-cut", "repair::a_member_repairs_a_rotten_end"),
    ("repair-in-old-term", "repair::a_member_returns_in_a_newer_term"),
    ("repair-with-old-state", "repair::a_member_returns_only_once_it_has_caught_up"),
    ("repair-without-quorum", "repair::a_member_waits_for_a_quorum_without_it"),
    ("sick-without-better", "sick::all_frozen"),
    ("stall-unnoticed", "sick::frozen_follower"),
    ("torn-tail-refused", "disaster::a_member_starts_with_a_torn_frame"),
    ("value-file-unsynced", VALUES),
    ("value-file-name-unsynced", VALUES),
    ("value-file-deleted-early", VALUES),
    ("merge-revives-blocks", VALUES),
    ("retired-dictionary-lost", VALUES),
    ("damage-forgotten", "values::a_flipped_bit_is_never_served_and_the_next_start_refuses_it"),
    ("quota-counts-remains", QUOTAS),
    ("quota-never-freed", QUOTAS),
    ("quota-only-foreseen", QUOTAS),
    ("quota-refuses-overwrite", QUOTAS),
    ("quota-usage-not-loaded", QUOTAS),
    ("rate-skips-forwarded", "quota::a_rate_is_the_same_through_any_members"),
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

/// The scene of bytes and keys.
const QUOTAS: &str = "quota::all_members_decide_alike";

/// The simulation of backups.
const BACKUPS: &str = "backups::a_restore_is_exact_or_refused";

/// The simulation of files of values.
const VALUES: &str = "values::power_cuts_and_full_disks_lose_no_value";
