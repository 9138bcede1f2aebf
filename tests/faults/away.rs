//! A follower was away for longer than the log is kept: it catches up by a snapshot while the cluster serves, and
//! receives only the changes.

use std::time::Instant;

use anyhow::ensure;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::TIMEOUT;
use kvd_tests::fault::bulk;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::ledger::Ledger;
use kvd_tests::fault::load::{Load, Shape};
use kvd_tests::fault::metrics::{metric, sent_bytes, write_until};

/// A log that keeps only a few entries.
const FLAGS: [&str; 2] = ["--snapshot-count=100", "--snapshot-catchup-entries=10"];
/// Keys written before the follower leaves.
const KEYS: usize = 12_000;
/// Bytes of a value.
const VALUE_BYTES: usize = 2_000;

#[test]
fn a_follower_that_was_away_is_sent_what_changed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &FLAGS.map(str::to_owned))?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let follower = (caller.leader()? + 1) % 3;
    bulk::fill(&caller, "a", KEYS, VALUE_BYTES)?;
    write_until(&endpoints[follower], "kvd_checkpoint_index")?;

    // It is away while a hundredth of the bytes changes, in so many entries that the log drops them.
    cluster.member(follower).kill()?;
    let leader = &endpoints[caller.leader()?];
    let needed = metric(leader, "etcd_server_proposals_applied_total")?;
    let mut ledger = write(&endpoints, shape("b", VALUE_BYTES), KEYS as u64 / 100)?;
    let deadline = Instant::now() + TIMEOUT;
    for round in 0.. {
        if metric(leader, "kvd_purged_index")? > needed {
            break;
        }
        ensure!(Instant::now() < deadline, "the log still has entry {needed:?}");
        ledger.merge(write(&endpoints, shape(&format!("d{round}-"), 50), 50)?);
    }
    let before = sent_bytes(&cluster)?;
    let serving = Load::start(&endpoints, Shape { writers: 1, ..shape("c", 100) })?;
    serving.wait_acknowledged(1)?;
    cluster.member(follower).restart()?;
    Caller::new(&endpoints[follower..=follower])?.get("a")?;
    let increment = sent_bytes(&cluster)? - before;
    ledger.merge(serving.stop()?);

    // With an empty disk, the member would be refused; with a broken state, it fetches the whole state.
    cluster.member(follower).kill()?;
    crate::faults::start::damage_states(cluster.members()[follower].data_dir())?;
    let before = sent_bytes(&cluster)?;
    cluster.member(follower).restart()?;
    Caller::new(&endpoints[follower..=follower])?.get("a")?;
    let whole = sent_bytes(&cluster)? - before;

    eprintln!("sent: increment {increment}, whole {whole} bytes");
    ensure!(whole > (KEYS * VALUE_BYTES) as u64, "a whole state has more than {whole} bytes");
    ensure!(increment > 0, "nothing was sent: the log still had it");
    ensure!(increment * 20 < whole, "an increment of {increment} of {whole} bytes");
    caller.ensure_same_hashes()?;
    assert_eq!(caller.all(&endpoints[follower], "a")?.0.len(), KEYS);
    ledger.ensure_kept(&caller.all(&endpoints[follower], "load/")?.0)
}

fn shape(prefix: &str, value_bytes: usize) -> Shape {
    Shape { prefix: format!("load/{prefix}"), writers: 16, value_bytes }
}

fn write(endpoints: &[String], shape: Shape, count: u64) -> anyhow::Result<Ledger> {
    let load = Load::start(endpoints, shape)?;
    load.wait_acknowledged(count)?;
    load.stop()
}
