//! Checks that kvd opens the data directories, snapshots and backups of earlier releases completely.
//!
//! The archives are in `tests/released`. Every expected value is what the release that wrote the archive reported.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kvd_client::proto::etcdserverpb::kv_client::KvClient;
use kvd_client::proto::etcdserverpb::{AuthenticateRequest, PutRequest};
use kvd_client::{EtcdError, Options};
use kvd_cluster::{Member, Plan, start_cluster};
use kvd_kit::cluster::Place;
use kvd_kit::{programs, wait};
use kvd_tests::fault::caller::Caller;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The state in a release's archive.
struct Release {
    commit: &'static str,
    revision: i64,
    /// HashKV at `revision`.
    hash: u32,
    /// The ID of the only lease, its TTL in seconds, and its key.
    lease: (i64, i64, &'static str),
    /// Whether authentication is enabled, with the users `root` and `shop`.
    has_users: bool,
    /// Whether `app/` has a quota of 1 MB and 100 keys.
    has_quota: bool,
}

const DF77319: Release = Release {
    commit: "df77319",
    revision: 48,
    hash: 3_042_415_808,
    lease: (8_358_827_098_180_589_850, 315_360_000, "leased"),
    has_users: false,
    has_quota: false,
};

const A91B04F: Release = Release {
    commit: "a91b04f",
    revision: 64,
    hash: 486_758_929,
    lease: (456_481_785_418_690_718, 100_000_000, "app/leased"),
    has_users: true,
    has_quota: false,
};

const F25E249: Release = Release {
    commit: "f25e249",
    revision: 97,
    hash: 3_059_618_654,
    lease: (6_673_345_912_638_210_604, 100_000_000, "app/leased"),
    has_users: true,
    has_quota: true,
};

const E0150D2: Release = Release {
    commit: "e0150d2",
    revision: 10_097,
    hash: 2_499_555_888,
    lease: (3_063_068_856_356_093_151, 100_000_000, "app/leased"),
    has_users: true,
    has_quota: true,
};

/// The password of both users.
const PASSWORD: &str = "secret";
/// The peer ports of `m0` to `m2` on 127.0.0.1. The data directories store them, so a test cannot choose others.
const PEER_PORTS: [u16; 3] = [28_791, 28_793, 28_795];
/// A test listens on this port while it uses [`PEER_PORTS`].
const LOCK_PORT: u16 = 28_789;
/// Flags of `snapshot restore` that keep the revision and the history, and so the hash.
const KEEP_HISTORY: [&str; 2] = ["--bump-revision=0", "--mark-compacted=false"];

#[test]
fn data_directories_of_df77319_open_whole() -> Result<()> {
    let archive = Archive::unpack(&DF77319)?;
    let founders = archive.start_founders()?;
    founders.members.iter().try_for_each(|member| archive.check(member))
}

#[test]
fn data_directories_of_a91b04f_open_whole() -> Result<()> {
    let archive = Archive::unpack(&A91B04F)?;
    let founders = archive.start_founders()?;
    founders.members.iter().try_for_each(|member| archive.check(member))?;
    let request_id = "926e43350118736c.77.1.0";
    founders.members.iter().try_for_each(|member| check_session(member, request_id, &A91B04F))
}

#[test]
fn data_directories_of_f25e249_open_whole() -> Result<()> {
    let archive = Archive::unpack(&F25E249)?;
    let founders = archive.start_founders()?;
    founders.members.iter().try_for_each(|member| archive.check(member))?;
    let request_id = "5863a1ac2c2df3a7.117.1.0";
    founders.members.iter().try_for_each(|member| check_session(member, request_id, &F25E249))
}

#[test]
fn data_directories_of_e0150d2_open_whole() -> Result<()> {
    let archive = Archive::unpack(&E0150D2)?;
    let founders = archive.start_founders()?;
    founders.members.iter().try_for_each(|member| archive.check(member))?;
    let request_id = "c3fcc73775d5a84a.10118.1.0";
    founders.members.iter().try_for_each(|member| check_session(member, request_id, &E0150D2))
}

/// The snapshot has 22 MB, so it is restored only once.
#[test]
fn the_snapshot_of_e0150d2_restores_whole() -> Result<()> {
    let archive = Archive::unpack(&E0150D2)?;
    archive.check(&archive.restore("exact", &[&["snap.db"][..], &KEEP_HISTORY].concat())?)
}

#[test]
fn the_snapshot_of_f25e249_restores_whole() -> Result<()> {
    Archive::unpack(&F25E249)?.check_restores(&["snap.db"])
}

/// The backup's snapshot is empty. Only its two journals have the keys, the dictionaries, the quota and the users.
#[test]
fn the_encrypted_backup_of_f25e249_restores_whole() -> Result<()> {
    let archive = Archive::unpack(&F25E249)?;
    let location = format!("file://{}/backups", archive.path().display());
    archive.check_restores(&[&location, "--backup-key-file=backup.key"])
}

#[test]
fn the_snapshot_of_df77319_restores_whole() -> Result<()> {
    Archive::unpack(&DF77319)?.check_restores(&["snap.db"])
}

#[test]
fn the_snapshot_of_a91b04f_restores_whole() -> Result<()> {
    Archive::unpack(&A91B04F)?.check_restores(&["snap.db"])
}

/// The backup's snapshot ends at revision 43. Only its journal has the later writes, the lease and the users.
#[test]
fn the_encrypted_backup_of_a91b04f_restores_whole() -> Result<()> {
    let archive = Archive::unpack(&A91B04F)?;
    let location = format!("file://{}/backups", archive.path().display());
    let source = [location.as_str(), "--backup-key-file=backup.key"];
    archive.check_restores(&source)?;

    let member =
        archive.restore("earlier", &[&source[..], &KEEP_HISTORY, &["--at=45"]].concat())?;
    let endpoint = member.client_url().to_owned();
    let (kvs, revision) = Caller::new(std::slice::from_ref(&endpoint))?.all(&endpoint, "app/")?;
    let values: Vec<&[u8]> = kvs.iter().map(|kv| &kv.value[..]).collect();
    assert_eq!(revision, 45);
    assert_eq!(values, [b"v1", b"v2", b"v3", b"v4"]);
    Ok(())
}

/// An unpacked archive.
struct Archive {
    release: &'static Release,
    directory: TempDir,
}

/// The members that wrote an archive, running the kvd of this tree.
struct Founders {
    members: Vec<Member>,
    /// Declared after `members`, so that it is released after they end.
    _lock: TcpListener,
}

impl Archive {
    fn unpack(release: &'static Release) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let file = programs::workspace().join(format!("tests/released/{}.tar.gz", release.commit));
        let mut tar = programs::command("tar");
        let unpacked = tar.arg("-xzf").arg(&file).arg("-C").arg(directory.path()).output()?;
        ensure!(unpacked.status.success(), "unpacking {}: {unpacked:?}", file.display());
        Ok(Self { release, directory })
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn start_founders(&self) -> Result<Founders> {
        // The first call may build kvd, which must not delay the tests that wait for the ports.
        let kvd = programs::kvd()?;
        let lock = lock_peer_ports()?;
        let plans = PEER_PORTS.iter().enumerate().map(|(at, port)| {
            let place = Place::new(self.path().join("d"));
            let mut plan =
                plan(&kvd, &format!("m{at}"), &place, format!("http://127.0.0.1:{port}"));
            plan.arguments.push("--initial-cluster-token=t28790".to_owned());
            plan
        });
        let founders = Founders { members: start_cluster(plans.collect())?, _lock: lock };
        founders.members.iter().try_for_each(Member::wait_ready)?;
        Ok(founders)
    }

    /// Starts a new cluster of one member from the result of `kvctl snapshot restore` with these arguments.
    fn restore(&self, name: &str, arguments: &[&str]) -> Result<Member> {
        let place = Place::new(self.path().to_owned());
        let peer_url = place.peer_url();
        let restored = programs::command(programs::kvctl()?)
            .current_dir(self.path())
            .args(["snapshot", "restore", "--name", name, "--data-dir", name])
            .arg(format!("--initial-cluster={name}={peer_url}"))
            .arg(format!("--initial-advertise-peer-urls={peer_url}"))
            .args(arguments)
            .output()?;
        ensure!(restored.status.success(), "restoring {arguments:?}: {restored:?}");
        let member = plan(&programs::kvd()?, name, &place, peer_url).start()?;
        member.wait_ready()?;
        Ok(member)
    }

    fn check_restores(&self, source: &[&str]) -> Result<()> {
        self.check(&self.restore("exact", &[source, &KEEP_HISTORY].concat())?)?;
        // By default, a restored cluster begins at a later revision, so its history has another hash.
        self.check_state(&self.restore("default", source)?)
    }

    /// Checks that a member has the archive's state and history.
    fn check(&self, member: &Member) -> Result<()> {
        self.check_state(member)?;
        let endpoint = member.client_url();
        let reply = self.root(member)?.run(async |client| client.hash_kv(endpoint, 0).await)?;
        let found = (reply.header.context("a response has a header")?.revision, reply.hash);
        let expected = (self.release.revision, self.release.hash);
        assert_eq!(found, expected, "revision and hash of {}", member.name());
        Ok(())
    }

    /// Checks that a member has the archive's keys with their revisions, its lease, its quota and its users.
    fn check_state(&self, member: &Member) -> Result<()> {
        let content = std::fs::read(self.path().join("content.json"))?;
        let expected: Value = serde_json::from_slice(&content)?;
        let found = self.kvctl(member, &["get", "", "--prefix"])?;
        ensure!(found["kvs"] == expected["kvs"], "{} has other keys", member.name());

        let (id, ttl, key) = self.release.lease;
        let root = self.root(member)?;
        let leases = root.run(async |client| client.lease_leases().await)?.leases;
        assert_eq!(leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), [id]);
        let lease = root.run(async |client| client.lease_time_to_live(id, true).await)?;
        assert_eq!(lease.granted_ttl, ttl);
        assert_eq!(lease.keys, [key]);

        let quotas = root.run(async |client| client.quota_list(Default::default()).await)?.quotas;
        let found = quotas.iter().map(|it| (it.limits.map(|it| (it.bytes, it.keys)), it.used_keys));
        let expected = self.release.has_quota.then_some((Some((Some(1_000_000), Some(100))), 10));
        assert_eq!(found.collect::<Vec<_>>(), Vec::from_iter(expected));

        if self.release.has_users { self.check_users(member) } else { Ok(()) }
    }

    fn check_users(&self, member: &Member) -> Result<()> {
        assert_eq!(self.kvctl(member, &["user", "list"])?["users"], json!(["root", "shop"]));
        // Read and write from `app/` to `app0`.
        let permission = json!([{"permType": 2, "key": "YXBwLw==", "range_end": "YXBwMA=="}]);
        assert_eq!(self.kvctl(member, &["role", "get", "app"])?["perm"], permission);

        let shop = Caller::with(Options::new([member.client_url()]).user("shop", PASSWORD))?;
        ensure!(shop.get("app/by-shop")?.is_some(), "shop cannot read its key");
        let refusal = |caller: &Caller| {
            let read = caller.run(async |client| client.get("outside").await);
            read.err().and_then(|error| error.etcd())
        };
        assert_eq!(refusal(&shop), Some(EtcdError::PermissionDenied));
        let anonymous = Caller::with(Options::new([member.client_url()]))?;
        assert_eq!(refusal(&anonymous), Some(EtcdError::UserEmpty));
        Ok(())
    }

    /// A caller that has all permissions.
    fn root(&self, member: &Member) -> Result<Caller> {
        let options = Options::new([member.client_url()]);
        Caller::with(if self.release.has_users { options.user("root", PASSWORD) } else { options })
    }

    /// The JSON output of a command that runs with all permissions.
    fn kvctl(&self, member: &Member, words: &[&str]) -> Result<Value> {
        let timeout = format!("{}s", wait::TIMEOUT.as_secs());
        let output = programs::command(programs::kvctl()?)
            .args(["--endpoints", member.client_url(), "-w", "json"])
            .args(["--dial-timeout", &timeout, "--command-timeout", &timeout])
            .args(self.release.has_users.then(|| format!("--user=root:{PASSWORD}")))
            .args(words)
            .output()?;
        ensure!(output.status.success(), "kvctl {words:?}: {output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

/// Repeats the last write in a release's log with its request ID. The session must return the stored response.
fn check_session(member: &Member, request_id: &str, release: &Release) -> Result<()> {
    let response = Caller::with(Options::new([member.client_url()]))?.run(async |client| {
        let login = AuthenticateRequest { name: "shop".into(), password: PASSWORD.into() };
        let token = client.authenticate(login).await?.token;
        let put = PutRequest { key: "app/by-shop".into(), value: "1".into(), ..Default::default() };
        let mut request = tonic::Request::new(put);
        request.set_timeout(wait::TIMEOUT);
        request.metadata_mut().insert("token", token.parse()?);
        request.metadata_mut().insert("kvd-request-id", request_id.parse()?);
        anyhow::Ok(KvClient::new(client.channel()).put(request).await?)
    })?;
    let is_repeated = response.metadata().get("kvd-repeated").is_some_and(|value| value == "true");
    ensure!(is_repeated, "{} applied the write again", member.name());
    let header = response.into_inner().header.context("a response has a header")?;
    assert_eq!(header.revision, release.revision);
    Ok(())
}

fn plan(kvd: &Path, name: &str, place: &Place, peer_url: String) -> Plan {
    let data_dir = place.folder.join(name);
    Plan::new(programs::command(kvd), name.to_owned(), data_dir, place.client_url(), peer_url)
}

/// Waits until no other test on this machine uses [`PEER_PORTS`]. Unlike a lock file, a listening socket works across
/// users and source trees, and covers exactly the processes that share these ports.
fn lock_peer_ports() -> Result<TcpListener> {
    let listen = |port| {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).with_context(|| format!("port {port}"))
    };
    wait::ok("the archives' ports are free", || {
        let lock = listen(LOCK_PORT)?;
        // The members of a killed test end a moment after it.
        PEER_PORTS.into_iter().try_for_each(|port| listen(port).map(drop))?;
        Ok(lock)
    })
}
