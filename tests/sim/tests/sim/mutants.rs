//! Each deliberate mistake that can be built into the server causes the violation that is listed with it. Any other
//! failure does not count: it may be a timeout, or come from a judge that would miss the real harm.
//!
//! `KVD_ONLY=skip-fsync` looks for one only.

use std::collections::BTreeSet;

use kvd_core::mutants::Mutant;
use kvd_kit::settings;
use kvd_sim::batch::Script::{Drill, Scene};
use kvd_sim::batch::{Script, in_parallel};

use super::runner;
use super::seeds::BATCH;

/// Maximum number of seeds per mutant.
const SEEDS: usize = 1000;

/// Mutants that random faults find, with the seed that last did, and a part of the violation.
///
/// That seed is tried first. Any change of the server or the simulator may change these seeds, which makes this test
/// slower until `KVD_RECORD=1 cargo sim every_mutant` has written the new ones into this file.
#[rustfmt::skip]
const FOUND_BY_SEEDS: &[(&str, u64, &str)] = &[
    ("answer-before-visible", 1, "WentBack"),
    ("answers-not-loaded", 0, "state machine safety"),
    ("apply-not-awaited", 1, "Stale"),
    ("apply-twice", 17, "refused to start: checkpoint store"),
    ("checks-skipped", 11, "state machine safety"),
    ("compacted-skipped", 4, "SkippedRevision"),
    ("compaction-local", 1, "acknowledged no write"),
    ("compaction-too-far", 4, "SkippedRevision"),
    ("compare-stale", 3, "state machine safety"),
    ("discarded-retried", 4, "DuplicatedWrite"),
    ("event-lost-on-resume", 0, "SkippedRevision"),
    ("event-twice", 1, "not asked for: Event"),
    ("filter-forgotten", 0, "WatchFilter"),
    ("folder-unsynced", 7, "gives up a log that is intact"),
    ("forward-retried", 22, "LostWrite: it was acknowledged at"),
    ("gap-ignored", 0, "SkippedRevision"),
    ("incarnation-unchecked", 2, "lost its device and was never refused"),
    ("lease-by-wall-clock", 0, "LeaseEarly"),
    ("lease-leaves-key", 0, "LeasePartial"),
    ("lease-not-detached", 0, "LeasePartial"),
    ("lease-without-slack", 4, "LeaseEarly"),
    ("leases-not-attached", 0, "state machine safety"),
    ("leases-not-loaded", 1, "LeaseLate"),
    ("nested-needs-nothing", 3, "without a right to it"),
    ("no-read-barrier", 1, "Stale"),
    ("old-copy-votes", 16, "leader completeness"),
    ("past-needs-nothing", 3, "without a right to it"),
    ("prev-kv-forgotten", 7, "WatchPrevKv"),
    ("progress-overtakes", 0, "WatchBookmarkable"),
    ("purge-early", 0, "acknowledged no write"),
    ("read-index-reused", 1, "Stale"),
    ("removed-goes-on", 28, "was not told of Event"),
    ("round-joined-late", 13, "Stale"),
    ("rows-before-meta", 8, "refused to start: checkpoint store"),
    ("silence-is-consent", 21, "committed twice"),
    ("skip-fsync", 7, "gives up a log that is intact"),
    ("truncation-forgotten", 1, "a dropped entry counts as durable"),
    ("txn-torn-apart", 2, "LostWrite"),
    ("vote-forgotten", 1, "went back: Glance"),
    ("writes-need-nothing", 3, "without a right to it"),
];

/// Mutants that one run of a scene or a drill finds, with a part of the violation.
#[rustfmt::skip]
const FOUND_BY_SCRIPTS: &[(&str, Script<'_>, &str)] = &[
    ("ack-early", Scene("disaster::an_acknowledged_write_outlives_a_blackout"), "an acknowledged write was lost"),
    ("address-believed", Scene("leader::one_that_is_to_move_is_reached_until_it_does"), "never: all serve"),
    ("claim-unchecked", Scene("handover::a_late_copy_of_a_write_is_not_appended"), "a put was not applied exactly once"),
    ("cleanup-stops-journal", BACKUPS, "the journal has a gap"),
    ("disks-not-compared", Drill("all-slow"), "writes succeed within 500 ms, but not"),
    ("doubtful-end-kept", Scene("holes::each_flipped_bit_is_filled_or_in_doubt"), "changes the log"),
    ("event-before-apply", Scene("reads::an_event_can_be_read_at_its_member"), "an event came before its write could be read"),
    ("failed-put-assumed", BACKUPS, "the log had all entries, but there is a gap"),
    ("first-come-first-served", Scene("fair::a_write_overtakes_the_backlog_of_another_connection_or_kind"), "overtook"),
    ("fork-followed", Scene("disaster::a_member_with_a_longer_history_follows_nobody"), "<= self.committed()"),
    ("gap-skipped", BACKUPS, "which never existed"),
    ("gap-unreported", BACKUPS, "the metrics do not show the gap"),
    ("gaps-stay-open", Scene("journal::a_gap_is_filled_when_its_entries_come_back"), "the journal has a gap"),
    ("hashes-uncompared", BACKUPS, "the journal has a gap"),
    ("hiccup-refused", Drill("paused-follower"), "a hiccup fails no write, but not"),
    ("history-by-cluster-id", BACKUPS, " changed v2-"),
    ("journal-not-continued", BACKUPS, "the log had all entries, but there is a gap"),
    ("journal-of-own-log", Scene("journal::a_leader_with_a_fresh_state_fetches_the_entries"), "the journal has a gap"),
    ("keep-alive-unconfirmed", Scene("leader::a_leader_that_is_cut_off_renews_no_lease"), "renewed without a quorum"),
    ("last-part-skipped", BACKUPS, "/members-"),
    ("late-date-trusted", BACKUPS, " instead of "),
    ("leader-assumed", Scene("reads::a_leader_that_is_cut_off_answers_no_read"), "a leader answered a read without a quorum"),
    ("lost-without-asking", Scene("patterns::a_silent_member_may_have_the_last_copy"), "the last copy was given up"),
    ("merge-revives-blocks", DURING_MERGE, "does not fit the state"),
    ("newest-history-assumed", BACKUPS, "one of several histories was chosen"),
    ("older-chain-unused", BACKUPS, "does not match its content"),
    ("part-unchecked", BACKUPS, "a cut part was accepted"),
    ("quota-counts-remains", QUOTAS, "the members count differently"),
    ("quota-never-freed", QUOTAS, "not that of one version of each key"),
    ("quota-only-foreseen", QUOTAS, "racing writes passed the quota"),
    ("quota-refuses-overwrite", QUOTAS, "neither adds a key"),
    ("quota-usage-not-loaded", QUOTAS, "the members count differently"),
    ("rate-skips-forwarded", Scene("quota::a_rate_is_the_same_through_any_members"), "the rate admitted"),
    ("repair-in-old-term", Scene("repair::a_member_returns_in_a_newer_term"), "it did not return in the next term"),
    ("repair-with-old-state", Scene("repair::a_member_returns_only_once_it_has_caught_up"), "it takes part"),
    ("repair-without-quorum", Scene("repair::a_member_waits_for_a_quorum_without_it"), "it takes part"),
    ("repeated-call-accepted", Scene("handover::writes_on_a_dead_connection_are_applied_once"), "a put was not applied exactly once"),
    ("retention-by-wall-clock", BACKUPS, "the backup has no snapshot from before that moment"),
    ("retired-dictionary-lost", VALUES, "lacks its dictionary"),
    ("rollback-unnoticed", BACKUPS, "which never existed"),
    ("roster-written-once", Scene("journal::a_history_outlives_a_lifecycle_rule_and_an_emptied_location"), "the history was split"),
    ("rot-cut", Scene("repair::a_member_repairs_a_rotten_end"), "rot was not repaired"),
    ("sick-leader-stays", Scene("handover::a_slow_member_leads_while_it_alone_has_the_last_write"), "never: it hands over"),
    ("sick-stands-first", Scene("handover::a_slow_member_leaves_elections_to_a_healthy_one"), "the slow member was elected"),
    ("sick-without-better", Drill("all-frozen"), "members that serve stay ready, but not"),
    ("snapshot-proves-absence", Scene("handover::a_snapshot_does_not_prove_that_a_write_is_absent"), "a put was not applied exactly once"),
    ("stall-unnoticed", Drill("frozen-follower"), "a sick member is not ready, but not"),
    ("time-beyond-end-accepted", BACKUPS, " instead of "),
    ("torn-tail-refused", Scene("disaster::a_member_starts_with_a_torn_frame"), "a torn frame is no damage"),
    ("unlogged-forgotten", Scene("timing::a_lease_outlives_stalled_disks_and_their_leader"), "the lease ended early"),
    ("uploads-left-behind", BACKUPS, "an interrupted upload was left behind"),
    ("value-file-deleted-early", VALUES, "is missing"),
    ("value-file-name-unsynced", VALUES, "is missing"),
    ("value-file-unsynced", VALUES, "it reads: Damaged("),
    ("wrong-copy-taken", Scene("values::a_copy_with_another_hash_is_refused"), "a wrong copy was taken"),
    ("wrong-entry-taken", Scene("holes::an_entry_of_another_leader_fills_no_hole"), "a wrong entry was taken"),
];

const QUOTAS: Script<'_> = Scene("quota::all_members_decide_alike");
const BACKUPS: Script<'_> = Scene("backups::a_restore_is_exact_or_refused");
const DURING_MERGE: Script<'_> = Scene("values::a_block_that_dies_during_its_merge_stays_dead");
const VALUES: Script<'_> = Scene("values::power_cuts_and_full_disks_lose_no_value");

fn is_wanted(mutant: &str) -> bool {
    let wanted = settings::only().unwrap_or_default();
    assert!(Mutant::ALL.iter().any(|it| it.name().contains(&wanted)), "no mutant is {wanted:?}");
    mutant.contains(&wanted)
}

/// Runs a script with a mutant. The error tells what happened instead of the violation.
fn convict(mutant: &str, script: Script<'_>, seed: u64, violation: &str) -> Result<(), String> {
    let instead = match runner(Some(mutant)).play(script, seed) {
        Err(failure) if failure.contains(violation) => return Ok(()),
        Err(failure) => failure,
        Ok(_report) => "the run passed".to_owned(),
    };
    Err(format!("{mutant} did not cause {violation:?} with seed {seed}: {instead}"))
}

#[test]
fn every_mutant_of_a_seed_causes_its_violation() {
    let rows: Vec<_> = FOUND_BY_SEEDS.iter().filter(|row| is_wanted(row.0)).collect();
    let found = in_parallel(&rows, |(mutant, known, violation)| {
        let mut seeds = [*known].into_iter().chain(0..).take(SEEDS);
        seeds.find(|seed| convict(mutant, Script::Faults, *seed, violation).is_ok())
    });
    // A seed that also fails without the mutant proves nothing. The gate's batch has the first seeds.
    let seeds: BTreeSet<u64> = found.iter().flatten().copied().filter(|it| *it >= BATCH).collect();
    let healthy = runner(None).run_all(&seeds.into_iter().collect::<Vec<_>>());
    assert!(healthy.failures.is_empty(), "a seed fails without a mutant, see above");
    let mut survivors = Vec::new();
    for ((mutant, known, _), found) in rows.into_iter().zip(found) {
        match found {
            None => survivors.push(mutant),
            Some(seed) if seed != *known && settings::is_recording() => {
                record(mutant, *known, seed)
            }
            Some(_) => {}
        }
    }
    assert!(survivors.is_empty(), "these live on after {SEEDS} seeds: {survivors:?}");
}

/// Replaces a mutant's seed in this file.
fn record(mutant: &str, known: u64, found: u64) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sim/mutants.rs");
    let text = std::fs::read_to_string(path).expect("the source is there");
    let row = |seed: u64| format!("(\"{mutant}\", {seed},");
    std::fs::write(path, text.replace(&row(known), &row(found))).expect("it can be written");
}

/// Other tests show that these scripts pass without a mutant.
#[test]
fn every_mutant_of_a_script_causes_its_violation() {
    let rows: Vec<_> = FOUND_BY_SCRIPTS.iter().filter(|row| is_wanted(row.0)).collect();
    let results =
        in_parallel(&rows, |(mutant, script, violation)| convict(mutant, *script, 0, violation));
    let survivors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(survivors.is_empty(), "{}", survivors.join("\n\n"));
}

#[test]
fn every_mutant_stands_in_one_list() {
    let by_seeds = FOUND_BY_SEEDS.iter().map(|row| row.0);
    let listed: Vec<&str> = by_seeds.chain(FOUND_BY_SCRIPTS.iter().map(|row| row.0)).collect();
    for mutant in Mutant::ALL.iter().map(|mutant| mutant.name()) {
        let times = listed.iter().filter(|name| **name == mutant).count();
        assert_eq!(times, 1, "{mutant} stands in {times} lists");
    }
    assert_eq!(listed.len(), Mutant::ALL.len(), "a list has a mutant that does not exist");
}
