//! `kvctl migrate` moves a running etcd 3.4 to 3.7 into kvd and back, while clients write and watch.
//!
//! Each command is killed in the middle. The clients only change their address after each switch, as kube-apiservers
//! do: their watch continues from the last revision that it delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kvd_client::proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_client::proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, WatchCreateRequest,
};
use kvd_client::proto::mvccpb::Event;
use kvd_client::{Error, Op, Options, Txn, Update};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::programs::Etcd;
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::http;
use kvd_tests::migration::{self, Migration, kvctl, write_backlog};
use kvd_tests::snapshot::run;
use parking_lot::Mutex;

use super::moves::{ROOT, Release, Stop};

/// Number of clients that write.
const WRITERS: usize = 4;

/// The cluster that clients use, and whether they go on.
struct Address {
    endpoint: Mutex<String>,
    is_over: AtomicBool,
    /// Set while no command copies changes, so that the backlog stays small.
    writes_slowly: AtomicBool,
}

impl Address {
    fn get(&self) -> String {
        self.endpoint.lock().clone()
    }

    fn set(&self, endpoint: &str) {
        endpoint.clone_into(&mut self.endpoint.lock());
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    fn caller(&self) -> anyhow::Result<(String, Caller)> {
        let endpoint = self.get();
        let caller = Caller::with(Options::new([endpoint.clone()]).user(ROOT[0], ROOT[1]))?;
        Ok((endpoint, caller))
    }
}

/// The write with this number, by a client with keys of its own. Returns the keys and their new values.
fn write(
    caller: &Caller,
    writer: usize,
    number: usize,
) -> Result<Vec<(String, Option<String>)>, Error> {
    let key = |at: usize| format!("w{writer}/{:02}", at % 20);
    let value = number.to_string();
    match number % 10 {
        0 => {
            let keys: Vec<String> = (0..3).map(|at| key(number + at)).collect();
            let txn = keys
                .iter()
                .fold(Txn::new(), |txn, key| txn.then(Op::put(key.clone(), value.clone())));
            // A delete between the puts, so that the order within the revision counts.
            let deleted = key(number + 7);
            let txn =
                txn.then(Op::delete(deleted.clone())).then(Op::put(key(number + 5), value.clone()));
            caller.run(|client| async move { client.commit(txn).await })?;
            let puts = keys.into_iter().chain([key(number + 5)]);
            let puts = puts.map(|key| (key, Some(value.clone())));
            Ok(puts.chain([(deleted, None)]).collect())
        }
        3 => {
            // Created and deleted at once, like a lock.
            let name = format!("lock{writer}");
            let lock = name.clone();
            caller.run(|client| async move { client.put(lock, "held").await })?;
            let lock = name.clone();
            caller.run(|client| async move { client.delete(lock).await })?;
            Ok(vec![(name, None)])
        }
        6 => {
            // The lease ends before the next write, and deletes two keys.
            let granted = caller.run(|client| async move { client.lease_grant(900, 0).await })?;
            let keys = [format!("leased{writer}a"), format!("leased{writer}b")];
            for key in keys.clone() {
                caller.run(|client| async move {
                    client.commit(Txn::new().then(Op::put_with_lease(key, "v", granted.id))).await
                })?;
            }
            caller.run(|client| async move { client.lease_revoke(granted.id).await })?;
            Ok(keys.map(|key| (key, None)).into())
        }
        _ => {
            let (key, stored) = (key(number), value.clone());
            let put = key.clone();
            caller.run(|client| async move { client.put(put, stored).await })?;
            Ok(vec![(key, Some(value))])
        }
    }
}

/// Writes until the end, whatever the clusters refuse. Returns what the keys must be.
fn writer(address: &Address, writer: usize) -> anyhow::Result<BTreeMap<String, Option<String>>> {
    let mut expected = BTreeMap::new();
    let (mut endpoint, mut caller) = address.caller()?;
    let mut number = 0;
    loop {
        match write(&caller, writer, number) {
            Ok(written) => {
                expected.extend(written);
                number += 1;
                if address.is_over() {
                    return Ok(expected);
                }
                // Slow enough that changes can be copied while other tests run.
                let pause = if address.writes_slowly.load(Ordering::Relaxed) { 200 } else { 20 };
                wait::let_pass(Duration::from_millis(pause));
            }
            // Only if the migration failed: until then, a write succeeds sooner or later.
            Err(error) if address.is_over() => return Err(error.into()),
            // Every write can be repeated, because no other client uses these keys.
            Err(_refused) => {
                wait::let_pass(Duration::from_millis(20));
                if address.get() != endpoint {
                    (endpoint, caller) = address.caller()?;
                }
            }
        }
    }
}

/// Watches all keys from one revision on, and only ever resumes. Returns all events.
fn watcher(address: &Address, first: i64) -> anyhow::Result<Vec<Event>> {
    let mut seen: Vec<Event> = Vec::new();
    while !address.is_over() {
        let (endpoint, caller) = address.caller()?;
        seen.extend(events(&caller, last(&seen, first - 1) + 1, |_| {
            address.is_over() || address.get() != endpoint
        })?);
    }
    Ok(seen)
}

/// The events from this revision on, until `is_enough` holds for the last revision.
fn events(
    caller: &Caller,
    start_revision: i64,
    is_enough: impl Fn(i64) -> bool,
) -> anyhow::Result<Vec<Event>> {
    let all = bytes::Bytes::from_static(&[0]);
    let request = WatchCreateRequest {
        key: all.clone(),
        range_end: all,
        start_revision,
        ..Default::default()
    };
    let mut seen = Vec::new();
    caller.run(|client| async move {
        let mut watch = client.watch(request).await?;
        while !is_enough(last(&seen, start_revision - 1)) {
            match tokio::time::timeout(Duration::from_millis(50), watch.next()).await {
                Ok(Some(Ok(Update::Events { events, .. }))) => seen.extend(events),
                Ok(Some(Ok(Update::Progress { .. }))) | Err(_) => {}
                // The old cluster is kvd, so the client must move.
                Ok(Some(Err(end))) if end.to_string().contains("has taken over") => {
                    wait::until_async("clients move", async || Ok(is_enough(0))).await?;
                    break;
                }
                Ok(other) => bail!("the watch ended: {other:?}"),
            }
        }
        Ok(seen)
    })
}

fn last(events: &[Event], before: i64) -> i64 {
    events.last().and_then(|event| event.kv.as_ref()).map_or(before, |kv| kv.mod_revision)
}

/// Leaves the old cluster as a `switch` does that is killed after its first step.
fn stop_writes(stop: &Stop) -> anyhow::Result<()> {
    let request = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: u64::from_be_bytes(*b"migrate!"),
        alarm: AlarmType::Nospace.into(),
    };
    stop.caller.run(|client| async move { client.alarm(request).await })?;
    Ok(())
}

fn alarms(stop: &Stop) -> anyhow::Result<usize> {
    Ok(stop.caller.run(|client| async move { client.alarm_list().await })?.alarms.len())
}

fn revision(stop: &Stop) -> anyhow::Result<i64> {
    Ok(stop.caller.status(&stop.endpoint)?.header.context("a header")?.revision)
}

/// Each lease of the old cluster has the same granted time in the new one, and no less remaining time.
fn ensure_same_leases(old: &Stop, new: &Stop) -> anyhow::Result<()> {
    let leases = |stop: &Stop| -> anyhow::Result<BTreeSet<i64>> {
        let listed = stop.caller.run(|client| async move { client.lease_leases().await })?;
        Ok(listed.leases.iter().map(|lease| lease.id).collect())
    };
    let ids = leases(old)?;
    ensure!(!ids.is_empty() && ids == leases(new)?, "the clusters have different leases");
    for id in ids {
        // In this order, so that time that passes in between counts against the old cluster.
        let [after, before] = [new, old].map(|stop| {
            stop.caller.run(|client| async move { client.lease_time_to_live(id, true).await })
        });
        let (mut before, mut after) = (before?, after?);
        // etcd gives them in any order.
        before.keys.sort_unstable();
        after.keys.sort_unstable();
        ensure!(before.granted_ttl == after.granted_ttl && before.keys == after.keys);
        let longer = after.ttl - before.ttl;
        ensure!(longer >= -1, "lease {id} has {} s less in the new cluster", -longer);
    }
    Ok(())
}

/// Moves everything to a new cluster of this program, and interrupts each step on the way. The old cluster is compacted
/// up to a revision meanwhile, and stopped at the end.
fn migrate(
    old: Stop,
    program: &Program,
    release: &Release,
    folder: &Path,
    address: &Address,
    revision_compacted: i64,
) -> anyhow::Result<Stop> {
    std::fs::create_dir(folder)?;
    let etcdutl = matches!(program, Program::Etcd(_)).then_some(release.etcdutl.as_path());
    let (endpoints, user) = ([old.endpoint.clone()], Some(ROOT.join(":")));
    let (migration, mut places) = Migration::prepare(&endpoints, user, folder, 1, etcdutl)?;
    let follow = migration.follow()?;
    let new = Stop::start(program, places.remove(0), &[])?;
    let begun = revision(&new)?;
    wait::until("changes are copied", || Ok(revision(&new)? > begun + 20))?;

    // Killed while it copies; the old cluster compacts meanwhile.
    drop(follow);
    address.writes_slowly.store(true, Ordering::Relaxed);
    let compaction = CompactionRequest { revision: revision_compacted, physical: true };
    old.caller.run(|client| async move { client.compact(compaction).await })?;
    // A busy machine may be too slow for a while.
    let found = wait::ok("the dry run passes", || migration.run(&["follow", "--dry-run"]))?;
    ensure!(found.contains("can keep up") && found.contains("Nothing is in the way"), "{found}");

    // A switch without a copy in progress, killed and undone.
    stop_writes(&old)?;
    migration.run(&["undo"])?;
    ensure!(alarms(&old)? == 0, "no alarm remains");
    old.caller.put("after", "the undone switch")?;

    // The next one gives up by itself.
    stop_writes(&old)?;
    let refused = migration.run(&["switch", "--give-up-after=1s"]).err().context("no copy")?;
    ensure!(refused.to_string().contains("accepts writes again"), "{refused}");
    ensure!(alarms(&old)? == 0, "no alarm remains");

    // A switch that goes on although both commands were killed.
    stop_writes(&old)?;
    drop(migration.follow()?);
    let mut follow = migration.follow()?;
    address.writes_slowly.store(false, Ordering::Relaxed);
    let printed = migration.switch()?;
    let is_readable = old.caller.get("k5").is_ok();
    ensure!(is_readable == matches!(program, Program::Kvd(_)), "only kvd can refuse reads");
    ensure!(is_readable == printed.contains("still answers reads"), "{printed}");
    ensure!(printed.contains(new.endpoint.trim_start_matches("http://")), "{printed}");

    let last = revision(&old)?;
    ensure!(old.hashes(last)? == new.hashes(last)?, "the histories differ");
    ensure!(old.rights(release)? == new.rights(release)?, "users or roles differ");
    ensure_same_leases(&old, &new)?;
    let refused = old.caller.run(|client| async move { client.delete("k5").await });
    ensure!(refused.is_err(), "a delete in the old cluster would be lost");
    address.set(&new.endpoint);
    let before = revision(&new)?;
    wait::until("clients write to the new cluster", || Ok(revision(&new)? > before + 50))?;
    ensure!(alarms(&new)? == 0, "the new cluster has no alarm");
    drop(old);
    ensure!(follow.wait()?.success(), "follow failed");
    Ok(new)
}

/// Moves a cluster of etcd into kvd, and, unless `stays`, back to etcd.
fn moves(release: Release, stays: bool) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (kvd, etcd) = (Program::kvd()?, Program::Etcd(release.etcd.clone()));
    let old = Stop::start(&etcd, Place::new(folder.path().join("0")), &[])?;
    old.fill(&release)?;
    // Releases disagree about the permissions of this role.
    old.etcdctl(&release, &["role", "add", "root"])?;
    let first = revision(&old)? + 1;
    let compacted = first + 10;
    let address = Address {
        endpoint: Mutex::new(old.endpoint.clone()),
        is_over: AtomicBool::new(false),
        writes_slowly: AtomicBool::new(false),
    };
    thread::scope(|scope| {
        let watcher = scope.spawn(|| watcher(&address, first));
        let address = &address;
        let writers: Vec<_> =
            (0..WRITERS).map(|at| scope.spawn(move || writer(address, at))).collect();
        let moved = (|| {
            let folder = |name| folder.path().join(name);
            let new = migrate(old, &kvd, &release, &folder("1"), address, first)?;
            if stays {
                return Ok(new);
            }
            migrate(new, &etcd, &release, &folder("2"), address, compacted)
        })();
        address.is_over.store(true, Ordering::Relaxed);
        // The clients may wait for a stopped cluster until their timeout, before the error is returned.
        let back = moved.inspect_err(|error| eprintln!("the migration failed: {error:#}"))?;
        for writer in writers {
            for (key, value) in writer.join().expect("a writer panicked")? {
                let found = back.caller.get(&key)?.map(|kv| kv.value.to_vec());
                ensure!(found == value.map(Into::into), "{key} is {found:?}");
            }
        }
        let seen = watcher.join().expect("the watcher panicked")?;
        let seen: Vec<Event> = seen
            .into_iter()
            .filter(|event| last(std::slice::from_ref(event), 0) >= compacted)
            .collect();
        let end = last(&seen, 0);
        let mut all = events(&back.caller, compacted, |revision| revision >= end)?;
        all.truncate(seen.len());
        ensure!(seen == all, "the watch missed events, or delivered some twice");
        Ok(())
    })
}

/// Its answers about alarms have no header. Later tools work with it, and its own cannot restore kvd's snapshots.
#[test]
fn etcd_3_4_migrates() -> anyhow::Result<()> {
    let release = Release { etcd: Etcd::V3_4.program("etcd")?, ..Release::of(Etcd::V3_5)? };
    moves(release, true)
}

#[test]
fn etcd_3_5_migrates_and_returns() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_5)?, false)
}

#[test]
fn etcd_3_6_migrates_and_returns() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_6)?, false)
}

#[test]
fn etcd_3_7_migrates_and_returns() -> anyhow::Result<()> {
    moves(Release::of(Etcd::V3_7)?, false)
}

/// The new cluster is etcd, which only renewals keep from ending a lease.
#[test]
fn leases_outlast_a_stall_of_the_old_cluster() -> anyhow::Result<()> {
    const SECONDS: u8 = 7;
    let (folder, etcdutl) = (memory_folder()?, Etcd::V3_7.program("etcdutl")?);
    let old = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let source = Caller::new(&old.endpoints())?;
    let (migration, places) =
        Migration::prepare(&old.endpoints(), None, folder.path(), 1, Some(&etcdutl))?;
    let _follow = migration.follow()?;
    let new = Cluster::start_at(&Program::etcd_of(Etcd::V3_7)?, places, &[])?;
    let target = Caller::new(&new.endpoints())?;
    source.run(|client| async move {
        for id in 1..=300 {
            client.lease_grant(3_600, id).await?;
        }
        let short = client.lease_grant(SECONDS.into(), 0).await?.id;
        client.commit(Txn::new().then(Op::put_with_lease("k", "v", short))).await
    })?;
    wait::until("the key is copied", || Ok(target.get("k")?.is_some()))?;
    old.members()[0].pause()?;
    wait::let_pass(Duration::from_secs(u64::from(SECONDS) + 1));
    ensure!(target.get("k")?.is_some(), "the lease ended in the new cluster first");
    old.members()[0].resume()?;
    migration.switch().map(drop)
}

#[test]
fn the_dry_run_names_data_in_the_v2_store() -> anyhow::Result<()> {
    let old = Cluster::start_in_memory(&Program::etcd()?, 1, &["--enable-v2".to_owned()])?;
    let url = old.endpoints().remove(0);
    let dry_run = || {
        let words = ["--endpoints", &url, "migrate", "follow", "--dry-run"];
        run(&kvctl()?, &words)
    };
    let empty = dry_run()?;
    ensure!(!empty.contains("v2"), "{empty}");
    ensure!(http::ask(&url, "PUT", "/v2/keys/flannel/config?value=v", "")?.status == 201);
    let found = dry_run()?;
    ensure!(found.contains("Not copied: the data in etcd's v2 store: /flannel."), "{found}");
    Ok(())
}

/// etcd has no usable hash at the revision of its last compaction.
#[test]
fn a_cluster_that_was_just_compacted_migrates() -> anyhow::Result<()> {
    let folder = memory_folder()?;
    let old = Cluster::start_in_memory(&Program::etcd_of(Etcd::V3_7)?, 1, &[])?;
    let source = Caller::new(&old.endpoints())?;
    let compact = |revision| {
        let compaction = CompactionRequest { revision, physical: true };
        source.run(|client| async move { client.compact(compaction).await })
    };
    compact(source.put("k", "1")?)?;
    let (migration, places) = Migration::prepare(&old.endpoints(), None, folder.path(), 1, None)?;
    let last = source.put("k", "2")?;
    let _follow = migration.follow()?;
    let new = Cluster::start_at(&Program::kvd()?, places, &[])?;
    let target = Caller::new(&new.endpoints())?;
    wait::until("the change is copied", || Ok(target.get("k")?.is_some_and(|kv| kv.value == "2")))?;
    compact(last)?;
    migration.switch().map(drop)
}

/// etcd executes concurrent requests in any order, and its followers leave out the reads of a transaction.
#[test]
fn the_members_of_a_new_etcd_agree_after_a_backlog() -> anyhow::Result<()> {
    let (folder, etcdutl) = (memory_folder()?, Etcd::V3_6.program("etcdutl")?);
    let old = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
    let source = Caller::new(&old.endpoints())?;
    let (moving, places) =
        Migration::prepare(&old.endpoints(), None, folder.path(), 3, Some(&etcdutl))?;
    write_backlog(&source, 600)?;
    let new = Cluster::start_at(&Program::etcd_of(Etcd::V3_6)?, places, &[])?;
    let _follow = moving.follow()?;
    let last = migration::revision(&source)?;
    let hash = |url: String| -> anyhow::Result<u32> {
        let member = Caller::new(std::slice::from_ref(&url))?;
        wait::until("the backlog is copied", || Ok(migration::revision(&member)? >= last))?;
        Ok(member.run(|client| async move { client.hash_kv(&url, last).await })?.hash)
    };
    let expected = hash(old.endpoints().remove(0))?;
    for url in new.endpoints() {
        ensure!(hash(url.clone())? == expected, "{url} has another history");
    }
    Ok(())
}

/// `--to` does not name that member.
#[test]
fn a_switch_finds_the_one_member_that_differs() -> anyhow::Result<()> {
    let (folder, etcdutl) = (memory_folder()?, Etcd::V3_7.program("etcdutl")?);
    let [old, other] = [(); 2].map(|()| Cluster::start_in_memory(&Program::kvd()?, 1, &[]));
    let (old, other) = (old?, other?);
    Caller::new(&old.endpoints())?.put("k", "right")?;
    Caller::new(&other.endpoints())?.put("k", "wrong")?;
    let (mut moving, places) =
        Migration::prepare(&old.endpoints(), None, folder.path(), 3, Some(&etcdutl))?;
    let wrong = memory_folder()?;
    Migration::prepare(&other.endpoints(), None, wrong.path(), 0, None)?;
    std::fs::remove_dir_all(folder.path().join("m2"))?;
    migration::restore(&wrong.path().join("snapshot.db"), &places, 2, Some(&etcdutl))?;
    moving.new = places[0].client_url();
    let _new = Cluster::start_at(&Program::etcd_of(Etcd::V3_7)?, places, &[])?;
    let refused = moving.run(&["switch"]).err().context("the switch has succeeded")?.to_string();
    ensure!(refused.contains("its members differ") && refused.contains("on m2 ("), "{refused}");
    Ok(())
}
