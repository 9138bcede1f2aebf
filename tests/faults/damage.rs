//! Damage costs only the damaged bytes, and `kvctl salvage` reads what is left. The simulator has all patterns of damage.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use kvd_client::{Compare, Op, Txn};
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::{programs, wait};
use kvd_tests::auth::{kvctl, run_all};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::{forget_log, metric};
use kvd_tests::snapshot::restore;
use kvd_tests::values::{files_below, flip_text, noise, object, state_dir};

/// A value that begins with its key's name in capitals.
fn marked(key: &str, noise_bytes: usize) -> Vec<u8> {
    [format!("<{}>", key.to_uppercase()).into_bytes(), noise(noise_bytes)].concat()
}

/// Stopped members whose states alone have `large0` to `large2` and `small0` to `small2`.
fn stopped(members: usize) -> Result<(Cluster, Caller)> {
    let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5"].map(str::to_owned);
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, members, &flags)?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("compressed", vec![0; 4000])?;
    for number in 0..3 {
        for (key, bytes) in [(format!("large{number}"), 4000), (format!("small{number}"), 10)] {
            caller.put(&key, marked(&key, bytes))?;
        }
    }
    cluster.endpoints().iter().try_for_each(|endpoint| forget_log(endpoint))?;
    caller.ensure_same_hashes()?;
    (0..members).try_for_each(|member| cluster.member(member).terminate().map(drop))?;
    Ok((cluster, caller))
}

fn directories(cluster: &Cluster) -> Vec<PathBuf> {
    cluster.members().iter().map(|member| member.data_dir().to_owned()).collect()
}

fn flip_in_state(data_dir: &Path, key: &str) -> Result<()> {
    flip_text(&state_dir(data_dir)?, &format!("<{}>", key.to_uppercase()))
}

fn start_all(cluster: &mut Cluster) -> Result<()> {
    (0..cluster.members().len()).try_for_each(|member| cluster.member(member).spawn())?;
    cluster.members().iter().try_for_each(|member| member.wait_ready())
}

/// The exit code and the output of `kvctl salvage`.
fn salvage(directories: &[PathBuf], output: Option<&Path>) -> Result<(Option<i32>, String)> {
    let mut command = programs::command(programs::kvctl()?);
    command
        .arg("salvage")
        .args(directories)
        .args(output.map(|it| format!("--output={}", it.display())));
    let output = command.output()?;
    Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

/// The keys with marks that a cluster restored from this file has.
fn keys_in(file: &Path) -> Result<Vec<String>> {
    let folder = memory_folder()?;
    let place = restore(&programs::kvctl()?, file, folder.path(), &[])?;
    let cluster = Cluster::start_at(&Program::kvd()?, vec![place], &[])?;
    let (kvs, _) = Caller::new(&cluster.endpoints())?.all(&cluster.endpoints()[0], "large")?;
    Ok(kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect())
}

#[test]
fn members_with_different_damage_complete_each_other() -> Result<()> {
    let (mut cluster, caller) = stopped(3)?;
    for (member, data_dir) in directories(&cluster).iter().enumerate() {
        flip_in_state(data_dir, &format!("large{member}"))?;
        flip_in_state(data_dir, &format!("large{}", (member + 1) % 3))?;
        flip_in_state(data_dir, "small0")?;
    }
    let (folder, before) = (memory_folder()?, pictures(&cluster)?);
    let file = folder.path().join("salvaged.db");
    let (code, said) = salvage(&directories(&cluster), Some(&file))?;
    ensure!(code == Some(0) && said.contains("key \"large2\" at revision"), "{said}");
    ensure!(pictures(&cluster)? == before, "salvage changed a directory");
    assert_eq!(keys_in(&file)?, ["large0", "large1", "large2"]);

    start_all(&mut cluster)?;
    for endpoint in cluster.endpoints() {
        assert_eq!(
            caller.all(&endpoint, "large")?.0.len() + caller.all(&endpoint, "small")?.0.len(),
            6
        );
        assert_eq!(metric(&endpoint, "kvd_damage_repaired_blocks_total")?, Some(2));
    }
    let (code, said) = salvage(&directories(&cluster), None)?;
    ensure!(code != Some(0) && said.contains("stop that member"), "{said}");
    caller.ensure_same_hashes()
}

fn pictures(cluster: &Cluster) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let files = directories(cluster).into_iter().map(|it| files_below(&it));
    let files = files.collect::<Result<Vec<_>>>()?.concat();
    files.into_iter().map(|path| Ok((path.clone(), fs::read(path)?))).collect()
}

#[test]
fn a_single_member_loses_only_the_damaged_value() -> Result<()> {
    let (mut cluster, caller) = stopped(1)?;
    // Also in the log's segments, where a purged entry may still lie.
    flip_text(&directories(&cluster)[0], "<LARGE1>")?;
    let folder = memory_folder()?;
    let file = folder.path().join("salvaged.db");
    let (code, said) = salvage(&directories(&cluster), Some(&file))?;
    ensure!(code == Some(1) && said.contains("missing: the value of key \"large1\""), "{said}");
    assert_eq!(keys_in(&file)?, ["large0", "large2"]);

    start_all(&mut cluster)?;
    let endpoints = cluster.endpoints();
    let save = format!("snapshot save {}/saved.db", folder.path().display());
    let ensure_fails = |command: &str, text: &str| {
        let (has_succeeded, said) = kvctl(&endpoints, command)?;
        ensure!(!has_succeeded && said.contains(text), "{command}: {said}");
        Ok(())
    };
    let lost = "the value of key \"large1\" at revision 5 is lost";
    for command in ["get large1", "get large --prefix", "del large1 --prev-kv", &save] {
        ensure_fails(command, lost)?;
    }
    ensure_fails("put large1 --ignore-value", lost)?;
    ensure_fails("watch large1 --rev=1", lost)?;
    ensure_fails("endpoint damage", "lost, 5, large1")?;
    ensure_fails("doctor", "no copy is left")?;
    cluster.member(0).kill()?;
    start_all(&mut cluster)?;
    ensure_fails("get large1", lost)?;
    run_all(&cluster, &["get large --prefix --keys-only", "get small2", "endpoint hashkv"])?;
    let revision = caller.put("large1", "new")?;
    ensure_fails("get large1 --rev=5", lost)?;
    run_all(&cluster, &[&format!("compact {revision}"), "endpoint damage", &save])
}

/// Changes two bytes of this text wherever it is stored, because a single bit is corrected.
fn overwrite_all(cluster: &Cluster, text: &[u8]) -> Result<()> {
    for (path, mut bytes) in pictures(cluster)?.into_iter().filter(|it| !it.0.ends_with("ballast"))
    {
        for at in 0..bytes.len() {
            if bytes[at] == text[0] && bytes[at..].starts_with(text) {
                bytes[at..at + 2].copy_from_slice(b"!?");
            }
        }
        fs::write(path, bytes)?;
    }
    Ok(())
}

#[test]
fn a_small_value_that_is_wrong_in_all_copies_costs_no_other() -> Result<()> {
    let (mut cluster, caller) = stopped(1)?;
    overwrite_all(&cluster, b"<SMALL2>")?;
    start_all(&mut cluster)?;
    let said = kvctl(&cluster.endpoints(), "get small2")?.1;
    ensure!(said.contains("is lost") && caller.get("small1")?.is_some(), "{said}");
    run_all(&cluster, &["endpoint hashkv"])?;
    assert_eq!(metric(&cluster.endpoints()[0], "kvd_damage_lost_values")?, Some(1));
    Ok(())
}

#[test]
fn a_snapshot_and_a_migration_can_leave_a_lost_value_out() -> Result<()> {
    let (mut cluster, caller) = stopped(1)?;
    ["<LARGE1>", "<LARGE2>"].iter().try_for_each(|it| flip_text(&directories(&cluster)[0], it))?;
    start_all(&mut cluster)?;
    caller.put("large2", "new")?;
    let (folder, endpoints) = (memory_folder()?, cluster.endpoints());
    for (command, keeps_key) in
        [("snapshot save --skip-lost", true), ("migrate save --delete-lost", false)]
    {
        let file = folder.path().join(keeps_key.to_string());
        let (has_succeeded, said) = kvctl(&endpoints, &format!("{command} {}", file.display()))?;
        ensure!(has_succeeded && said.contains("\"large1\" at revision 5 is lost"), "{said}");
        assert_eq!(keys_in(&file)?, ["large0", "large2"]);
        assert_eq!(kvctl(&endpoints, "get large1 --keys-only")?.1.contains("large1"), keeps_key);
    }
    Ok(())
}

#[test]
fn more_lost_values_than_fit_into_a_response_are_all_named() -> Result<()> {
    let (mut cluster, caller) = stopped(1)?;
    start_all(&mut cluster)?;
    for batch in 0..12 {
        let puts = (0..99).map(|at| Op::put(format!("many{batch}/{at}"), marked("many", 1000)));
        caller.run(async |client| client.commit(puts.fold(Txn::new(), Txn::then)).await)?;
    }
    forget_log(&cluster.endpoints()[0])?;
    cluster.member(0).terminate()?;
    overwrite_all(&cluster, b"<MANY>")?;
    start_all(&mut cluster)?;
    let folder = memory_folder()?;
    let save = format!("snapshot save --skip-lost {}/saved.db", folder.path().display());
    let (has_succeeded, said) = kvctl(&cluster.endpoints(), &save)?;
    ensure!(has_succeeded, "{said}");
    assert_eq!(said.matches("is lost").count(), 12 * 99);
    Ok(())
}

/// The others can send it no state before they have their value back.
#[test]
fn a_member_that_waits_for_a_state_offers_its_own_values() -> Result<()> {
    for lost in ["member/CURRENT", "member/wal"] {
        let (mut cluster, caller) = stopped(3)?;
        let directories = directories(&cluster);
        directories[..2].iter().try_for_each(|data_dir| flip_text(data_dir, "<LARGE0>"))?;
        let lost = directories[2].join(lost);
        fs::remove_file(&lost).or_else(|_| fs::remove_dir_all(&lost))?;
        start_all(&mut cluster)?;
        for endpoint in cluster.endpoints() {
            assert_eq!(
                wait::ok("it has the values", || caller.all(&endpoint, "large"))?.0.len(),
                3
            );
        }
    }
    Ok(())
}

/// The second start finds an empty state, which does not prove that the member lacks the value.
#[test]
fn a_state_that_an_earlier_start_set_aside_may_have_the_last_copy() -> Result<()> {
    let (mut cluster, caller) = stopped(3)?;
    let directories = directories(&cluster);
    directories[..2].iter().try_for_each(|data_dir| flip_text(data_dir, "<LARGE0>"))?;
    let state = state_dir(&directories[2])?;
    // As an older release leaves a state that it could not open.
    fs::write(state.join("OPENING"), "")?;
    fs::rename(&state, state.with_extension("broken-1"))?;
    let member = cluster.member(2);
    member.spawn()?;
    let waits = || Ok(member.log().iter().any(|line| line.contains("no usable checkpoint")));
    wait::until("it looks for a state", waits)?;
    member.kill()?;
    start_all(&mut cluster)?;
    for endpoint in cluster.endpoints() {
        assert_eq!(wait::ok("it has the values", || caller.all(&endpoint, "large"))?.0.len(), 3);
    }
    Ok(())
}

#[test]
fn salvage_reports_a_history_that_a_forced_cluster_lacks() -> Result<()> {
    let (mut cluster, _) = stopped(3)?;
    (1..3).try_for_each(|member| cluster.member(member).spawn())?;
    let two = Caller::new(&cluster.endpoints()[1..])?;
    wait::ok("two members accept a write", || two.put("later", "write"))?;
    (1..3).try_for_each(|member| cluster.member(member).terminate().map(drop))?;
    cluster.member(0).arguments_mut().push("--force-new-cluster".to_owned());
    cluster.member(0).restart()?;
    // Its term becomes higher than the other members' term.
    for _ in 0..3 {
        cluster.member(0).restart()?;
    }
    cluster.member(0).terminate()?;
    let (code, said) = salvage(&directories(&cluster), None)?;
    ensure!(code == Some(1) && said.contains("does not continue"), "{said}");
    Ok(())
}

/// A killed member whose log compares the damaged `large1` with its own value or another, and then puts `large9`.
fn with_comparison(is_equal: bool) -> Result<(Cluster, Caller)> {
    let (mut cluster, caller) = stopped(1)?;
    start_all(&mut cluster)?;
    let value = caller.get("large1")?.context("the key is there")?.value;
    // The member has cached the value.
    flip_text(&directories(&cluster)[0], "<LARGE1>")?;
    let compare = Compare::value("large1").equals(if is_equal { value } else { "other".into() });
    let txn = Txn::new().when(compare).then(Op::put("large1", "new"));
    caller.run(async |client| client.commit(txn).await)?;
    (0..2).try_for_each(|_| caller.put("large9", "later").map(drop))?;
    cluster.member(0).kill()?;
    Ok((cluster, caller))
}

#[test]
fn a_compared_value_is_a_copy_too() -> Result<()> {
    let (mut cluster, caller) = with_comparison(true)?;
    start_all(&mut cluster)?;
    ensure!(
        caller.get("large1")?.is_some_and(|it| it.value == "new")
            && caller.get("large9")?.is_some()
    );
    Ok(())
}

#[test]
fn an_entry_that_needs_a_lost_value_costs_no_later_write() -> Result<()> {
    let (mut cluster, _) = with_comparison(false)?;
    cluster.member(0).spawn()?;
    let health = || kvd_tests::http::ask(&cluster.endpoints()[0], "GET", "/health", "");
    wait::until("it says why it waits", || {
        Ok(health().is_ok_and(|it| it.body.contains("--skip-entries")))
    })?;
    cluster.member(0).kill()?;
    let (folder, mut arguments) = (memory_folder()?, directories(&cluster));
    let (file, (_, said)) = (folder.path().join("salvaged.db"), salvage(&arguments, None)?);
    ensure!(said.contains("--skip-entries keeps"), "{said}");
    arguments.push("--skip-entries".into());
    let (code, said) = salvage(&arguments, Some(&file))?;
    ensure!(code == Some(1) && said.contains("which need a lost value"), "{said}");
    assert_eq!(keys_in(&file)?, ["large0", "large2", "large9"]);
    Ok(())
}

#[test]
fn zeros_at_the_start_of_the_newest_segment_cost_no_later_entry() -> Result<()> {
    let (mut cluster, caller) = stopped(1)?;
    cluster.member(0).arguments_mut().retain(|flag| !flag.starts_with("--snapshot-count"));
    start_all(&mut cluster)?;
    let mut arguments = directories(&cluster);
    // The last of them begins a segment.
    (0..3).try_for_each(|_| caller.put("filler", noise(150_000)).map(drop))?;
    caller.put("large9", "<LARGE9>")?;
    cluster.member(0).kill()?;
    for path in super::start::segments(&arguments[0])? {
        let mut bytes = fs::read(&path)?;
        if memchr::memmem::find(&bytes, b"<LARGE9>").is_some() {
            bytes[..4096].fill(0);
            fs::write(path, bytes)?;
        }
    }
    ensure!(cluster.member(0).restart().is_err(), "it serves without acknowledged writes");
    let folder = memory_folder()?;
    let file = folder.path().join("salvaged.db");
    arguments.push("--skip-entries".into());
    let (code, said) = salvage(&arguments, Some(&file))?;
    ensure!(code == Some(1) && said.contains("which cannot be read"), "{said}");
    assert_eq!(keys_in(&file)?, ["large0", "large1", "large2", "large9"]);
    Ok(())
}

#[test]
fn the_log_is_a_copy_too() -> Result<()> {
    let (mut cluster, caller) = stopped(1)?;
    start_all(&mut cluster)?;
    let value = marked("recent", 4000);
    caller.put("recent", value.clone())?;
    cluster.member(0).terminate()?;
    flip_in_state(&directories(&cluster)[0], "recent")?;
    start_all(&mut cluster)?;
    ensure!(caller.get("recent")?.context("the key is there")?.value == value);
    Ok(())
}

#[test]
fn logs_with_different_holes_complete_each_other() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    // The last write puts a whole frame after the others.
    for key in ["large0", "large1", "large2", "last"] {
        caller.put(key, marked(key, 0).repeat(2))?;
        caller.ensure_same_hashes()?;
    }
    (0..3).try_for_each(|member| cluster.member(member).kill())?;
    for (member, data_dir) in directories(&cluster).iter().enumerate() {
        flip_text(&data_dir.join("member/wal"), &format!("<LARGE{member}>"))?;
        flip_text(&data_dir.join("member/wal"), &format!("<LARGE{}>", (member + 1) % 3))?;
    }
    let folder = memory_folder()?;
    let (code, said) = salvage(&directories(&cluster)[..2], None)?;
    ensure!(code == Some(1) && said.contains("missing: log entries"), "{said}");
    let file = folder.path().join("salvaged.db");
    assert_eq!(salvage(&directories(&cluster), Some(&file))?.0, Some(0));
    assert_eq!(keys_in(&file)?, ["large0", "large1", "large2"]);

    (0..2).try_for_each(|member| cluster.member(member).spawn())?;
    cluster.members()[0].wait_log("no member that responds has entry")?;
    cluster.member(2).spawn()?;
    for member in cluster.members() {
        member.wait_log("the log is whole again")?;
        wait::until("it serves", || Ok(caller.all(member.client_url(), "large").is_ok()))?;
        assert_eq!(caller.all(member.client_url(), "large")?.0.len(), 3);
    }
    caller.ensure_same_hashes()
}

#[test]
fn files_that_are_deleted_under_a_running_member_come_back() -> Result<()> {
    let (mut cluster, caller) = stopped(1)?;
    start_all(&mut cluster)?;
    let data_dir = directories(&cluster).remove(0);
    let is_hit = |path: &PathBuf| {
        let name = path.to_string_lossy();
        name.contains("/values/")
            || [".seg", "/db", "CURRENT", "member/FORMAT"].iter().any(|it| name.ends_with(it))
    };
    files_below(&data_dir)?.into_iter().filter(is_hit).try_for_each(fs::remove_file)?;
    caller.put("after", "the deletion")?;
    cluster.members()[0].wait_log("freed disk space")?;
    caller.put("last", "write")?;
    cluster.member(0).kill()?;
    start_all(&mut cluster)?;
    assert_eq!(caller.all(&cluster.endpoints()[0], "large")?.0.len(), 3);
    ensure!(caller.get("after")?.is_some() && caller.get("last")?.is_some(), "a write is lost");
    Ok(())
}

#[test]
fn a_deleted_secret_leaves_the_state_with_a_defragmentation() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let (caller, endpoint) = (Caller::new(&cluster.endpoints())?, cluster.endpoints().remove(0));
    let data_dir = directories(&cluster).remove(0);
    let secret = "the old password";
    let has_secret = || {
        let has_it = |path| {
            fs::read(path).is_ok_and(|it| memchr::memmem::find(&it, secret.as_bytes()).is_some())
        };
        anyhow::Ok(files_below(&state_dir(&data_dir)?)?.into_iter().any(has_it))
    };
    for number in 0..20 {
        caller.put("old", [secret.as_bytes(), &object(5 * number)].concat())?;
    }
    caller.put("small", secret)?;
    for number in 0..500 {
        caller.put(&format!("new{number}"), object(5 * number))?;
    }
    run_all(&cluster, &["defrag", "del old", "del small"])?;
    ensure!(has_secret()?, "the state never had it");
    run_all(&cluster, &[&format!("compact {}", caller.put("last", "")?), "defrag"])?;
    ensure!(!has_secret()?, "the state still has it");
    let bytes = kvd_tests::values::file_bytes(&kvd_tests::values::value_files(&data_dir)?)?;
    ensure!(bytes < 500 * 400, "values take {bytes} bytes without their dictionary");
    cluster.member(0).kill()?;
    start_all(&mut cluster)?;
    ensure!(caller.all(&endpoint, "new")?.0.iter().all(|kv| kv.value.len() == object(0).len()));
    Ok(())
}

#[test]
fn salvage_joins_no_two_histories() -> Result<()> {
    for (is_copy, evidence) in [(false, "founded or restored twice"), (true, "their log entry")] {
        let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
        let (caller, folder) = (Caller::new(&cluster.endpoints())?, memory_folder()?);
        let [copy, other, file] = ["copy", "other", "file"].map(|name| folder.path().join(name));
        let (live, member) = (directories(&cluster).remove(0), cluster.member(0));
        member.terminate()?;
        ensure!(programs::command("cp").arg("-a").args([&live, &copy]).status()?.success());
        member.restart()?;
        caller.put("discarded", "write")?;
        member.terminate()?;
        let (code, said) = salvage(&[live.clone(), copy.clone()], None)?;
        ensure!(code == Some(0), "an old copy is of the same history: {said}");

        fs::rename(&live, &other)?;
        if is_copy {
            fs::rename(&copy, &live)?;
        }
        member.restart()?;
        (0..9).try_for_each(|_| caller.put("real", "write").map(drop))?;
        member.terminate()?;
        let (code, said) = salvage(&[live, other], Some(&file))?;
        ensure!(code == Some(1) && said.contains(evidence) && !file.exists(), "{said}");
    }
    Ok(())
}
