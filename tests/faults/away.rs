//! A follower was away for longer than the log is kept: it catches up by a snapshot while the cluster serves, and
//! receives only the changes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_tests::cluster::process::{Cluster, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::ledger::Ledger;
use kvd_tests::fault::load::{Load, Shape};

/// A log that keeps only a few entries.
const FLAGS: [&str; 2] = ["--snapshot-count=100", "--snapshot-catchup-entries=10"];
/// Keys written before the follower leaves, one request each.
const KEYS: u64 = 12_000;
/// Bytes of a value.
const VALUE_BYTES: usize = 2_000;

#[test]
fn a_follower_that_was_away_is_sent_what_changed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &FLAGS.map(str::to_owned))?;
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    let follower = (caller.leader()? + 1) % 3;
    let mut ledger = write(&endpoints, shape("a", VALUE_BYTES), KEYS)?;

    // It is away while a hundredth of the bytes changes, in so many entries that the log drops them.
    cluster.member(follower).kill()?;
    let leader = &endpoints[caller.leader()?];
    let needed = metric(leader, "etcd_server_proposals_applied_total")?;
    ledger.merge(write(&endpoints, shape("b", VALUE_BYTES / 10), KEYS / 10)?);
    let deadline = Instant::now() + Duration::from_secs(60);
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
    crate::start::damage_states(cluster.members()[follower].data_dir())?;
    let before = sent_bytes(&cluster)?;
    cluster.member(follower).restart()?;
    Caller::new(&endpoints[follower..=follower])?.get("a")?;
    let whole = sent_bytes(&cluster)? - before;

    eprintln!("sent: increment {increment}, whole {whole} bytes");
    ensure!(whole > KEYS * VALUE_BYTES as u64, "a whole state has more than {whole} bytes");
    ensure!(increment > 0, "nothing was sent: the log still had it");
    ensure!(increment * 20 < whole, "an increment of {increment} of {whole} bytes");
    caller.ensure_same_hashes()?;
    let (kvs, revision) = caller.all(&endpoints[follower], "")?;
    ledger.ensure_holds(&kvs, revision)
}

fn shape(prefix: &str, value_bytes: usize) -> Shape {
    Shape { prefix: prefix.to_owned(), writers: 16, value_bytes }
}

fn write(endpoints: &[String], shape: Shape, count: u64) -> anyhow::Result<Ledger> {
    let load = Load::start(endpoints, shape)?;
    for _ in 0..count / 50 {
        load.wait_acknowledged(50)?;
    }
    load.stop()
}

/// Writes until a member with a short log has purged every entry that it has now. A checkpoint does not prove that: a
/// leader purges nothing that it still tries to send, even to a dead member.
pub(crate) fn forget_log(endpoint: &str) -> anyhow::Result<()> {
    write_until(endpoint, "kvd_purged_index")?;
    // A checkpoint waits until the log is durable, and with it the purge.
    write_until(endpoint, "kvd_checkpoint_index")
}

/// Writes until a member's metric of an index has passed everything that was written before.
pub(crate) fn write_until(endpoint: &str, index: &str) -> anyhow::Result<()> {
    let caller = Caller::new(&[endpoint.to_owned()])?;
    let deadline = Instant::now() + Duration::from_secs(60);
    caller.put("later", "a little")?;
    let applied = metric(endpoint, "etcd_server_proposals_applied_total")?.context("no answer")?;
    while metric(endpoint, index)? < Some(applied) {
        ensure!(Instant::now() < deadline, "{index} does not reach {applied}");
        caller.put("later", "a little")?;
    }
    Ok(())
}

/// Bytes of snapshots sent by all members that answer.
pub(crate) fn sent_bytes(cluster: &Cluster) -> anyhow::Result<u64> {
    let mut sum = 0;
    for endpoint in cluster.endpoints() {
        sum += metric(&endpoint, "kvd_snapshot_sent_bytes_total")?.unwrap_or(0);
    }
    Ok(sum)
}

/// A value from a member's metrics; `None` if the member does not answer.
pub(crate) fn metric(endpoint: &str, name: &str) -> anyhow::Result<Option<u64>> {
    let address = endpoint.trim_start_matches("http://");
    let Ok(mut stream) = TcpStream::connect(address) else { return Ok(None) };
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: m\r\nconnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let start = format!("{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&start));
    Ok(Some(value.with_context(|| format!("no {name}"))?.trim().parse()?))
}
