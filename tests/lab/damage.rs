//! Damage at scale: many flipped bits under load, and every kind of damage to every file.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::{programs, settings, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::{forget_log, metric};
use kvd_tests::values::{files_below, noise, object, state_dir};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

const FLIPS: u64 = 100;

/// For each round, which `KVD_RUNS` sets: 100 MB, half in small and half in large values.
const ROUNDS: u64 = 2;
const BATCHES: u64 = 100;

fn flip(path: &Path, at: u64) -> Result<()> {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, at)?;
    Ok(file.write_all_at(&[byte[0] ^ 1 << (at % 8)], at)?)
}

/// Flips bits in the files of values and the shards, each byte alike. Each member spares another third of each file, so that
/// no value is hit on all three.
fn flip_in_state(data_dir: &Path, member: u64, random: &mut StdRng) -> Result<()> {
    let state = state_dir(data_dir)?;
    let mut files =
        [files_below(&state.join("values"))?, files_below(&state.join("shards"))?].concat();
    files.retain(|path| {
        path.ends_with("db") || path.parent().is_some_and(|it| it.ends_with("values"))
    });
    let length = |path: &PathBuf| path.metadata().map_or(0, |file| file.len());
    for _ in 0..FLIPS {
        let mut at = random.random_range(0..files.iter().map(length).sum::<u64>());
        let has_it = |path: &&PathBuf| at.checked_sub(length(path)).map(|rest| at = rest).is_none();
        let path = files.iter().find(has_it).context("a file has shrunk")?;
        let bytes = length(path);
        flip(path, (at * 2 / 3 + member * bytes / 3) % bytes)?;
    }
    Ok(())
}

/// The bytes that all members have sent to each other.
fn sent_bytes(cluster: &Cluster) -> Result<u64> {
    let mut sum = 0;
    for endpoint in cluster.endpoints() {
        let metrics = kvd_tests::http::ask(&endpoint, "GET", "/metrics", "")?.body;
        let lines =
            metrics.lines().filter(|it| it.starts_with("etcd_network_peer_sent_bytes_total"));
        sum += lines.filter_map(|it| it.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>();
    }
    Ok(sum)
}

#[test]
fn a_hundred_flipped_bits_on_each_member_fail_no_request() -> Result<()> {
    let flags = ["--quota-backend-bytes=8589934592", "--snapshot-catchup-entries=5"];
    let cluster = Cluster::start(&Program::kvd()?, 3, &flags.map(str::to_owned))?;
    let (endpoints, caller) = (cluster.endpoints(), Caller::new(&cluster.endpoints())?);
    let batches = BATCHES * settings::seeds(ROUNDS).count() as u64;
    caller.put("compressed", vec![0; 4000])?;
    for batch in 0..batches {
        let sizes = [(1000, 500), (10_000, 50)].into_iter().flat_map(|(it, count)| vec![it; count]);
        let puts = sizes.enumerate().map(|(at, bytes)| (format!("{batch}/{at}"), noise(bytes)));
        let puts = Vec::from_iter(puts);
        caller.run(|client| async move {
            let puts = puts.into_iter().map(|(key, value)| client.put(key, value).into_future());
            futures_util::future::try_join_all(puts).await
        })?;
    }
    caller.ensure_same_hashes()?;
    let mut random = StdRng::seed_from_u64(settings::seeds(1).start);
    for (number, member) in (0..).zip(cluster.members()) {
        flip_in_state(member.data_dir(), number, &mut random)?;
    }

    let (sent, is_done) = (sent_bytes(&cluster)?, AtomicBool::new(false));
    let writes = std::thread::scope(|scope| {
        let write = || {
            let (writer, mut count) = (Caller::new(&endpoints)?, 0_u64);
            while !is_done.load(Ordering::Relaxed) {
                writer.raw_put(&endpoints[0], "load", b"v".to_vec())?;
                count += 1;
            }
            anyhow::Ok(count)
        };
        let writer = scope.spawn(write);
        let read = |(batch, endpoint): (u64, &String)| {
            ensure!(caller.all(endpoint, &format!("{batch}/"))?.0.len() == 550, "keys are missing");
            Ok(())
        };
        let mut reads = (0..batches).flat_map(|batch| endpoints.iter().map(move |it| (batch, it)));
        let read = reads.try_for_each(read);
        is_done.store(true, Ordering::Relaxed);
        read.and(writer.join().expect("the writer does not panic"))
    });
    let tails = || Vec::from_iter(cluster.members().iter().map(|it| it.tail())).join("\n\n");
    let writes = writes.with_context(tails)?;
    let per_bit = (sent_bytes(&cluster)? - sent) / (3 * FLIPS);
    for member in cluster.members() {
        let url = member.client_url();
        let repaired = metric(url, "kvd_damage_repaired_blocks_total")?.unwrap_or(0);
        eprintln!("{}: {repaired} blocks repaired", member.name());
        ensure!(repaired >= FLIPS / 2 && metric(url, "kvd_damage_lost_values")? == Some(0));
        ensure!(!member.log().iter().any(|line| line.contains("restarting")), "{}", member.tail());
    }
    eprintln!("{batches} MB; {per_bit} bytes sent for each bit, those of {writes} writes included");
    ensure!((1..1_000_000).contains(&per_bit));
    caller.ensure_same_hashes()
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    drop(fs::remove_dir_all(to));
    ensure!(programs::command("cp").arg("-a").args([from, to]).status()?.success(), "no copy");
    Ok(())
}

/// The revision that `kvctl salvage` reaches, and the number of values that it misses.
fn salvaged(directories: &[PathBuf]) -> Result<(i64, usize)> {
    let output = programs::command(programs::kvctl()?)
        .args(["salvage", "-w", "json"])
        .args(directories)
        .output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    let report: Value = serde_json::from_slice(&output.stdout).with_context(|| said.to_string())?;
    let list = |name: &str| report[name].as_array().cloned().unwrap_or_default();
    let revision = list("directories").iter().filter_map(|it| it["revision"].as_i64()).max();
    let values = list("missing").iter().filter(|it| it.to_string().contains("the value")).count();
    Ok((revision.unwrap_or(0), values))
}

/// Damages a file of the first member; `older` is the same file at an earlier time.
fn damage(kind: &str, path: &Path, older: &Path) -> Result<()> {
    let used = fs::read(path)?.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
    match kind {
        "deleted" => fs::remove_file(path)?,
        "emptied" => fs::write(path, "")?,
        "cut" => fs::File::options().write(true).open(path)?.set_len(used / 2)?,
        "flipped" if path.metadata()?.len() > 0 => flip(path, used / 2)?,
        "older" if older.exists() => drop(fs::copy(older, path)?),
        _ => {}
    }
    Ok(())
}

fn starts_destroy_nothing(members: usize) -> Result<()> {
    let flags = [
        "--snapshot-count=40",
        "--snapshot-catchup-entries=5",
        "--heartbeat-interval=30",
        "--election-timeout=300",
    ];
    let mut cluster =
        Cluster::start_in_memory(&Program::kvd()?, members, &flags.map(str::to_owned))?;
    let (caller, folder) = (Caller::new(&cluster.endpoints())?, memory_folder()?);
    let live = Vec::from_iter(cluster.members().iter().map(|it| it.data_dir().to_owned()));
    let kept = |age: u64, member: usize| folder.path().join(format!("{age}-{member}"));
    for age in 0..2 {
        for number in 0..30 {
            caller.put(&format!("{age}/large{number}"), object(number))?;
            caller.put(&format!("{age}/small{number}"), noise(100))?;
        }
        cluster.endpoints().iter().try_for_each(|endpoint| forget_log(endpoint))?;
        caller.ensure_same_hashes()?;
        (0..members).try_for_each(|member| cluster.member(member).kill())?;
        (0..members).try_for_each(|member| copy(&live[member], &kept(age, member)))?;
        (0..members).try_for_each(|member| cluster.member(member).spawn())?;
        wait::ok("it serves", || caller.put("k", "v"))?;
    }
    let (mut failures, mut cases, mut refused) = (Vec::new(), 0, Vec::new());
    for file in files_below(&kept(1, 0))? {
        let name = file.strip_prefix(kept(1, 0))?;
        for kind in ["deleted", "emptied", "cut", "flipped", "older"] {
            let case = format!("{} {kind}", name.display());
            if settings::only().is_some_and(|only| !case.contains(&only)) {
                continue;
            }
            (0..members).try_for_each(|member| cluster.member(member).kill())?;
            (0..members).try_for_each(|member| copy(&kept(1, member), &live[member]))?;
            damage(kind, &live[0].join(name), &kept(0, 0).join(name))?;
            let before = salvaged(&live).context(case.clone())?;
            (1..members).try_for_each(|member| cluster.member(member).spawn())?;
            let mut serves = false;
            for _ in 0..3 {
                let member = cluster.member(0);
                member.spawn()?;
                let is_ready =
                    || member.log().iter().any(|it| it.contains("ready to serve client"));
                let settled = || Ok(member.has_ended() || is_ready());
                serves = wait::until("it serves or ends", settled).is_ok() && !member.has_ended();
                member.kill()?;
            }
            (1..members).try_for_each(|member| cluster.member(member).kill())?;
            let after = salvaged(&live).context(case.clone())?;
            if after.0 < before.0 || after.1 > before.1 {
                failures.push(format!("{case}: {before:?} before, {after:?} after"));
            }
            refused.extend((!serves).then_some(case));
            cases += 1;
        }
    }
    eprintln!("{members} members, {cases} cases; the member does not serve after {refused:#?}");
    ensure!(failures.is_empty() && cases > 0, "{failures:#?}");
    ensure!(members == 1 || refused.is_empty(), "a member with peers does not serve");
    Ok(())
}

#[test]
fn starts_of_a_single_member_destroy_nothing() -> Result<()> {
    starts_destroy_nothing(1)
}

#[test]
fn starts_of_one_of_three_members_destroy_nothing() -> Result<()> {
    starts_destroy_nothing(3)
}
