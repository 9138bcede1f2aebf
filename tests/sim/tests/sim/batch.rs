//! Seeds of the simulator: no run may have a violation, whatever its faults.
//!
//! `KVD_RUNS=1000` runs more of them, and with `KVD_SEED=5000` others.

use std::time::Instant;

use kvd_kit::settings;
use kvd_sim::batch::Runner;

/// Seeds in a default run.
const SEEDS: u64 = 60;

/// Seeds whose logs are compared byte by byte.
const COMPARED: [u64; 2] = [3, 4];

/// Seeds that once found a bug, each with a short description.
const KEPT: &[(u64, &str)] = &[
    (928, "a wait for the log without a record never ended if the segment was full"),
    (469, "the same, together with other faults"),
    (2534, "a watch started during the final check"),
    (
        654,
        "a member applied an entry before its consensus, waiting for the log, reported it as committed",
    ),
    (583, "a clock jumped before a renewal that did not go through the log"),
    (44, "a member was offered the state of a leader that it had never heard of"),
    (100_908, "a removed member without a usable checkpoint, or without entries, never stopped"),
    (103_276, "a lease that was due while leadership was in doubt ended three seconds late"),
    (109_188, "a member never noticed that its device had space again"),
    (225, "the search took a put for a delete whose request the checker no longer kept"),
    (800_143, "two wrong reads cost a second member its log, which no cluster of three survives"),
    (800_181, "after a late heartbeat, each new connection for heartbeats was given up too soon"),
    (
        2_006_050,
        "an earlier fault ended the leader before it could tell a member that was set back",
    ),
    (
        2_008_686,
        "the only copy of an entry was deleted before a member that was set back had it again",
    ),
    (
        2_008_074,
        "a received state replaced a simulated store without power, which hid the power cut",
    ),
    (
        2_004_370,
        "the judge did not know that a quorum reached the leader over a link repaired early",
    ),
];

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

fn runner() -> Runner {
    Runner { program: env!("CARGO_BIN_EXE_kvd-sim").into(), mutant: None }
}

#[test]
fn faults_lose_and_invent_nothing() {
    let seeds: Vec<u64> = settings::seeds(SEEDS).collect();
    let begin = Instant::now();
    let batch = runner().run_all(&seeds, false);
    let took = format!("{:>12}  seconds it took", begin.elapsed().as_secs());
    let text = format!("{took}\n{}\n", batch.text());
    eprintln!("{text}");
    assert!(batch.failures.is_empty(), "{} seeds failed, see above", batch.failures.len());
    // A few seeds that the caller chose cannot have everything.
    if (seeds.len() as u64) < SEEDS {
        return;
    }
    for what in NEEDED {
        assert!(batch.coverage.of(what) > 0, "these seeds have no {what}");
    }
}

#[test]
fn a_seed_decides_every_byte() {
    for seed in COMPARED {
        let (one, other) = (runner().log(seed).unwrap(), runner().log(seed).unwrap());
        assert!(one.0.len() > 10_000, "hardly a log: {} bytes", one.0.len());
        assert!(one == other, "seed {seed} did not do the same twice");
    }
}

#[test]
fn kept_seeds_stay_true() {
    for (seed, what) in KEPT {
        eprintln!("{what}:");
        if let Err(failure) = runner().run(*seed) {
            panic!("{what}, again: {}", failure.what);
        }
    }
}
