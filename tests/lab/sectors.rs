//! Sectors of 4 KiB that become zeros, other bytes or `EIO`, in every file of real members.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};
use kvd_client::{Op, Txn};
use kvd_cluster::disk::{Kind, LoopDisk};
use kvd_kit::cluster::{Cluster, Member, Program, memory_folder};
use kvd_kit::isolate::in_private_mounts;
use kvd_kit::{programs, settings, wait};
use kvd_storage::fs::{BadSector, SECTOR_BYTES};
use kvd_tests::auth::run_all;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::{forget_log, metric};
use kvd_tests::snapshot::restore;
use kvd_tests::values::{files_below, noise};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tempfile::TempDir;

use super::damage::{QUICK, copy};

const LEASES: usize = 20;

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

/// Makes marked sectors unreadable for the programs that it starts.
struct Device(TempDir);

impl Device {
    fn new() -> Result<Self> {
        let (folder, mut cc) = (tempfile::tempdir()?, programs::command("cc"));
        cc.args(["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror", "-o"]);
        cc.args([
            folder.path().join("lib.so"),
            programs::workspace().join("tests/lab/unreadable.c"),
        ]);
        ensure!(cc.status()?.success(), "the library does not compile");
        Ok(Self(folder))
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = programs::command(program);
        command.env("LD_PRELOAD", self.0.path().join("lib.so"));
        command
    }

    /// Stops all members, whose next starts use this device.
    fn attach(&self, cluster: &mut Cluster) -> Result<()> {
        each(cluster, |member| {
            member.set_program(self.command(&programs::kvd()?));
            member.terminate().map(drop)
        })
    }
}

fn each(cluster: &mut Cluster, mut step: impl FnMut(&mut Member) -> Result<()>) -> Result<()> {
    (0..cluster.members().len()).try_for_each(|at| step(cluster.member(at)))
}

/// The file and the offset of each sector below a directory, except for the ballast, which is never read.
fn sectors(dir: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let files = files_below(dir)?.into_iter().filter(|file| !file.ends_with("ballast"));
    let offsets = |file: &Path| (0..file.metadata().map_or(0, |it| it.len())).step_by(SECTOR_BYTES);
    Ok(files.flat_map(|file| offsets(&file).map(move |at| (file.clone(), at))).collect())
}

fn spoil(path: &Path, at: u64, kind: BadSector) -> std::io::Result<()> {
    let mut bytes = match kind {
        BadSector::Zeros => vec![0; SECTOR_BYTES],
        BadSector::Noise => noise(SECTOR_BYTES),
        BadSector::Unreadable => b"!BADSECT".repeat(SECTOR_BYTES / 8),
    };
    let file = fs::File::options().write(true).open(path)?;
    bytes.truncate(file.metadata()?.len().saturating_sub(at).try_into().unwrap_or(usize::MAX));
    file.write_all_at(&bytes, at)
}

fn put_all(caller: &Caller, values: &Values, lease: i64) -> Result<()> {
    for some in Vec::from_iter(values.clone()).chunks(100) {
        let puts = some.iter().cloned().map(|(key, value)| Op::put_with_lease(key, value, lease));
        caller.run(async |client| client.commit(puts.fold(Txn::new(), Txn::then)).await)?;
    }
    Ok(())
}

/// Writes 4,000 keys, with leases and a user. The log has only the last of them.
fn fill(cluster: &Cluster) -> Result<Values> {
    let (caller, mut all) = (Caller::new(&cluster.endpoints())?, Values::new());
    run_all(cluster, &["user add alice:a"])?;
    for batch in 0..LEASES {
        if batch == LEASES - 1 {
            run_all(cluster, &["defrag"])?;
            cluster.endpoints().iter().try_for_each(|endpoint| forget_log(endpoint))?;
        }
        let lease = caller.run(async |client| client.lease_grant(1_000_000, 0).await)?.id;
        let value = |at| {
            (format!("k{batch:02}{at:03}").into_bytes(), noise(if at == 0 { 3000 } else { 120 }))
        };
        let values = (0..200).map(value).collect();
        put_all(&caller, &values, lease)?;
        all.extend(values);
    }
    caller.ensure_same_hashes().map(|()| all)
}

/// Checks that a member has the leases, the user, and all values but those that it names as lost. Returns their keys.
fn check(endpoint: &str, expected: &Values) -> Result<Vec<Vec<u8>>> {
    let caller = Caller::new(&[endpoint.to_owned()])?;
    // A hash reads all values, and waits for their repair.
    wait::ok("it reads all values", || {
        Ok(caller.run(async |client| client.hash_kv(endpoint, 0).await)?)
    })?;
    let lost = caller.run(async |client| {
        ensure!(client.lease_leases().await?.leases.len() == LEASES, "leases are missing");
        ensure!(
            client.user_list(Default::default()).await?.users == ["alice"],
            "the user is missing"
        );
        let lost =
            Vec::from_iter(client.damage(false).await?.lost.iter().map(|it| it.key.to_vec()));
        client.commit(lost.iter().cloned().map(Op::delete).fold(Txn::new(), Txn::then)).await?;
        Ok(lost)
    })?;
    let (found, kept) =
        (caller.all(endpoint, "k")?.0, expected.iter().filter(|it| !lost.contains(it.0)));
    let found = found.iter().map(|kv| (&kv.key[..], &kv.value[..]));
    ensure!(found.eq(kept.map(|(key, value)| (&key[..], &value[..]))), "it has other values");
    Ok(lost)
}

fn each_sector(members: usize) -> Result<()> {
    let mut cluster =
        Cluster::start_in_memory(&Program::kvd()?, members, &QUICK.map(str::to_owned))?;
    let (values, device, folder) = (fill(&cluster)?, Device::new()?, memory_folder()?);
    device.attach(&mut cluster)?;
    each(&mut cluster, |it| copy(it.data_dir(), &folder.path().join(it.name())))?;
    let (live, kept) =
        (cluster.member(0).data_dir().to_owned(), folder.path().join(cluster.member(0).name()));
    let stride = settings::stride::<u64>() * SECTOR_BYTES as u64;
    let (mut failures, mut outcomes) = (Vec::new(), BTreeMap::<&str, usize>::new());
    for (file, at) in sectors(&kept)?.into_iter().filter(|(_, at)| at.is_multiple_of(stride)) {
        let (name, bytes) = (file.strip_prefix(&kept)?, fs::read(&file)?);
        let mut run = |kind| {
            each(&mut cluster, |it| {
                it.kill().and_then(|()| copy(&folder.path().join(it.name()), it.data_dir()))
            })?;
            spoil(&live.join(name), at, kind)?;
            each(&mut cluster, Member::spawn)?;
            if members == 1 && cluster.member(0).wait_ready().is_err() {
                return check_salvaged(&device, &live, &values).map(|()| "salvaged whole");
            }
            cluster.member(0).wait_ready()?;
            let lost = check(cluster.member(0).client_url(), &values)
                .with_context(|| cluster.member(0).tail())?;
            for value in lost.iter().map(|key| &values[key]) {
                // The other fields of its record take less than this.
                let (at, reach) = (usize::try_from(at)?, value.len() + 32);
                let near =
                    &bytes[at.saturating_sub(reach)..bytes.len().min(at + SECTOR_BYTES + reach)];
                ensure!(
                    members == 1 && near.windows(value.len()).any(|it| it == value),
                    "too much is lost"
                );
            }
            Ok(if lost.is_empty() { "served whole" } else { "served without its records" })
        };
        for kind in BadSector::ALL {
            let case = format!("{kind:?} at {at} of {}", name.display());
            match settings::only().is_none_or(|only| case.contains(&only)).then(|| run(kind)) {
                Some(Ok(outcome)) => *outcomes.entry(outcome).or_default() += 1,
                Some(Err(error)) => failures.push(format!("{case}: {error:#}")),
                None => {}
            }
        }
    }
    eprintln!("{members} members: {outcomes:?}");
    ensure!(failures.is_empty() && !outcomes.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

fn check_salvaged(device: &Device, data_dir: &Path, values: &Values) -> Result<()> {
    let (folder, kvctl) = (memory_folder()?, programs::kvctl()?);
    let file = folder.path().join("salvaged.db");
    let said =
        device.command(&kvctl).args(["salvage", "--output"]).args([&file, data_dir]).output()?;
    let place = restore(&kvctl, &file, folder.path(), &[]).with_context(|| format!("{said:?}"))?;
    check(&Cluster::start_at(&Program::kvd()?, vec![place], &[])?.endpoints()[0], values).map(drop)
}

#[test]
fn each_sector_of_a_single_member_costs_only_its_records() -> Result<()> {
    each_sector(1)
}

#[test]
fn each_sector_of_one_of_three_members_costs_nothing() -> Result<()> {
    each_sector(3)
}

/// Each round, which `KVD_RUNS` sets, adds 100 MB, half in small and half in large values, and ten sectors on each member.
fn random_sectors(is_stopped: bool) -> Result<()> {
    let flags = ["--quota-backend-bytes=8589934592", "--snapshot-catchup-entries=5"];
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &flags.map(str::to_owned))?;
    let (endpoints, caller, device) =
        (cluster.endpoints(), Caller::new(&cluster.endpoints())?, Device::new()?);
    let (rounds, mut random) = (settings::runs(2), StdRng::seed_from_u64(settings::seed()));
    for batch in 0..100 * rounds {
        let value =
            |at| (format!("{batch}/{at}").into_bytes(), noise(if at < 50 { 10_000 } else { 1000 }));
        put_all(&caller, &(0..550).map(value).collect(), 0)?;
    }
    caller.ensure_same_hashes()?;
    device.attach(&mut cluster)?;
    let start = |cluster: &mut Cluster| {
        each(cluster, Member::spawn).and_then(|()| each(cluster, |it| it.wait_ready()))
    };
    if !is_stopped {
        start(&mut cluster)?;
    }
    let is_done = AtomicBool::new(false);
    let write = || {
        let writer = Caller::new(&endpoints)?;
        while !is_stopped && !is_done.load(Ordering::Relaxed) {
            writer.put("load", noise(500))?;
        }
        Ok(())
    };
    let mut damage_and_read = || {
        for member in cluster.members() {
            let all = sectors(member.data_dir())?;
            for kind in (0..10 * rounds).zip(BadSector::ALL.iter().cycle()).map(|it| *it.1) {
                let (file, at) = all.choose(&mut random).context("it has no files")?;
                // A running member deletes files.
                spoil(file, *at, kind)
                    .or_else(|error| if file.exists() { Err(error) } else { Ok(()) })?;
            }
        }
        if is_stopped {
            start(&mut cluster)?;
        }
        for (batch, endpoint) in
            (0..100 * rounds).flat_map(|batch| endpoints.iter().map(move |it| (batch, it)))
        {
            ensure!(caller.all(endpoint, &format!("{batch}/"))?.0.len() == 550, "keys are missing");
        }
        Ok(())
    };
    let served = std::thread::scope(|scope| {
        let (writer, read) = (scope.spawn(write), damage_and_read());
        is_done.store(true, Ordering::Relaxed);
        read.and(writer.join().expect("the writer does not panic"))
    });
    served
        .with_context(|| Vec::from_iter(cluster.members().iter().map(Member::tail)).join("\n\n"))?;
    let repaired = endpoints.iter().map(|it| metric(it, "kvd_damage_repaired_blocks_total"));
    let repaired = repaired.collect::<Result<Vec<_>>>()?;
    eprintln!("{} MB; blocks repaired: {repaired:?}", 100 * rounds);
    ensure!(repaired.iter().flatten().sum::<u64>() >= 10 * rounds);
    caller.ensure_same_hashes()
}

#[test]
fn random_sectors_of_three_stopped_members_cost_nothing() -> Result<()> {
    random_sectors(true)
}

#[test]
fn random_sectors_of_three_members_under_load_fail_no_request() -> Result<()> {
    random_sectors(false)
}

/// btrfs answers with `EIO` for a sector whose checksum is wrong.
#[test]
fn flipped_bits_on_btrfs_are_repaired() -> Result<()> {
    in_private_mounts(&[Kind::Btrfs.maker()], || {
        let (disk, others) = (LoopDisk::new(Kind::Btrfs, 128 << 20)?, memory_folder()?);
        let folders = [disk.path(), others.path(), others.path()].map(Path::to_owned);
        let mut cluster = Cluster::start_in(
            &Program::kvd()?,
            &folders,
            &[QUICK[0], QUICK[1]].map(str::to_owned),
        )?;
        let values = fill(&cluster)?;
        cluster.member(0).terminate()?;
        disk.change_device(|image| {
            let (bytes, file) = (fs::read(image)?, fs::File::options().write(true).open(image)?);
            // A large and a small value in a file.
            let marks = [b"k03000", b"k05001"].map(|key| &values[&key[..]]);
            let used = (0..).step_by(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES));
            let used = used.filter(|(_, sector)| *sector != [0; SECTOR_BYTES]);
            for at in used.flat_map(|(at, _)| at..at + SECTOR_BYTES) {
                if marks.iter().any(|it| it[0] == bytes[at] && bytes[at..].starts_with(&it[..8])) {
                    file.write_all_at(&[bytes[at] ^ 1], at as u64)?;
                }
            }
            Ok(())
        })?;
        let member = cluster.member(0);
        ensure!(
            files_below(member.data_dir())?.iter().any(|it| fs::read(it).is_err()),
            "all can be read"
        );
        member.restart()?;
        ensure!(check(member.client_url(), &values)?.is_empty());
        ensure!(metric(member.client_url(), "kvd_damage_repaired_blocks_total")? >= Some(1));
        Ok(())
    })
}
