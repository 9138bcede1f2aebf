//! Every kind of damage to every file.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::{programs, settings, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::forget_log;
use kvd_tests::values::{files_below, noise, object};
use serde_json::Value;

/// Flags for a short log and quick elections.
pub(super) const QUICK: [&str; 4] = [
    "--snapshot-count=40",
    "--snapshot-catchup-entries=5",
    "--heartbeat-interval=30",
    "--election-timeout=300",
];

fn flip(path: &Path, at: u64) -> Result<()> {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, at)?;
    Ok(file.write_all_at(&[byte[0] ^ 1 << (at % 8)], at)?)
}

pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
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
    let mut cluster =
        Cluster::start_in_memory(&Program::kvd()?, members, &QUICK.map(str::to_owned))?;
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
