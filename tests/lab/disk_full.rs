//! A full disk: requests that need space are refused, all others work, and service resumes by itself once there is
//! space again.

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use kvd_cluster::disk::{Filler, Kind, LoopDisk};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::isolate::in_private_mounts;
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Load, Shape};
use kvd_tests::fault::refusal::Refusal;
use kvd_tests::fault::steady;
use kvd_tests::operator::Operator;
use tonic::{Code, Status};

/// Space for the preallocated log and the reserve, and little more.
const DISK_BYTES: u64 = 700 << 20;

#[test]
fn a_single_member_refuses_what_grows_and_resumes() -> anyhow::Result<()> {
    in_private_mounts(&["mkfs.ext4"], || {
        let disk = LoopDisk::new(Kind::Ext4, DISK_BYTES)?;
        let mut cluster = Cluster::start_in(&Program::kvd()?, &[disk.path().to_owned()], &[])?;
        let endpoint = cluster.endpoints()[0].clone();
        let caller = Caller::new(&cluster.endpoints())?;
        for number in 0..20 {
            caller.put(&format!("k{number:02}"), vec![b'v'; 1000])?;
        }
        disk.fill()?;
        ensure_no_space(&until_refused(&caller, &endpoint)?)?;
        ensure_no_space(&refused(caller.raw_put(&endpoint, "k00", b"x".to_vec()))?)?;
        ensure!(caller.raw_get(&endpoint, "k01", false)?.kvs.len() == 1, "no reads on a full disk");
        ensure!(caller.raw_delete(&endpoint, "k01")? == 1, "no deletes on a full disk");
        // The reserve has enough space for a start.
        cluster.member(0).kill()?;
        cluster.member(0).restart()?;
        ensure!(caller.get("k02")?.is_some(), "a write before the full disk was lost");
        ensure_no_space(&until_refused(&caller, &endpoint)?)?;
        // Without any free space it cannot start, and says so; acknowledged writes are not lost.
        cluster.member(0).kill()?;
        let filler = disk.fill()?;
        let arguments = cluster.members()[0].arguments().to_vec();
        Refusal::of(Program::kvd()?.path(), &arguments, None)?
            .ensure_says(&["no space left", "free some space"])?;
        filler.remove()?;
        cluster.member(0).restart()?;
        ensure!(caller.get("k02")?.is_some(), "a write before the full disk was lost");
        ensure!(caller.get("k01")?.is_none(), "a delete on a full disk was lost");
        resumes(disk.fill()?, &caller, &endpoint)
    })
}

#[test]
fn the_doctors_commands_empty_a_disk_that_is_full_of_history() -> anyhow::Result<()> {
    in_private_mounts(&["mkfs.ext4"], || {
        let disk = LoopDisk::new(Kind::Ext4, DISK_BYTES)?;
        let cluster = Cluster::start_in(&Program::kvd()?, &[disk.path().to_owned()], &[])?;
        let operator = Operator::new(&cluster.endpoints())?;
        operator.write_data()?;
        operator.run("while head -c 1000000 /dev/urandom | kvctl put large; do :; done")?;
        for command in operator.remedy("is nearly full", "kvctl")? {
            operator.insist(&command)?;
        }
        operator.ensure_data()?;
        operator.until_sound(&[])
    })
}

/// One full follower stops nothing; a full leader hands over, and sends its clients to the others.
#[test]
fn one_full_member_of_three() -> anyhow::Result<()> {
    in_private_mounts(&["mkfs.ext4"], || {
        let disks = [0; 3].map(|_| LoopDisk::new(Kind::Ext4, DISK_BYTES));
        let disks = disks.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        let folders: Vec<PathBuf> = disks.iter().map(|disk| disk.path().to_owned()).collect();
        let cluster = Cluster::start_in(&Program::kvd()?, &folders, &steady())?;
        let endpoints = cluster.endpoints();
        let caller = Caller::new(&endpoints)?;
        let shape =
            |prefix: &str| Shape { prefix: prefix.to_owned(), writers: 8, value_bytes: 500 };

        // A follower.
        let full = (caller.leader()? + 1) % 3;
        let filler = disks[full].fill()?;
        let healthy = without(&endpoints, full);
        let load = Load::start(&healthy, shape("f"))?;
        load.wait_acknowledged(500)?;
        let mut ledger = load.stop()?;
        ensure!(ledger.unknown() == 0, "a full follower disturbs: {} unknown", ledger.unknown());
        filler.remove()?;
        // It catches up by itself: a linearizable read there returns everything.
        let (kvs, _) = wait::ok("it serves again", || caller.all(&endpoints[full], "f"))?;
        ensure!(kvs.len() >= ledger.acknowledged(), "the follower did not catch up");

        // The leader.
        let full = caller.leader()?;
        let filler = disks[full].fill()?;
        wait::until("another member leads", || Ok(caller.leader()? != full))?;
        wait::until("the full member refuses its clients", || {
            let refusal = until_refused(&caller, &endpoints[full])?;
            Ok(refusal.code() == Code::Unavailable)
        })?;
        let healthy = without(&endpoints, full);
        let other = Caller::new(&healthy)?;
        for endpoint in &healthy {
            other.raw_put(endpoint, "g-leader-full", b"v".to_vec())?;
        }
        let key = String::from_utf8(kvs[0].key.to_vec())?;
        ensure!(caller.raw_get(&endpoints[full], &key, true)?.kvs.len() == 1, "no reads");
        ensure!(other.raw_get(&healthy[0], &key, false)?.kvs.len() == 1, "no reads elsewhere");
        ensure!(other.raw_delete(&healthy[0], "g-nothing")? == 0, "no deletes");
        resumes(filler, &caller, &endpoints[full])?;

        let load = Load::start(&endpoints, shape("h"))?;
        load.wait_acknowledged(200)?;
        ledger.merge(load.stop()?);
        for prefix in ["f", "h"] {
            let (kvs, _) = caller.all(&endpoints[0], prefix)?;
            ensure!(kvs.len() <= ledger.acknowledged() + ledger.unknown(), "phantoms");
        }
        caller.ensure_same_hashes()
    })
}

/// btrfs copies overwritten blocks after a snapshot, and XFS after a copy that shares blocks. On a full disk, there is
/// then no space for the next write to the log, though the log does not grow.
#[test]
fn a_full_disk_that_copies_what_is_overwritten_ends_nobody() -> anyhow::Result<()> {
    in_private_mounts(&["mkfs.btrfs", "mkfs.xfs"], || {
        for kind in [Kind::Btrfs, Kind::Xfs] {
            let disk = LoopDisk::new(kind, 2 * DISK_BYTES)?;
            let folder = disk.path().to_owned();
            let mut cluster =
                Cluster::start_in(&Program::kvd()?, std::slice::from_ref(&folder), &[])?;
            let (endpoint, pid) = (cluster.endpoints()[0].clone(), cluster.members()[0].pid());
            let caller = Caller::new(&cluster.endpoints())?;
            caller.put("k", "v")?;
            let copied = match kind {
                Kind::Btrfs => Command::new("btrfs")
                    .args(["subvolume", "snapshot"])
                    .args([&folder, &folder.join("copy")])
                    .status()?,
                _ => Command::new("cp")
                    .args(["-a", "--reflink=always"])
                    .args([cluster.members()[0].data_dir(), &folder.join("copy")])
                    .status()?,
            };
            ensure!(copied.success(), "{kind:?} makes no such copies");
            let shape = Shape { prefix: "f".to_owned(), writers: 8, value_bytes: 500 };
            let load = Load::start(&cluster.endpoints(), shape)?;
            load.wait_acknowledged(100)?;
            let filler = disk.fill()?;
            ensure_no_space(&until_refused(&caller, &endpoint)?)?;
            let ledger = load.stop()?;
            resumes(filler, &caller, &endpoint)?;
            ensure!(cluster.members()[0].pid() == pid, "another process");
            cluster.member(0).kill()?;
            cluster.member(0).restart()?;
            ensure!(caller.get("k")?.is_some() && caller.get("resumed")?.is_some(), "lost");
            let found = caller.all(&endpoint, "f")?.0.len();
            ensure!(found >= ledger.acknowledged(), "{found} of {}", ledger.acknowledged());
        }
        Ok(())
    })
}

/// All endpoints but one.
fn without(endpoints: &[String], left_out: usize) -> Vec<String> {
    let others = endpoints.iter().enumerate().filter(|(number, _)| *number != left_out);
    others.map(|(_, endpoint)| endpoint.clone()).collect()
}

/// Writes until a write is refused; the member checks its disk only now and then.
fn until_refused(caller: &Caller, endpoint: &str) -> anyhow::Result<Status> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        let refusal = caller.raw_put(endpoint, "grows", vec![b'g'; 1000]).err();
        // A write that the member took before its next check may wait for room in the log, and time out.
        if let Some(status) = refusal.filter(|it| !it.message().contains("request timed out")) {
            return Ok(status);
        }
    }
    anyhow::bail!("a full disk takes everything")
}

fn refused(reply: Result<i64, Status>) -> anyhow::Result<Status> {
    reply.err().ok_or_else(|| anyhow::anyhow!("not refused"))
}

/// The error has etcd's text and code.
fn ensure_no_space(status: &Status) -> anyhow::Result<()> {
    ensure!(status.code() == Code::ResourceExhausted, "{status:?}");
    ensure!(status.message() == "etcdserver: mvcc: database space exceeded", "{status:?}");
    Ok(())
}

/// Frees the space and waits until writes are accepted again.
fn resumes(filler: Filler, caller: &Caller, endpoint: &str) -> anyhow::Result<()> {
    filler.remove()?;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match caller.raw_put(endpoint, "resumed", b"v".to_vec()) {
            Ok(_) => return Ok(()),
            Err(status) => ensure!(Instant::now() < deadline, "no service after: {status:?}"),
        }
    }
}
