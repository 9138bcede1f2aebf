//! Clients fill small volumes with their own data, and etcd's recipe brings writes back: delete, compact, defragment.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;
use kvd_client::proto::etcdserverpb::request_op::Request;
use kvd_client::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvd_client::{Error, EtcdError};
use kvd_cluster::disk::{Kind, LoopDisk};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::isolate::in_private_mounts;
use kvd_kit::{settings, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::metric;
use kvd_tests::http;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use tempfile::TempDir;

/// Transactions that are sent at once.
const AT_ONCE: usize = 8;

/// A file system in memory; the end of the test's mounts removes it.
fn tmpfs(folder: &TempDir, number: usize, mib: u64) -> Result<PathBuf> {
    let path = folder.path().join(number.to_string());
    std::fs::create_dir(&path)?;
    let options = format!("size={mib}m");
    let mounted =
        Command::new("mount").args(["-t", "tmpfs", "-o", &options, "none"]).arg(&path).status()?;
    ensure!(mounted.success(), "cannot mount a tmpfs");
    Ok(path)
}

/// Runs a test on one member for each of these sizes, the smallest first.
fn on_volumes(mib: &[u64], test: impl FnOnce(Writer<'_>) -> Result<()>) -> Result<()> {
    let folder = TempDir::new()?;
    let paths = (0..).zip(mib).map(|(number, mib)| tmpfs(&folder, number, *mib));
    let paths = paths.collect::<Result<Vec<_>>>()?;
    let result = on_folders(&paths, test);
    Command::new("umount").arg("--lazy").args(&paths).status()?;
    result
}

fn on_folders(paths: &[PathBuf], test: impl FnOnce(Writer<'_>) -> Result<()>) -> Result<()> {
    let mut cluster = Cluster::start_in(&Program::kvd()?, paths, &[])?;
    // The smallest of three members may become full, which leaves the outcome of its clients' writes unknown.
    let caller = Caller::new(&cluster.endpoints()[paths.len() / 2..])?;
    let random = StdRng::seed_from_u64(settings::seed());
    let writer = Writer {
        cluster: &mut cluster,
        caller,
        random,
        kept: BTreeMap::new(),
        next: 0,
        padding: String::new(),
    };
    test(writer).inspect_err(|_| {
        cluster.members().iter().for_each(|member| eprintln!("{}", member.tail()));
        let _sizes = Command::new("du").args(["--all", "--threshold=200K"]).args(paths).status();
    })
}

/// Writes values that do not compress, and remembers them.
struct Writer<'a> {
    cluster: &'a mut Cluster,
    caller: Caller,
    random: StdRng,
    /// The seed and the length of each key's value.
    kept: BTreeMap<String, (u64, usize)>,
    next: u64,
    /// The end of each key.
    padding: String,
}

fn value((seed, bytes): (u64, usize)) -> Vec<u8> {
    let mut value = vec![0; bytes];
    StdRng::seed_from_u64(seed).fill_bytes(&mut value);
    value
}

impl Writer<'_> {
    /// Sends transactions at once. Returns for each whether there was room.
    fn send(&self, transactions: Vec<Vec<Request>>) -> Result<Vec<bool>> {
        let replies = self.caller.run(|client| async move {
            let send = |requests: Vec<Request>| {
                let success =
                    requests.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
                client.txn(TxnRequest { success, ..TxnRequest::default() })
            };
            join_all(transactions.into_iter().map(send)).await
        });
        let had_room = |reply| match reply {
            Err(Error::Etcd(EtcdError::NoSpace)) => Ok(false),
            reply => Ok(reply.map(|_| true)?),
        };
        replies.into_iter().map(had_room).collect()
    }

    /// Puts values of up to so many bytes: new keys, or random ones of the first `keys`. Returns whether all had room.
    fn put(&mut self, bytes: impl Fn(&mut StdRng) -> usize, keys: Option<u64>) -> Result<bool> {
        let mut puts = vec![BTreeMap::new(); AT_ONCE];
        for (turn, puts) in (0..).zip(&mut puts) {
            let mut sum = 0;
            while sum < 200_000 && puts.len() < 128 {
                self.next += 1;
                // Transactions that run at once have no key in common.
                let old = |keys: u64| {
                    self.random.random_range(0..keys / AT_ONCE as u64) * AT_ONCE as u64 + turn + 1
                };
                let key = format!("/registry/{:08}{}", keys.map_or(self.next, old), self.padding);
                let value = (self.next, bytes(&mut self.random));
                sum += value.1;
                puts.insert(key, value);
            }
        }
        let put = |(key, it): (&String, &(u64, usize))| {
            Request::RequestPut(PutRequest {
                key: key.clone().into(),
                value: value(*it).into(),
                ..Default::default()
            })
        };
        let had_room =
            self.send(puts.iter().map(|puts| puts.iter().map(put).collect()).collect())?;
        let written = puts.into_iter().zip(&had_room).filter(|(_, had_room)| **had_room);
        self.kept.extend(written.flat_map(|(puts, _)| puts));
        Ok(had_room.iter().all(|it| *it))
    }

    /// Deletes all keys at once, the older half at once, or half of them one by one.
    fn delete(&mut self, way: u32) -> Result<()> {
        let gone: Vec<String> = match way {
            0 => self.kept.keys().cloned().collect(),
            1 => self.kept.keys().take(self.kept.len().div_ceil(2)).cloned().collect(),
            _ => self.kept.keys().filter(|_| self.random.random()).cloned().collect(),
        };
        self.delete_keys(&gone, way < 2)
    }

    fn delete_keys(&mut self, gone: &[String], is_range: bool) -> Result<()> {
        let delete = |first: &String, last: &String| {
            let (key, range_end) = (first.clone().into(), format!("{last}\0").into());
            Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, ..Default::default() })
        };
        let deletes: Vec<_> = match gone.first().zip(gone.last()).filter(|_| is_range) {
            Some((first, last)) => vec![delete(first, last)],
            None => gone.iter().map(|key| delete(key, key)).collect(),
        };
        for some in deletes.chunks(128) {
            ensure!(self.send(vec![some.to_vec()])? == [true], "a delete was refused");
        }
        gone.iter().for_each(|key| _ = self.kept.remove(key));
        Ok(())
    }

    fn compact(&self) -> Result<()> {
        self.caller.run(|client| async move {
            let header =
                client.range(RangeRequest { key: "x".into(), ..Default::default() }).await?.header;
            let revision = header.context("an answer has a header")?.revision;
            client.compact(CompactionRequest { revision, physical: false }).await?;
            Ok(())
        })
    }

    /// Every member has every value that was acknowledged, and no other.
    fn ensure_kept(&self) -> Result<()> {
        let caller = Caller::new(&self.cluster.endpoints())?;
        for endpoint in self.cluster.endpoints() {
            let (found, _) = wait::ok("the member serves", || caller.all(&endpoint, "/registry/"))?;
            ensure!(found.len() == self.kept.len(), "{} of {} keys", found.len(), self.kept.len());
            for (found, (key, kept)) in found.iter().zip(&self.kept) {
                ensure!(found.key == key && found.value == value(*kept), "{key} has changed");
            }
        }
        Ok(())
    }

    /// Fills the cluster and frees it again, twice, with a kill of every member in between.
    fn fill_and_free(mut self, random: &mut StdRng) -> Result<()> {
        for _ in 0..2 {
            let largest = [40, 400, 1900, 20_000, 1_000_000][random.random_range(0..5)];
            let (way, begun) = (random.random_range(0..3), Instant::now());
            while self.put(|random| random.random_range(1..=largest), None)? {}
            let mib = self.kept.values().map(|(_, bytes)| bytes).sum::<usize>() >> 20;
            eprintln!(
                "  {} values of up to {largest} bytes, {mib} MiB; deleted in way {way}",
                self.kept.len()
            );
            self.delete(way)?;
            self.compact()?;
            let freed = Instant::now();
            // A member that was full itself may still be catching up.
            let caller = Caller::new(&self.cluster.endpoints())?;
            for endpoint in self.cluster.endpoints() {
                let _the_member_does_it_anyway =
                    caller.run(|client| async move { client.defragment(&endpoint).await });
            }
            wait::until("writes are back", || self.put(|_| 10, Some(AT_ONCE as u64)))?;
            eprintln!(
                "  full after {:.1?}, writes are back after {:.1?}",
                freed - begun,
                freed.elapsed()
            );
            // The smallest member has room only once the others have next to nothing.
            self.delete(0)?;
            self.compact()?;
            wait::until("writes are back", || self.put(|_| 10, None))?;
            self.ensure_kept()?;
            for member in 0..self.cluster.members().len() {
                self.cluster.member(member).kill()?;
                self.cluster.member(member).restart()?;
            }
            self.ensure_kept()?;
        }
        Ok(())
    }
}

/// `KVD_RUNS` repeats it with other sizes.
#[test]
fn the_recipe_brings_writes_back_on_volumes_of_any_size() -> Result<()> {
    in_private_mounts(&[], || {
        for run in 0..settings::runs(1) {
            let mut random = StdRng::seed_from_u64(settings::seed() + run);
            for members in [1, 3] {
                let mut mib: Vec<u64> = (0..members).map(|_| random.random_range(32..96)).collect();
                mib.sort_unstable();
                eprintln!("seed {}: volumes of {mib:?} MiB", settings::seed() + run);
                on_volumes(&mib, |writer| writer.fill_and_free(&mut random))?;
            }
        }
        Ok(())
    })
}

/// ext4 keeps blocks for root, and btrfs copies on write.
#[test]
fn the_recipe_brings_writes_back_on_every_file_system() -> Result<()> {
    in_private_mounts(&["mkfs.ext4", "mkfs.xfs", "mkfs.btrfs"], || {
        let mut random = StdRng::seed_from_u64(settings::seed());
        for (kind, mib) in [(Kind::Ext4, 64), (Kind::Xfs, 300), (Kind::Btrfs, 256)] {
            eprintln!("{kind:?}");
            let disk = LoopDisk::new(kind, mib << 20)?;
            on_folders(&[disk.path().to_owned()], |writer| writer.fill_and_free(&mut random))?;
        }
        Ok(())
    })
}

/// The smallest member stops taking entries long before the deletes, and has no room for a second state.
#[test]
fn a_full_member_recovers_once_the_others_have_less_data() -> Result<()> {
    on_private_volumes(&[48, 128, 128], |mut writer| {
        let small = writer.cluster.endpoints().remove(0);
        while writer.put(|_| 1000, None)? {}
        // A large transaction is refused while small ones still fit, and the cluster is healthy as long as they do.
        wait::until("small writes are refused, and the cluster is unhealthy", || {
            let had_room = writer.put(|_| 10, None)?;
            let health = http::ask(&writer.cluster.endpoints()[1], "GET", "/health", "")?;
            Ok(!had_room && health.status == 503)
        })?;
        writer.delete(1)?;
        writer.delete(1)?;
        writer.compact()?;
        let caller = Caller::new(&writer.cluster.endpoints())?;
        wait::ok("the small member serves", || Ok(caller.raw_get(&small, "x", false)?))?;
        writer.cluster.members()[0].wait_log("the state was deleted")?;
        writer.ensure_kept()
    })
}

/// Tombstones are as large as such keys. A start must not let writes into their reserve, and another program takes it.
#[test]
fn keys_are_deleted_in_parts_if_their_reserve_is_gone() -> Result<()> {
    on_private_volumes(&[32], |mut writer| {
        writer.padding = "k".repeat(1000);
        let mut counts = Vec::new();
        for _ in 0..4 {
            while writer.put(|_| 1, None)? {}
            counts.push(writer.kept.len());
            writer.cluster.member(0).restart()?;
        }
        ensure!(counts[3] < counts[0] + counts[0] / 16, "starts make room: {counts:?}");
        let (member, endpoint) = (&writer.cluster.members()[0], &writer.cluster.endpoints()[0]);
        let free = || metric(endpoint, "kvd_disk_free_bytes")?.context("a metric");
        let left = 6 << 20;
        std::fs::write(member.data_dir().join("other"), vec![1; usize::try_from(free()? - left)?])?;
        wait::until("the member has noticed it", || Ok(free()? <= left + (2 << 20)))?;
        let refusal = writer.delete(0).err().context("no compaction could follow")?;
        ensure!(refusal.to_string().contains("delete a part"), "{refusal}");
        let keys: Vec<_> = writer.kept.keys().cloned().collect();
        for part in keys.chunks(keys.len() / 8) {
            wait::ok("a part is deleted", || writer.delete_keys(part, true))?;
            writer.compact()?;
        }
        wait::until("writes are back", || writer.put(|_| 1, None))?;
        writer.ensure_kept()
    })
}

/// Keys are overwritten in random order, which leaves the thinnest garbage. No write is refused.
#[test]
fn a_volume_holds_more_than_half_its_size_under_endless_overwriting() -> Result<()> {
    const VALUE_BYTES: usize = 1000;
    on_private_volumes(&[512], |mut writer| {
        while writer.kept.len() * VALUE_BYTES < 300 << 20 {
            ensure!(writer.put(|_| VALUE_BYTES, None)?, "full at {} keys", writer.kept.len());
        }
        let (keys, begun) = (writer.next, Instant::now());
        for round in 1..=settings::runs(1) * 600 {
            ensure!(writer.put(|_| VALUE_BYTES, Some(keys))?, "refused after {round} MB");
            if round % 20 == 0 {
                writer.compact()?;
            }
        }
        eprintln!("{} MB were overwritten in {:.0?}", (writer.next - keys) / 1000, begun.elapsed());
        writer.ensure_kept()
    })
}

fn on_private_volumes(mib: &[u64], test: impl FnOnce(Writer<'_>) -> Result<()>) -> Result<()> {
    in_private_mounts(&[], || on_volumes(mib, test))
}
