//! Enough seeds that each kind of fault occurs.

use kvd_kit::settings;

/// Seeds in the batch.
pub(super) const BATCH: u64 = 60;

/// Events that must have happened in a batch; without them it proves nothing.
const NEEDED: &[&str] = &[
    "all disks slowed alike",
    "blackouts",
    "checkpoints lost",
    "clock jumps",
    "compactions applied",
    "defragmentations",
    "disks set back",
    "cut links",
    "failing disks",
    "fast clocks",
    "full disks",
    "full quotas",
    "kills",
    "leader changes",
    "leaders cut off",
    "leaders held back",
    "leaders that heard nothing",
    "leases expired with keys",
    "leases revoked with keys",
    "links cut in one direction",
    "links held back",
    "logs repaired",
    "lossy links",
    "members cut off in one direction",
    "members gone for good",
    "members removed",
    "members that joined",
    "orderly stops",
    "paused processes",
    "peer ports that swallowed calls",
    "power cuts",
    "power cuts in a checkpoint",
    "power cuts in a sync",
    "requests sent again and answered",
    "requests without a right",
    "restarts",
    "rights taken",
    "rights used",
    "rotten bits",
    "runs that served beside a lasting fault",
    "runs with distant members",
    "runs with slow look-ups",
    "slow disks",
    "slow links",
    "snapshots installed",
    "snapshots sent",
    "snapshots taken",
    "stalled checkpoints",
    "stalled logs",
    "stops for a failed device",
    "unknown outcomes that happened",
    "watch events",
    "watches ended by compaction",
    "watches ended with their right",
    "watches resumed",
    "windows searched",
    "wiped disks",
    "witnesses ended by compaction",
    "wrong reads",
];

#[test]
fn every_kind_of_fault_loses_and_invents_nothing() {
    let seeds: Vec<u64> = settings::seeds(BATCH).collect();
    let batch = super::runner(None).run_all(&seeds);
    eprintln!("{}", batch.text());
    assert!(batch.failures.is_empty(), "{} seeds failed, see above", batch.failures.len());
    // A caller who repeats a few seeds does not expect every event.
    for what in NEEDED.iter().filter(|_| seeds.len() as u64 >= BATCH) {
        assert!(batch.coverage.of(what) > 0, "these seeds have no {what}");
    }
}
