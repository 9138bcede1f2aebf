//! Starts that must be refused: one line gives the cause and the remedy, the exit code is not 0, and no existing data
//! is destroyed. If other members can repair the problem, the member recovers.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::{forget_log, write_until};
use kvd_tests::fault::refusal::{Refusal, picture};
use kvd_tests::values::noise;

/// A user without rights.
const NOBODY: u32 = 65534;

/// A cluster of one member with some data.
pub(crate) fn one() -> anyhow::Result<Cluster> {
    one_with(&["--snapshot-count=10", "--snapshot-catchup-entries=5"])
}

fn one_with(flags: &[&str]) -> anyhow::Result<Cluster> {
    let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let cluster = Cluster::start(&Program::kvd()?, 1, &flags)?;
    let caller = Caller::new(&cluster.endpoints())?;
    for number in 0..50 {
        caller.put(&format!("k{number}"), noise(5_000))?;
    }
    Ok(cluster)
}

/// Restarts member 0 with some flags replaced; it must be refused.
pub(crate) fn start_again(cluster: &Cluster, replaced: &[(&str, &str)]) -> anyhow::Result<Refusal> {
    let member = &cluster.members()[0];
    let mut arguments = member.arguments().to_vec();
    for (flag, value) in replaced {
        let begin = format!("--{flag}=");
        let given = arguments.iter_mut().find(|argument| argument.starts_with(&begin));
        *given.context("a flag that is given")? = format!("{begin}{value}");
    }
    Refusal::of(Program::kvd()?.path(), &arguments, None)
}

/// Replaces the value of a flag.
pub(crate) fn set(arguments: &mut [String], flag: &str, value: &str) {
    let begin = format!("--{flag}=");
    for argument in arguments.iter_mut().filter(|argument| argument.starts_with(&begin)) {
        *argument = format!("{begin}{value}");
    }
}

/// The value of a flag that member 0 was started with.
fn flag(cluster: &Cluster, name: &str) -> anyhow::Result<String> {
    let begin = format!("--{name}=");
    let mut arguments = cluster.members()[0].arguments().iter();
    let given = arguments.find_map(|argument| argument.strip_prefix(&begin));
    Ok(given.context("a flag that is given")?.to_owned())
}

/// Kills member 0 and damages something. The start must be refused with these texts and change nothing, and undoing the
/// damage must bring everything back.
fn refuses(
    damage: impl FnOnce(&Path) -> anyhow::Result<Option<Undo>>,
    texts: &[&str],
) -> anyhow::Result<()> {
    let mut cluster = one()?;
    cluster.member(0).kill()?;
    let data_dir = cluster.members()[0].data_dir().to_owned();
    let undo = damage(&data_dir)?;
    let before = picture(&data_dir)?;
    start_again(&cluster, &[])?.ensure_says(texts)?;
    let after = picture(&data_dir)?;
    let lost: Vec<_> =
        before.iter().filter(|(path, file)| after.get(*path) != Some(file)).collect();
    let lost: Vec<_> = lost.into_iter().filter(|(path, _)| !is_of_sled(path)).collect();
    ensure!(lost.is_empty(), "a refused start changed {lost:?}");
    // The second refusal is the same as the first, so nothing was changed in between.
    start_again(&cluster, &[])?.ensure_says(texts)?;
    if let Some(undo) = undo {
        undo()?;
        cluster.member(0).restart()?;
        let kv = Caller::new(&cluster.endpoints())?.get("k49")?;
        ensure!(kv.is_some_and(|kv| kv.value.len() == 5_000), "not everything came back");
    }
    Ok(())
}

/// sled reorganises its files whenever it opens them, so their content is checked by reading it.
fn is_of_sled(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str().to_string_lossy().starts_with("state-"))
}

/// The segment with the last frame of a log that has reused none, and the offset of that frame's last byte that is not zero.
pub(crate) fn log_end(data_dir: &Path) -> anyhow::Result<(PathBuf, u64)> {
    let last = |path: PathBuf| {
        let end = fs::read(&path).ok()?.iter().rposition(|byte| *byte != 0)?;
        Some((path, end as u64))
    };
    segments(data_dir)?.into_iter().rev().find_map(last).context("the log is empty")
}

pub(crate) type Undo = Box<dyn FnOnce() -> anyhow::Result<()>>;

/// Flips one bit of a file; undo flips it back.
pub(crate) fn flip(path: PathBuf, byte: u64, bit: u8) -> anyhow::Result<Option<Undo>> {
    let toggle = move || -> anyhow::Result<()> {
        let file = fs::File::options().read(true).write(true).open(&path)?;
        let mut one = [0];
        file.read_exact_at(&mut one, byte)?;
        one[0] ^= 1 << bit;
        file.write_all_at(&one, byte)?;
        Ok(file.sync_all()?)
    };
    toggle()?;
    Ok(Some(Box::new(toggle)))
}

/// During a restart, the old process may still be ending; the new one waits for it.
#[test]
fn one_directory_serves_one_process_at_a_time() -> anyhow::Result<()> {
    let mut cluster = one()?;
    let mut arguments = cluster.members()[0].arguments().to_vec();
    for flag in ["listen-client-urls", "listen-peer-urls"] {
        set(&mut arguments, flag, "http://127.0.0.1:0");
    }
    let mut command = Command::new(Program::kvd()?.path());
    let mut second = command.args(&arguments).stderr(Stdio::piped()).spawn()?;
    let lines = BufReader::new(second.stderr.take().context("a pipe was asked for")?).lines();
    let mut said = Vec::new();
    for line in lines {
        let line = line?;
        if line.contains("another process holds") {
            ensure!(line.contains("--data-dir"), "{line}");
            let first = Caller::new(&cluster.endpoints())?.get("k1")?;
            ensure!(first.is_some(), "the first one suffered");
            cluster.member(0).kill()?;
        }
        said.push(line);
        if said.iter().any(|line| line.contains("ready to serve")) {
            break;
        }
    }
    second.kill()?;
    second.wait()?;
    let all = said.join("\n");
    ensure!(all.contains("another process holds") && all.contains("ready to serve"), "{all}");
    Ok(())
}

/// The folder of `--wal-dir` belongs to one member, like its data directory.
#[test]
fn another_members_log_is_refused() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let logs = ["a", "b"].map(|name| folder.path().join(name).display().to_string());
    let [mut a, mut b] = [
        one_with(&[&format!("--wal-dir={}", logs[0])])?,
        one_with(&[&format!("--wal-dir={}", logs[1])])?,
    ];
    let data = [&a, &b].map(|cluster| cluster.members()[0].data_dir().display().to_string());
    b.member(0).kill()?;
    let copied = start_again(&b, &[("wal-dir", &logs[0])])?;
    copied.ensure_says(&["another process holds", &logs[0], &data[1]])?;
    a.member(0).kill()?;
    let before = picture(folder.path())?;
    start_again(&b, &[("wal-dir", &logs[0])])?.ensure_says(&[&logs[0], &data[1], "--wal-dir"])?;
    start_again(&a, &[("wal-dir", &logs[1])])?.ensure_says(&[&logs[1], &data[0], "--wal-dir"])?;
    ensure!(picture(folder.path())? == before, "a refused start changed a log");
    for mut cluster in [a, b] {
        cluster.member(0).restart()?;
        ensure!(Caller::new(&cluster.endpoints())?.get("k49")?.is_some(), "something is gone");
    }
    Ok(())
}

#[test]
fn a_taken_port_is_named() -> anyhow::Result<()> {
    let cluster = one()?;
    let holder = TcpListener::bind("127.0.0.1:0")?;
    let taken = holder.local_addr()?;
    let url = format!("http://{taken}");
    let fresh = tempfile::tempdir()?;
    let data_dir = fresh.path().join("m0").display().to_string();
    let client = [("listen-client-urls", url.as_str()), ("data-dir", &data_dir)];
    start_again(&cluster, &client)?.ensure_says(&[&taken.to_string(), "in use"])?;
    ensure!(!Path::new(&data_dir).exists(), "a taken port left a data directory behind");
    let peer = [
        ("listen-client-urls", "http://127.0.0.1:0"),
        ("listen-peer-urls", url.as_str()),
        ("data-dir", &data_dir),
    ];
    start_again(&cluster, &peer)?.ensure_says(&[&taken.to_string(), "in use"])?;
    drop(holder);
    Ok(())
}

/// As in etcd, flags that start with `--initial-` only matter for a new member; one with data ignores them.
#[test]
fn a_restart_ignores_how_the_cluster_began() -> anyhow::Result<()> {
    let mut cluster = one()?;
    let right = cluster.members()[0].arguments().to_vec();
    let later = format!("{},m1=http://127.0.0.1:1", flag(&cluster, "initial-cluster")?);
    let changes = [
        ("initial-cluster", later.as_str()),
        ("initial-cluster", "nonsense"),
        ("initial-cluster-token", "another"),
        ("initial-cluster-state", "existing"),
        ("initial-advertise-peer-urls", "http://127.0.0.1:1"),
    ];
    for (name, value) in changes {
        cluster.member(0).kill()?;
        let mut arguments = right.clone();
        arguments.retain(|argument| !argument.starts_with(&format!("--{name}=")));
        arguments.push(format!("--{name}={value}"));
        *cluster.member(0).arguments_mut() = arguments;
        cluster.member(0).restart().with_context(|| format!("--{name}={value}"))?;
    }
    cluster.member(0).kill()?;
    cluster.member(0).arguments_mut().retain(|argument| !argument.starts_with("--initial-"));
    cluster.member(0).restart()?;
    ensure!(Caller::new(&cluster.endpoints())?.get("k49")?.is_some(), "something is gone");
    Ok(())
}

#[test]
fn a_member_must_be_in_its_own_initial_cluster() -> anyhow::Result<()> {
    let cluster = one()?;
    let fresh = tempfile::tempdir()?;
    let data_dir = fresh.path().join("m0").display().to_string();
    let flags = [
        ("initial-cluster", "else=http://127.0.0.1:2380"),
        ("listen-client-urls", "http://127.0.0.1:0"),
        ("listen-peer-urls", "http://127.0.0.1:0"),
        ("data-dir", &data_dir),
    ];
    start_again(&cluster, &flags)?.ensure_says(&[
        // etcd's own text.
        "couldn't find local name \"m0\" in the initial cluster configuration",
    ])
}

#[test]
fn an_unreadable_directory_is_refused() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755))?;
    // Other users may not have access to the folder of the binary.
    let program = folder.path().join("kvd");
    // If this process wrote the copy, a child of another test could inherit the open file, and it could not be started.
    let copied = Command::new("cp").arg(Program::kvd()?.path()).arg(&program).status()?;
    ensure!(copied.success(), "kvd was not copied");
    let data_dir = folder.path().join("m0");
    fs::create_dir(&data_dir)?;
    fs::set_permissions(&data_dir, fs::Permissions::from_mode(0o000))?;
    let arguments = [
        format!("--data-dir={}", data_dir.display()),
        "--listen-client-urls=http://127.0.0.1:0".to_owned(),
        "--advertise-client-urls=http://127.0.0.1:0".to_owned(),
        "--listen-peer-urls=http://127.0.0.1:0".to_owned(),
    ];
    // Root can read it all the same.
    let user = fs::read_dir(&data_dir).is_ok().then_some(NOBODY);
    let refusal = Refusal::of(&program, &arguments, user)?;
    fs::set_permissions(&data_dir, fs::Permissions::from_mode(0o700))?;
    refusal.ensure_says(&["no permission", "m0", "owner"])
}

/// A member with an emptied disk must not vote under its old id, because it forgot what it acknowledged.
#[test]
fn an_emptied_disk_is_refused_while_peers_know_it() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "v")?;
    cluster.member(0).kill()?;
    let data_dir = cluster.members()[0].data_dir().to_owned();
    let aside = data_dir.with_extension("aside");
    fs::rename(&data_dir, &aside)?;
    let texts = ["has already been bootstrapped", "remove the member"];
    start_again(&cluster, &[])?.ensure_says(&texts)?;
    // Again, because the first attempt created the directory, so it is no longer empty.
    start_again(&cluster, &[])?.ensure_says(&texts)?;
    fs::remove_dir_all(&data_dir)?;
    fs::rename(&aside, &data_dir)?;
    cluster.member(0).restart()?;
    ensure!(Caller::new(&cluster.endpoints()[..1])?.get("k")?.is_some(), "not back");
    Ok(())
}

#[test]
fn a_directory_of_etcd_is_refused() -> anyhow::Result<()> {
    let mut cluster = one()?;
    cluster.member(0).kill()?;
    let folder = tempfile::tempdir()?;
    fs::create_dir_all(folder.path().join("member/wal"))?;
    fs::create_dir_all(folder.path().join("member/snap"))?;
    fs::write(folder.path().join("member/snap/db"), b"bolt")?;
    fs::write(folder.path().join("member/wal/0000000000000000-0000000000000000.wal"), b"wal")?;
    let before = picture(folder.path())?;
    let data_dir = folder.path().display().to_string();
    start_again(&cluster, &[("data-dir", &data_dir)])?
        .ensure_says(&["holds etcd data", "--data-dir"])?;
    let after = picture(folder.path())?;
    ensure!(before.iter().all(|(path, file)| after.get(path) == Some(file)), "etcd's data changed");
    Ok(())
}

#[test]
fn the_loss_of_both_copies_of_format_is_refused() -> anyhow::Result<()> {
    let damage = |data_dir: &Path| {
        fs::remove_file(data_dir.join("member/FORMAT.copy"))?;
        flip(data_dir.join("member/FORMAT"), 30, 2)
    };
    refuses(damage, &["is damaged", "FORMAT", "restore"])
}

/// The log is short, so the state is the only copy.
#[test]
fn no_small_file_is_needed() -> anyhow::Result<()> {
    let mut cluster = one()?;
    forget_log(cluster.members()[0].client_url())?;
    let member = cluster.members()[0].data_dir().join("member");
    let first = fs::read(member.join("CURRENT"))?;
    let damages: [&dyn Fn(PathBuf) -> anyhow::Result<()>; 4] = [
        &|path| Ok(fs::remove_file(path)?),
        &|path| Ok(fs::write(path, "")?),
        &|path| Ok(fs::write(path, &first)?),
        &|path| flip(path, 6, 7).map(drop),
    ];
    for name in ["CURRENT", "FORMAT", "FORMAT.copy", "wal/FORMAT", "COMMITTED"] {
        for (number, damage) in damages.iter().enumerate() {
            cluster.member(0).kill()?;
            let state = fs::read_to_string(member.join("CURRENT"))?;
            let state = member.join(state.lines().next().context("CURRENT is empty")?);
            damage(if name == "COMMITTED" { &state } else { &member }.join(name))?;
            cluster.member(0).restart().with_context(|| format!("damage {number} of {name}"))?;
            ensure!(Caller::new(&cluster.endpoints())?.get("k0")?.is_some(), "{name} was needed");
        }
    }
    Ok(())
}

/// A flipped bit in the last frame must be reported, not cut off like a torn write.
#[test]
fn a_flipped_bit_at_the_end_of_the_log_is_refused_without_peers() -> anyhow::Result<()> {
    let damage = |data_dir: &Path| log_end(data_dir).and_then(|(path, end)| flip(path, end, 3));
    refuses(damage, &["log", "damaged", "salvage", "restore"])
}

#[test]
fn a_deleted_log_is_refused_without_peers() -> anyhow::Result<()> {
    let damage = |data_dir: &Path| {
        let (wal, aside) = (data_dir.join("member/wal"), data_dir.join("aside"));
        fs::rename(&wal, &aside)?;
        let undo: Undo = Box::new(move || {
            if wal.exists() {
                fs::remove_dir_all(&wal)?;
            }
            Ok(fs::rename(aside, wal)?)
        });
        Ok(Some(undo))
    };
    refuses(damage, &["log", "missing", "restore"])
}

#[test]
fn a_broken_state_without_peers_is_refused() -> anyhow::Result<()> {
    let mut cluster = one()?;
    forget_log(cluster.members()[0].client_url())?;
    cluster.member(0).kill()?;
    damage_states(cluster.members()[0].data_dir())?;
    let texts = ["checkpoint", "no peer", "restore"];
    start_again(&cluster, &[])?.ensure_says(&texts)?;
    start_again(&cluster, &[])?.ensure_says(&texts)?;
    let kept = fs::read_dir(cluster.members()[0].data_dir().join("member"))?
        .filter_map(Result::ok)
        .any(|entry| entry.file_name().to_string_lossy().contains("broken"));
    ensure!(kept, "the broken state was not kept for an examination");
    Ok(())
}

/// A log that was never purged is enough to rebuild the state.
#[test]
fn a_broken_state_is_made_anew_from_a_whole_log() -> anyhow::Result<()> {
    let mut cluster = one_with(&["--snapshot-count=10"])?;
    write_until(cluster.members()[0].client_url(), "kvd_checkpoint_index")?;
    cluster.member(0).kill()?;
    damage_states(cluster.members()[0].data_dir())?;
    cluster.member(0).restart()?;
    cluster.members()[0].wait_log("broken checkpoints are set aside")?;
    let kv = Caller::new(&cluster.endpoints())?.get("k49")?;
    ensure!(kv.is_some_and(|kv| kv.value.len() == 5_000), "not everything came back");
    Ok(())
}

/// With a running peer, the member fetches the state and serves again.
#[test]
fn a_broken_state_heals_from_a_peer() -> anyhow::Result<()> {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=5"].map(str::to_owned);
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &flags)?;
    let caller = Caller::new(&cluster.endpoints())?;
    for number in 0..50 {
        caller.put(&format!("k{number}"), noise(5_000))?;
    }
    forget_log(cluster.members()[1].client_url())?;
    cluster.member(1).kill()?;
    damage_states(cluster.members()[1].data_dir())?;
    cluster.member(1).restart()?;
    cluster.members()[1].wait_log("fetching the state from a peer")?;
    let kv = Caller::new(&cluster.endpoints()[1..2])?.get("k49")?;
    ensure!(kv.is_some_and(|kv| kv.value.len() == 5_000), "not healed");
    caller.put("after", "healing")?;
    caller.ensure_same_hashes()
}

/// Overwrites a few bytes in each page of each state, and empties its mirror.
pub(crate) fn damage_states(data_dir: &Path) -> anyhow::Result<()> {
    let mut damaged = 0;
    for entry in fs::read_dir(data_dir.join("member"))? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with("state-") {
            continue;
        }
        let file = fs::File::options().write(true).open(entry.path().join("db"))?;
        for at in (512..file.metadata()?.len()).step_by(4096) {
            file.write_all_at(&[0xa5; 64], at)?;
        }
        file.sync_all()?;
        fs::write(entry.path().join("mirror"), "")?;
        damaged += 1;
    }
    ensure!(damaged > 0, "there is no state to damage");
    Ok(())
}

/// From the oldest to the newest.
pub(crate) fn segments(data_dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut names: Vec<PathBuf> = fs::read_dir(data_dir.join("member/wal"))?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    names.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    names.sort();
    Ok(names)
}
