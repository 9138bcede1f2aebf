//! Upgrades from the programs of earlier releases, which `tests/get-released` installs.
//!
//! A cluster of the previous release is upgraded member by member under load, and its members exchange snapshots with
//! new ones. A cluster of an older release must stop for its upgrade. Each released kvctl works with the new kvd, and the
//! new programs restore the snapshots and backups that the released ones write.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kvd_client::proto::etcdserverpb::{
    CompactionRequest, MoveLeaderRequest, RangeRequest, RangeResponse,
};
use kvd_client::proto::mvccpb::KeyValue;
use kvd_client::{EtcdError, Options, Update, Watch, prefix_range};
use kvd_cluster::Plan;
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::{programs, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Habits, Load, Shape};
use kvd_tests::fault::refusal::{Refusal, picture};
use kvd_tests::tokens::Token;
use kvd_tests::values::object;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// An earlier release.
struct Release {
    commit: &'static str,
    /// Whether it knows users and roles. If it does, the tests enable authentication.
    has_users: bool,
}

const DF77319: Release = Release { commit: "df77319", has_users: false };
const A91B04F: Release = Release { commit: "a91b04f", has_users: true };
const F25E249: Release = Release { commit: "f25e249", has_users: true };
/// The previous release. Members run beside no older one.
const E0150D2: Release = Release { commit: "e0150d2", has_users: true };

/// The two ways of an upgrade from an older release.
const WAYS: [&str; 2] = ["upgrade all members to 0.3.0 first", "stop all members"];

/// The password of all users.
const PASSWORD: &str = "secret";
/// The TTL of leases in seconds; longer than any test.
const TTL: i64 = 3_600;
/// The key that is attached to a lease.
const LEASED: &str = "leased";
/// Acknowledged writes of a [`Load`] between two steps of an upgrade.
const WRITES_PER_STEP: u64 = 50;
const VALUE_BYTES: usize = 256;
/// The tests choose the leader, and an election fails the requests in flight, so a busy machine must not cause one.
const NO_ELECTIONS: &str = "--election-timeout=5000";

#[test]
fn df77319_is_replaced_only_if_all_members_stop() -> Result<()> {
    replace_all_at_once(&DF77319)
}

#[test]
fn a91b04f_is_replaced_only_if_all_members_stop() -> Result<()> {
    replace_all_at_once(&A91B04F)
}

#[test]
fn f25e249_is_replaced_only_if_all_members_stop() -> Result<()> {
    replace_all_at_once(&F25E249)
}

#[test]
fn kvctl_of_e0150d2_works_with_the_new_kvd() -> Result<()> {
    use_released_kvctl(&E0150D2)
}

#[test]
fn kvctl_of_f25e249_works_with_the_new_kvd() -> Result<()> {
    use_released_kvctl(&F25E249)
}

#[test]
fn a_snapshot_that_f25e249_saves_restores_whole() -> Result<()> {
    restore_snapshot(&F25E249)
}

#[test]
fn kvctl_of_df77319_works_with_the_new_kvd() -> Result<()> {
    use_released_kvctl(&DF77319)
}

#[test]
fn kvctl_of_a91b04f_works_with_the_new_kvd() -> Result<()> {
    use_released_kvctl(&A91B04F)
}

#[test]
fn a_snapshot_that_df77319_saves_restores_whole() -> Result<()> {
    restore_snapshot(&DF77319)
}

#[test]
fn a_snapshot_that_a91b04f_saves_restores_whole() -> Result<()> {
    restore_snapshot(&A91B04F)
}

/// df77319 writes no backups.
#[test]
fn a_backup_that_a91b04f_writes_restores_whole() -> Result<()> {
    restore_backup(&A91B04F, |_| Ok(()))
}

/// A member completes its journal when it stops, so the test need not wait for the next upload.
#[test]
fn a_backup_that_e0150d2_writes_restores_whole() -> Result<()> {
    restore_backup(&E0150D2, |cluster| cluster.member(0).terminate().map(drop))
}

fn restore_backup(release: &Release, after_writes: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let key_file = directory.path().join("key");
    std::fs::write(&key_file, "5a".repeat(32))?;
    let key = format!("--backup-key-file={}", key_file.display());
    let location = format!("file://{}/backups", directory.path().display());
    let flags = [format!("--backup-to={location}"), key.clone()];
    let mut cluster = Cluster::start(&Program::Kvd(release.program("kvd")?), 1, &flags)?;
    let endpoints = cluster.endpoints();
    let kvctl = Kvctl::new(release.program("kvctl")?, &endpoints);
    // All writes come after the backup's snapshot, so only the journal has them.
    wait::ok("the backup has a snapshot", || {
        ensure!(
            !kvctl.run(&["snapshot", "list", &location, &key])?.is_empty(),
            "the list is empty"
        );
        Ok(())
    })?;
    let expected = fill(release, &endpoints)?;
    after_writes(&mut cluster)?;
    let at = format!("--at={}", expected.revision);
    let restored =
        wait::ok("the journal has all writes", || restore(release, &[&location, &key, &at]))?;
    assert_eq!(restored, expected);
    Ok(())
}

/// The snapshots of a91b04f have the secret of tokens.
#[test]
fn the_secret_of_a91b04f_is_replaced_once() -> Result<()> {
    let directory = memory_folder()?;
    let (installed, file) = (directory.path().join("kvd"), directory.path().join("snapshot.db"));
    install(&A91B04F.program("kvd")?, &installed)?;
    let flags = ["--bcrypt-cost=4".to_owned()];
    let mut cluster = Cluster::start_in_memory(&Program::Kvd(installed.clone()), 3, &flags)?;
    let endpoints = cluster.endpoints();
    fill(&A91B04F, &endpoints)?;
    let old = Token::of_root(&endpoints[0], PASSWORD)?;
    let kvctl = A91B04F.as_root(Kvctl::new(programs::kvctl()?, &endpoints[..1]));
    kvctl.run(&["snapshot", "save", &file.display().to_string()])?;
    let content = std::fs::read(&file)?;
    ensure!(old.has_secret_in(&content)?);

    let place = kvd_tests::snapshot::restore(&programs::kvctl()?, &file, directory.path(), &[])?;
    let restored = Cluster::start_at(&Program::kvd()?, vec![place], &[])?;
    let endpoint = &restored.endpoints()[0];
    ensure!(!old.is_valid_at(endpoint)?);
    ensure!(!Token::of_root(endpoint, PASSWORD)?.has_secret_in(&content)?);

    install(&programs::kvd()?, &installed)?;
    restart_all(&mut cluster)?;
    wait::until("the old token is refused", || {
        Ok(!old.is_valid_at(&endpoints[2]).unwrap_or(true))
    })?;
    let new = Token::of_root(&endpoints[2], PASSWORD)?;
    ensure!(!new.has_secret_in(&content)?);
    let caller = Caller::with(A91B04F.options(&endpoints))?;
    for member in 0..3 {
        cluster.member(member).terminate()?;
        cluster.member(member).restart()?;
        move_leader(&caller, &endpoints, member)?;
    }
    ensure!(wait::ok("m2 answers", || new.is_valid_at(&endpoints[2]))?);
    Ok(())
}

/// a91b04f takes the name into its log, and ends at its next checkpoint.
#[test]
fn a_long_name_that_a91b04f_accepted_is_kept() -> Result<()> {
    let directory = memory_folder()?;
    let (installed, file) = (directory.path().join("kvd"), directory.path().join("snapshot.db"));
    install(&A91B04F.program("kvd")?, &installed)?;
    let mut cluster = Cluster::start_in_memory(&Program::Kvd(installed.clone()), 1, &[])?;
    let kvctl = Kvctl::new(programs::kvctl()?, &cluster.endpoints());
    let name = "n".repeat(40_000);
    kvctl.run(&["role", "add", &name])?;
    cluster.member(0).kill()?;

    install(&programs::kvd()?, &installed)?;
    cluster.member(0).restart()?;
    kvctl.run(&["snapshot", "save", &file.display().to_string()])?;
    wait::until("the member warns", || {
        Ok(cluster.member(0).log().iter().any(|line| line.contains("too long for etcd")))
    })?;
    let place = kvd_tests::snapshot::restore(&programs::kvctl()?, &file, directory.path(), &[])?;
    let restored = Cluster::start_at(&Program::kvd()?, vec![place], &[])?;
    let roles = Kvctl::new(programs::kvctl()?, &restored.endpoints()).run(&["role", "list"])?;
    ensure!(roles.trim_end() == name);

    // A member makes a checkpoint when it stops.
    ensure!(cluster.member(0).terminate()?.success());
    cluster.member(0).restart()?;
    kvctl.run(&["role", "delete", &name]).map(drop)
}

/// The way back is the one of the page on upgrades.
#[test]
fn values_are_compressed_after_the_upgrade_and_can_return_to_a91b04f() -> Result<()> {
    let directory = memory_folder()?;
    let (installed, file) = (directory.path().join("kvd"), directory.path().join("snapshot.db"));
    let (old_kvd, old_kvctl) = (A91B04F.program("kvd")?, A91B04F.program("kvctl")?);
    install(&old_kvd, &installed)?;
    let mut cluster = Cluster::start_in_memory(&Program::Kvd(installed.clone()), 3, &[])?;
    let endpoints = cluster.endpoints();
    let write = |at: usize| {
        let caller = Caller::new(&endpoints[at..=at])?;
        (0..20)
            .try_for_each(|number| caller.put(&format!("o/{number:02}"), object(number)).map(drop))
    };
    let format_file = cluster.members()[0].data_dir().join("member/FORMAT");
    let is_compressed = || {
        let text = std::fs::read_to_string(&format_file)?;
        // The first checkpoint with such a value raises it again.
        Ok(text.contains("format 4\n") || text.contains("format 6\n"))
    };
    write(0)?;
    install(&programs::kvd()?, &installed)?;
    restart_all(&mut cluster)?;
    wait::until("values are compressed", || write(0).and_then(|()| is_compressed()))?;
    write(0)?;

    let restore = || {
        Kvctl::new(programs::kvctl()?, &endpoints[..1]).run(&[
            "snapshot",
            "save",
            &file.display().to_string(),
        ])?;
        let place = tempfile::tempdir_in(directory.path())?.keep();
        kvd_tests::snapshot::restore(&old_kvctl, &file, &place, &[])
    };
    let place = restore()?;
    let returned = Cluster::start_at(&Program::Kvd(old_kvd), vec![place], &[])?;
    for endpoint in [&endpoints[0], &returned.endpoints()[0]] {
        let (kvs, _) = Caller::new(std::slice::from_ref(endpoint))?.all(endpoint, "o/")?;
        ensure!(kvs.iter().map(|kv| &kv.value[..]).eq((0..20).map(object)), "{endpoint}");
    }
    Ok(())
}

/// A new member stops among old ones, an old one is refused among new ones, and neither harms its data directory.
fn replace_all_at_once(release: &Release) -> Result<()> {
    let directory = memory_folder()?;
    let (installed, old_kvd) = (directory.path().join("kvd"), release.program("kvd")?);
    install(&old_kvd, &installed)?;
    let mut cluster = Cluster::start_in_memory(&Program::Kvd(installed.clone()), 3, &[])?;
    let endpoints = cluster.endpoints();
    let before = fill(release, &endpoints)?;

    let first = cluster.member(0);
    first.terminate()?;
    let files = picture(first.data_dir())?;
    Refusal::of(&programs::kvd()?, first.arguments(), None)?.ensure_says(&WAYS)?;
    ensure!(picture(first.data_dir())? == files, "the new program has changed the directory");
    first.restart()?;
    assert_eq!(State::read(release, &endpoints[0], before.revision)?, before);

    // The operator forgets to upgrade m2.
    (0..3).try_for_each(|at| cluster.member(at).terminate().map(drop))?;
    install(&programs::kvd()?, &installed)?;
    (0..2).try_for_each(|at| cluster.member(at).spawn())?;
    cluster.members()[..2].iter().try_for_each(|member| member.wait_ready())?;
    install(&old_kvd, &installed)?;
    cluster.member(2).spawn()?;
    let caller = Caller::with(release.options(&endpoints[..2]))?;
    let written = caller.put("after", "the upgrade")?;
    for member in &cluster.members()[..2] {
        WAYS.iter().try_for_each(|way| member.wait_log(way))?;
    }
    // Without a leader, it may not answer at all.
    let status = caller
        .run(async |client| timeout(Duration::from_secs(2), client.status(&endpoints[2])).await);
    let at_old = status.ok().and_then(|status| status.ok()?.header);
    ensure!(at_old.is_none_or(|it| it.revision < written), "the old member gets entries");
    // 0.2.0 does answer, so the doctor can tell what it runs.
    if release.commit == F25E249.commit {
        let kvctl = release.as_root(Kvctl::new(programs::kvctl()?, &endpoints));
        let findings = wait::ok("doctor names the old member", || {
            let findings = String::from_utf8(kvctl.output(&["doctor"])?.stdout)?;
            ensure!(findings.contains("runs a release before 0.3.0"), "{findings}");
            Ok(findings)
        })?;
        ensure!(!findings.contains("check the network"), "{findings}");
    }

    cluster.member(2).kill()?;
    install(&programs::kvd()?, &installed)?;
    cluster.member(2).restart()?;
    Caller::with(release.options(&endpoints))?.ensure_same_hashes()?;
    for endpoint in &endpoints {
        assert_eq!(State::read(release, endpoint, before.revision)?, before, "{endpoint}");
    }
    Ok(())
}

/// Stops all members, and then starts all.
fn restart_all(cluster: &mut Cluster) -> Result<()> {
    let members = 0..cluster.members().len();
    members.clone().try_for_each(|at| cluster.member(at).terminate().map(drop))?;
    members.into_iter().try_for_each(|at| cluster.member(at).spawn())?;
    cluster.members().iter().try_for_each(|member| member.wait_ready())
}

#[test]
fn the_previous_release_is_replaced_member_by_member() -> Result<()> {
    let release = &E0150D2;
    let directory = tempfile::tempdir()?;
    let installed = directory.path().join("kvd");
    // The first call may build kvd, which must not happen under load.
    let new_kvd = programs::kvd()?;
    install(&release.program("kvd")?, &installed)?;
    let flags = [NO_ELECTIONS.to_owned()];
    let mut cluster = Cluster::start_in_memory(&Program::Kvd(installed.clone()), 3, &flags)?;
    let endpoints = cluster.endpoints();
    let before = fill(release, &endpoints)?;
    let caller = Caller::with(release.options(&endpoints))?;
    let traffic = Traffic::start(&caller, release.options(&endpoints))?;
    install(&new_kvd, &installed)?;

    // m0 stops as a follower, m1 as the leader, and m2 as the leader of two new members. Each leads after its upgrade.
    for (member, leader) in [(0, 1), (1, 1), (2, 2)] {
        move_leader(&caller, &endpoints, leader)?;
        traffic.wait_for_writes()?;
        let end = cluster.member(member).terminate()?;
        ensure!(end.success(), "m{member} ended with {end:?}");
        // The member misses these writes, so it must catch up after its upgrade.
        traffic.wait_for_writes()?;
        cluster.member(member).restart()?;
        traffic.wait_for_writes()?;
        let kvctl = release.as_root(Kvctl::new(programs::kvctl()?, &endpoints[member..=member]));
        kvctl.run(&["user", "add", &format!("m{member}:{PASSWORD}")])?;
        move_leader(&caller, &endpoints, member)?;
        traffic.wait_for_writes()?;
        caller.run(async |client| client.lease_keep_alive_once(before.lease).await)?;
    }

    traffic.stop_and_check(&caller, &endpoints[0])?;
    caller.ensure_same_hashes()?;
    for endpoint in &endpoints {
        assert_eq!(State::read(release, endpoint, before.revision)?, before, "{endpoint}");
    }
    let users =
        release.as_root(Kvctl::new(programs::kvctl()?, &endpoints)).run(&["user", "list"])?;
    assert_eq!(users, "m0\nm1\nm2\nroot\nshop\n");
    caller.run(async |client| client.lease_revoke(before.lease).await)?;
    ensure!(caller.get(LEASED)?.is_none(), "the key outlived its lease");
    Ok(())
}

/// A follower that is stopped for long gets a snapshot: a new one from an old leader, then an old one from a new leader.
#[test]
fn members_of_the_previous_release_and_new_members_exchange_snapshots() -> Result<()> {
    let release = &E0150D2;
    let directory = tempfile::tempdir()?;
    let installed = directory.path().join("kvd");
    install(&release.program("kvd")?, &installed)?;
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=5", NO_ELECTIONS];
    let program = Program::Kvd(installed.clone());
    let mut cluster = Cluster::start_in_memory(&program, 3, &flags.map(str::to_owned))?;
    let endpoints = cluster.endpoints();
    let before = fill(release, &endpoints)?;
    let caller = Caller::with(release.options(&endpoints))?;
    for (follower, kvd, leader) in [(0, programs::kvd()?, 1), (1, release.program("kvd")?, 0)] {
        install(&kvd, &installed)?;
        let at_leader = Caller::with(release.options(&endpoints[leader..=leader]))?;
        // The leader decides when it purges its log, so one absence may not be enough.
        wait::until("the follower has installed a snapshot", || {
            move_leader(&caller, &endpoints, leader)?;
            cluster.member(follower).terminate()?;
            for number in 0..100 {
                at_leader.put(&format!("missed/{number}"), "")?;
            }
            cluster.member(follower).restart()?;
            caller.ensure_same_hashes()?;
            let log = cluster.member(follower).log();
            Ok(log.iter().any(|line| line.contains("snapshot installed")))
        })?;
        assert_eq!(State::read(release, &endpoints[follower], before.revision)?, before);
    }
    Ok(())
}

/// Replaces the program at `path`, as a package does. A member runs it from its next start on.
pub(super) fn install(program: &Path, path: &Path) -> Result<()> {
    let link = path.with_extension("new");
    symlink(program, &link)?;
    Ok(std::fs::rename(link, path)?)
}

/// Makes the member with the index `to` the leader.
fn move_leader(caller: &Caller, endpoints: &[String], to: usize) -> Result<()> {
    let target =
        caller.status(&endpoints[to])?.header.context("a response has a header")?.member_id;
    wait::ok("the leader has moved", || {
        let leader = caller.leader()?;
        if leader != to {
            let request = MoveLeaderRequest { target_id: target };
            caller.run(async |client| client.at(&endpoints[leader])?.move_leader(request).await)?;
        }
        ensure!(caller.leader()? == to, "m{to} is not the leader");
        Ok(())
    })
}

fn use_released_kvctl(release: &Release) -> Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let endpoints = cluster.endpoints();
    let expected = fill(release, &endpoints)?;
    let old = release.as_root(Kvctl::new(release.program("kvctl")?, &endpoints));
    let lease = format!("{:x}", expected.lease);

    let directory = tempfile::tempdir()?;
    let snapshot = format!("{}/snapshot.db", directory.path().display());
    old.run(&["snapshot", "save", &snapshot])?;
    assert_eq!(restore(release, &[&snapshot])?, expected);

    let hash = expected.hash.to_string();
    for (words, part) in [
        (&["endpoint", "hashkv"][..], hash.as_str()),
        (&["endpoint", "status"], &endpoints[0]),
        (&["endpoint", "health"], ""),
        (&["member", "list"], "started, m0"),
        (&["alarm", "list"], ""),
        (&["put", "greeting", "hello"], "OK\n"),
        (&["get", "greet", "--prefix"], "greeting\nhello\n"),
        (&["del", "greeting"], "1\n"),
        (&["lease", "keep-alive", "--once", &lease], "keepalived with TTL(3600)"),
        (&["lease", "timetolive", "--keys", &lease], "attached keys([leased])"),
        (&["lease", "revoke", &lease], "revoked"),
        (&["lock", "mutex", "echo", "locked"], "locked\n"),
        (&["compaction", &expected.revision.to_string()], "compacted revision"),
    ] {
        let output = old.run(words)?;
        ensure!(output.contains(part), "kvctl {words:?} printed {output:?}, without {part:?}");
    }
    Ok(())
}

fn restore_snapshot(release: &Release) -> Result<()> {
    let cluster = Cluster::start(&Program::Kvd(release.program("kvd")?), 1, &[])?;
    let expected = fill(release, &cluster.endpoints())?;
    let directory = tempfile::tempdir()?;
    let snapshot = format!("{}/snapshot.db", directory.path().display());
    let old = release.as_root(Kvctl::new(release.program("kvctl")?, &cluster.endpoints()));
    old.run(&["snapshot", "save", &snapshot])?;
    assert_eq!(restore(release, &[&snapshot])?, expected);
    Ok(())
}

/// Restores a member from `source` with the new programs, and returns its state.
fn restore(release: &Release, source: &[&str]) -> Result<State> {
    let directory = memory_folder()?;
    let place = Place::new(directory.path().to_owned());
    let (data_dir, peer_url) = (directory.path().join("r"), place.peer_url());
    let restored = programs::command(programs::kvctl()?)
        .args(["snapshot", "restore", "--bump-revision=0", "--mark-compacted=false", "--name=r"])
        .arg(format!("--initial-cluster=r={peer_url}"))
        .arg(format!("--initial-advertise-peer-urls={peer_url}"))
        .arg("--data-dir")
        .arg(&data_dir)
        .args(source)
        .output()?;
    ensure!(restored.status.success(), "restoring {source:?}: {restored:?}");
    let kvd = programs::command(programs::kvd()?);
    let member = Plan::new(kvd, "r".to_owned(), data_dir, place.client_url(), peer_url).start()?;
    member.wait_ready()?;
    State::read(release, member.client_url(), 0)
}

/// Writes users if the release has them, keys with a compacted history, and a lease. Returns the resulting state.
fn fill(release: &Release, endpoints: &[String]) -> Result<State> {
    if release.has_users {
        let kvctl = Kvctl::new(release.program("kvctl")?, endpoints);
        for command in [
            &format!("user add root:{PASSWORD}"),
            "user grant-role root root",
            &format!("user add shop:{PASSWORD}"),
            "role add app",
            "role grant-permission app readwrite app/ --prefix",
            "user grant-role shop app",
            "auth enable",
        ] {
            kvctl.run(&command.split(' ').collect::<Vec<_>>())?;
        }
    }
    Caller::with(release.options(endpoints))?.run(async |client| {
        for number in 0..20 {
            client.put(format!("app/{}", number % 7), format!("value {number}")).await?;
        }
        client.delete("app/3").await?;
        client.compact(CompactionRequest { revision: 10, physical: true }).await?;
        let lease = client.lease_grant(TTL, 0).await?.id;
        client.put_with_lease(LEASED, "", lease).await?;
        anyhow::Ok(())
    })?;
    State::read(release, &endpoints[0], 0)
}

impl Release {
    fn program(&self, name: &str) -> Result<PathBuf> {
        programs::installed(&format!("released/{}/{name}", self.commit))
    }

    /// The options of a client that has all permissions.
    fn options(&self, endpoints: &[String]) -> Options {
        let options = Options::new(endpoints);
        if self.has_users { options.user("root", PASSWORD) } else { options }
    }

    /// Gives kvctl all permissions.
    fn as_root(&self, mut kvctl: Kvctl) -> Kvctl {
        kvctl.flags.extend(self.has_users.then(|| format!("--user=root:{PASSWORD}")));
        kvctl
    }
}

/// The data that [`fill`] writes, as one member reports it.
#[derive(Debug, PartialEq)]
struct State {
    revision: i64,
    /// HashKV at `revision`.
    hash: u32,
    /// All keys at `revision`.
    kvs: Vec<KeyValue>,
    /// The ID of the lease that has the key [`LEASED`].
    lease: i64,
}

impl State {
    /// Reads the state at `revision`, or the newest state for 0. Fails if the lease or the permissions have changed.
    fn read(release: &Release, endpoint: &str, revision: i64) -> Result<Self> {
        if release.has_users {
            let shop = Caller::with(Options::new([endpoint]).user("shop", PASSWORD))?;
            ensure!(shop.get("app/0")?.is_some(), "shop cannot read its key");
            let refusal = shop.run(async |client| client.get(LEASED).await).err();
            assert_eq!(refusal.and_then(|error| error.etcd()), Some(EtcdError::PermissionDenied));
        }
        Caller::with(release.options(&[endpoint.to_owned()]))?.run(async |client| {
            let (key, range_end) = prefix_range("");
            let all = RangeRequest { key, range_end, revision, ..Default::default() };
            let RangeResponse { header, kvs, .. } = client.range(all).await?;
            let newest = header.context("a response has a header")?.revision;
            let revision = if revision == 0 { newest } else { revision };
            let hash = client.hash_kv(endpoint, revision).await?.hash;
            let lease = kvs.iter().find(|kv| kv.key == LEASED).context("the leased key")?.lease;
            let terms = client.lease_time_to_live(lease, true).await?;
            assert_eq!(terms.granted_ttl, TTL);
            assert_eq!(terms.keys, [LEASED]);
            Ok(Self { revision, hash, kvs, lease })
        })
    }
}

/// The clients that run during an upgrade. All their keys are below `traffic/`.
struct Traffic {
    /// Also checks that reads are linearizable. Its short timeout may fail a write on a busy machine.
    load: Load,
    /// These writers wait as long as a [`Caller`], and none of their requests may fail.
    patient: Vec<Load>,
    watcher: JoinHandle<Result<()>>,
    /// The keys in the order of the watch's events.
    watched: Arc<Mutex<Vec<KeyValue>>>,
}

impl Traffic {
    /// The watch runs on the thread of `caller`.
    fn start(caller: &Caller, options: Options) -> Result<Self> {
        let watched = Arc::default();
        let watcher = caller.run(async |client| {
            let watch = client.watch_prefix("traffic/").await?;
            anyhow::Ok(tokio::spawn(collect(watch, Arc::clone(&watched))))
        })?;
        let shape = |name: &str, writers| Shape {
            prefix: format!("traffic/{name}/"),
            writers,
            value_bytes: VALUE_BYTES,
        };
        // Each member serves a writer until it stops; the client then moves to another member.
        let patient = (0..options.endpoints.len()).map(|first| {
            let mut options = options.clone().request_timeout(wait::TIMEOUT);
            options.silence_timeout = wait::TIMEOUT;
            options.endpoints.rotate_left(first);
            Load::of(options, shape(&first.to_string(), 1), Habits::PUTS)
        });
        let patient = patient.collect::<Result<_>>()?;
        Ok(Self { load: Load::with(options, shape("load", 4))?, patient, watcher, watched })
    }

    fn wait_for_writes(&self) -> Result<()> {
        self.load.wait_acknowledged(WRITES_PER_STEP)
    }

    /// Checks that no request failed, that no acknowledged write is lost, and that the watch saw each write once.
    fn stop_and_check(self, caller: &Caller, endpoint: &str) -> Result<()> {
        let mut ledger = self.load.stop()?;
        for writer in self.patient {
            ledger.merge(writer.stop_without_failures()?);
        }
        let (mut kvs, revision) = caller.all(endpoint, "traffic/")?;
        ledger.ensure_kept(&kvs)?;

        // The event of this write shows that the watch has delivered all earlier ones.
        let last = caller.put("traffic/last", "")?;
        let watched = || self.watched.lock();
        wait::until("the watch has caught up", || {
            let is_complete = watched().last().is_some_and(|kv| kv.mod_revision >= last);
            Ok(is_complete || self.watcher.is_finished())
        })?;
        if self.watcher.is_finished() {
            return caller.run(|_| self.watcher)?;
        }
        let mut events = watched();
        events.retain(|kv| kv.mod_revision <= revision);
        kvs.sort_by_key(|kv| kv.mod_revision);
        ensure!(*events == kvs, "{} events differ from {} writes", events.len(), kvs.len());
        Ok(())
    }
}

/// Returns only if the watch ends, which is an error.
async fn collect(mut watch: Watch, watched: Arc<Mutex<Vec<KeyValue>>>) -> Result<()> {
    loop {
        match watch.next().await {
            Some(Ok(Update::Events { events, .. })) => {
                let mut watched = watched.lock();
                watched.extend(events.into_iter().filter_map(|event| event.kv));
            }
            Some(Ok(Update::Progress { .. })) => {}
            end => bail!("the watch ended: {end:?}"),
        }
    }
}

/// A kvctl of any release, with its global flags.
struct Kvctl {
    program: PathBuf,
    flags: Vec<String>,
}

impl Kvctl {
    fn new(program: PathBuf, endpoints: &[String]) -> Self {
        let timeout = wait::TIMEOUT.as_secs();
        let flags = vec![
            format!("--endpoints={}", endpoints.join(",")),
            format!("--dial-timeout={timeout}s"),
            format!("--command-timeout={timeout}s"),
        ];
        Self { program, flags }
    }

    fn output(&self, words: &[&str]) -> Result<Output> {
        Ok(programs::command(&self.program).args(&self.flags).args(words).output()?)
    }

    /// The standard output of a command that must succeed.
    fn run(&self, words: &[&str]) -> Result<String> {
        let output = self.output(words)?;
        ensure!(output.status.success(), "kvctl {words:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}
