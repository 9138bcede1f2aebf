//! `kvctl migrate follow` copies random revisions of every shape that etcd's API allows, at its limits, while it is killed.
//!
//! `KVD_RUNS=20` runs more seeds, and with `KVD_SEED=5000` others.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kvd_client::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use kvd_client::proto::mvccpb::KeyValue;
use kvd_client::{Client, Error, EtcdError, Op, Txn};
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::programs::Etcd;
use kvd_kit::{settings, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::migration::{Migration, revision};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// The default of `--max-request-bytes`.
const REQUEST_BYTES: usize = 3 << 19;

/// Keys whose deletes are larger than any request.
const MANY: usize = 2_400;

const ALL: Bytes = Bytes::from_static(&[0]);

#[derive(Clone, Copy, Debug)]
enum Shape {
    Small,
    LargestPut,
    LargestTransaction,
    NestedTransaction,
    KeptValues,
    EndOfLargeLease,
    PrefixAndPut,
    TwoPrefixes,
    DeleteAndPut,
    PutAndDelete,
    GrantedAgain,
    GrantedAgainWithoutKeys,
}

const SHAPES: [Shape; 12] = [
    Shape::Small,
    Shape::LargestPut,
    Shape::LargestTransaction,
    Shape::NestedTransaction,
    Shape::KeptValues,
    Shape::EndOfLargeLease,
    Shape::PrefixAndPut,
    Shape::TwoPrefixes,
    Shape::DeleteAndPut,
    Shape::PutAndDelete,
    Shape::GrantedAgain,
    Shape::GrantedAgainWithoutKeys,
];

fn all_of(ops: impl IntoIterator<Item = Op>) -> Txn {
    ops.into_iter().fold(Txn::new(), Txn::then)
}

fn delete(key: &str, range_end: impl Into<Bytes>) -> Op {
    let (key, range_end) = (key.to_owned().into(), range_end.into());
    DeleteRangeRequest { key, range_end, ..Default::default() }.into()
}

/// A client of the old cluster.
struct Writer {
    client: Client,
    rng: StdRng,
    request_bytes: usize,
}

impl Writer {
    async fn commit(&self, ops: impl IntoIterator<Item = Op>) -> Result<(), Error> {
        self.client.commit(all_of(ops)).await.map(drop)
    }

    fn value(&mut self, bytes: usize) -> Bytes {
        let mut value = vec![0; bytes];
        self.rng.fill(&mut value[..]);
        value.into()
    }

    /// Puts many long keys. `lease` gives the lease of each.
    async fn fill(&self, prefix: &str, lease: impl Fn(usize) -> i64) -> Result<(), Error> {
        for keys in Vec::from_iter(0..MANY).chunks(120) {
            let put = |at: &usize| {
                Op::put_with_lease(format!("{prefix}{at:05}{:900}", ""), "v", lease(*at))
            };
            self.commit(keys.iter().map(put)).await?;
        }
        Ok(())
    }

    /// Sends a request with fewer and fewer bytes, until one is accepted. A server's id of a request varies in length, so
    /// the last bytes below the limit stay unused.
    async fn largest(
        &mut self,
        mut bytes: usize,
        send: impl AsyncFn(&Client, Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let value = self.value(bytes);
        loop {
            match send(&self.client, value.slice(..bytes)).await {
                Err(Error::Etcd(EtcdError::RequestTooLarge)) => bytes -= 4,
                sent => return sent,
            }
        }
    }

    async fn write(&mut self, shape: Shape) -> Result<(), Error> {
        let name = format!("{shape:?}/");
        let key = |end: &dyn std::fmt::Display| format!("{name}{end}");
        let lease = 1 + shape as i64;
        match shape {
            Shape::Small => {
                for _ in 0..100 {
                    let key = key(&self.rng.random_range(0..9));
                    let bytes = self.rng.random_range(0..5_000);
                    let op = if bytes % 4 == 0 {
                        Op::delete(key)
                    } else {
                        Op::put(key, self.value(bytes))
                    };
                    self.commit([op]).await?;
                }
            }
            Shape::LargestPut => {
                let put =
                    async |client: &Client, value| client.put("largest", value).await.map(drop);
                self.largest(self.request_bytes, put).await?;
            }
            Shape::LargestTransaction => {
                let send = async |client: &Client, value: Bytes| {
                    let put = |at| Op::put(format!("full/{at}"), value.clone());
                    client.commit(all_of((0..128).map(put))).await.map(drop)
                };
                self.largest(self.request_bytes / 128, send).await?;
            }
            Shape::NestedTransaction => {
                let inner = |outer: u32| {
                    all_of((0..64).map(|at: u32| Op::put(key(&(64 * at + outer)), "v")))
                };
                self.commit((0..64).map(|outer| inner(outer).into())).await?;
            }
            Shape::KeptValues => {
                self.client.lease_grant(900, lease).await?;
                for at in 0..4 {
                    let value = self.value(self.request_bytes / 2);
                    self.client.put(key(&at), value).await?;
                }
                let keep = |at| PutRequest {
                    key: key(&at).into(),
                    ignore_value: true,
                    lease,
                    ..Default::default()
                };
                self.commit((0..4).map(|at| keep(at).into())).await?;
            }
            Shape::EndOfLargeLease => {
                self.client.lease_grant(900, lease).await?;
                let other = self.rng.random_range(9..99);
                self.fill(&name, |at| if at % other == 1 { 0 } else { lease }).await?;
                self.client.lease_revoke(lease).await?;
            }
            Shape::PrefixAndPut => {
                self.fill(&key(&"a"), |_| 0).await?;
                self.commit([delete(&key(&"a"), key(&"b")), Op::put(key(&"b"), "v")]).await?;
            }
            Shape::TwoPrefixes => {
                self.fill(&name, |_| 0).await?;
                let kept = self.rng.random_range(1..MANY - 9);
                let [first, second] = [kept, kept + 3].map(|at| key(&format!("{at:05}")));
                let mut ops = [delete(&name, first), delete(&second, key(&"a"))];
                ops.shuffle(&mut self.rng);
                self.commit(ops).await?;
            }
            // etcd allows it only with a range that has no end.
            Shape::DeleteAndPut => {
                self.commit(["~a", "~b"].map(|key| Op::put(key, "1"))).await?;
                self.commit([delete("~", ALL), Op::put("~a", "2")]).await?;
            }
            // And this only in nested transactions.
            Shape::PutAndDelete => {
                self.commit([Op::put(key(&9), "stays")]).await?;
                let ops = [Op::put(key(&1), "v"), Op::delete(key(&1))];
                self.commit(ops.map(|op| all_of([op]).into())).await?;
            }
            Shape::GrantedAgain | Shape::GrantedAgainWithoutKeys => {
                // The snapshot has the first grant.
                self.client.lease_revoke(lease).await?;
                self.client.lease_grant(if self.rng.random() { 400 } else { 3_600 }, lease).await?;
                if matches!(shape, Shape::GrantedAgain) {
                    self.commit([Op::put_with_lease("owner", "second", lease)]).await?;
                }
            }
        }
        Ok(())
    }
}

/// The hash of the history, all keys, and the time to live of each lease.
type Content = (u32, Vec<KeyValue>, BTreeMap<i64, i64>);

/// The content of a cluster, and the seconds that each lease has left.
fn content(cluster: &Cluster) -> Result<(Content, Vec<i64>)> {
    let url = cluster.endpoints().remove(0);
    Caller::new(&cluster.endpoints())?.run(|client| async move {
        let keys = client
            .range(RangeRequest { key: ALL, range_end: ALL, ..Default::default() })
            .await?
            .kvs;
        let mut leases = BTreeMap::new();
        for lease in client.lease_leases().await?.leases {
            leases.insert(lease.id, client.lease_time_to_live(lease.id, false).await?);
        }
        let granted = leases.iter().map(|(id, lease)| (*id, lease.granted_ttl)).collect();
        let hash = client.hash_kv(&url, 0).await?.hash;
        Ok(((hash, keys, granted), leases.values().map(|lease| lease.ttl).collect()))
    })
}

fn migrates(from: &Program, to: &Program, request_bytes: usize, seed: u64) -> Result<()> {
    let (folder, mut rng) = (memory_folder()?, StdRng::seed_from_u64(seed));
    let old = Cluster::start_in_memory(from, 1, &[format!("--max-request-bytes={request_bytes}")])?;
    let source = Caller::new(&old.endpoints())?;
    source.run(|client| async move {
        for shape in [Shape::GrantedAgain, Shape::GrantedAgainWithoutKeys] {
            client.lease_grant(900, 1 + shape as i64).await?;
        }
        client
            .commit(all_of([Op::put_with_lease("owner", "first", 1 + Shape::GrantedAgain as i64)]))
            .await
    })?;
    let is_kvd = matches!(to, Program::Kvd(_));
    let etcdutl = (!is_kvd).then(|| Etcd::V3_7.program("etcdutl")).transpose()?;
    let (migration, places) =
        Migration::prepare(&old.endpoints(), None, folder.path(), 1, etcdutl.as_deref())?;
    // The two programs count a request's bytes differently.
    let flags =
        Vec::from_iter((!is_kvd).then(|| format!("--max-request-bytes={}", request_bytes + 4096)));
    let new = Cluster::start_at(to, places, &flags)?;
    let (target, mut follow) = (Caller::new(&new.endpoints())?, migration.follow()?);
    let mut shapes = SHAPES;
    shapes.shuffle(&mut rng);
    for shape in shapes {
        let drawn = StdRng::from_rng(&mut rng);
        let written = source.run(|client| async move {
            Writer { client, rng: drawn, request_bytes }.write(shape).await
        });
        written.with_context(|| format!("{shape:?}"))?;
        ensure!(follow.is_running()?, "follow has ended at or before {shape:?}");
        if rng.random_bool(0.4) {
            drop(follow);
            follow = migration.follow()?;
        }
    }
    let last = revision(&source)?;
    wait::until("all is copied", || {
        ensure!(follow.is_running()?, "follow has ended");
        Ok(revision(&target)? == last)
    })?;
    // An old kvd serves no keys after the switch.
    let (before, _) = content(&old)?;
    migration.switch()?;
    let (after, left) = content(&new)?;
    ensure!(before.2 == after.2, "the leases {:?} became {:?}", before.2, after.2);
    ensure!(before == after, "the keys or their history differ");
    for (id, left) in before.2.into_keys().zip(left) {
        let had =
            source.run(|client| async move { client.lease_time_to_live(id, false).await })?.ttl;
        ensure!(left >= had - 1, "lease {id} had {had} s, and has {left} s");
    }
    Ok(())
}

fn all_seeds_migrate(from: &Program, to: &Program, request_bytes: usize) -> Result<()> {
    let run =
        |seed| migrates(from, to, request_bytes, seed).with_context(|| format!("seed {seed}"));
    settings::seeds(1).try_for_each(run)
}

/// The new members have the default limit on requests.
#[test]
fn every_revision_of_etcd_reaches_kvd() -> Result<()> {
    all_seeds_migrate(&Program::etcd_of(Etcd::V3_7)?, &Program::kvd()?, 2 * REQUEST_BYTES)
}

#[test]
fn every_revision_of_kvd_reaches_kvd() -> Result<()> {
    all_seeds_migrate(&Program::kvd()?, &Program::kvd()?, REQUEST_BYTES)
}

#[test]
fn every_revision_of_kvd_reaches_etcd() -> Result<()> {
    all_seeds_migrate(&Program::kvd()?, &Program::etcd_of(Etcd::V3_7)?, REQUEST_BYTES)
}

#[test]
fn a_new_etcd_with_lower_limits_is_found_and_mended_by_the_advice() -> Result<()> {
    let (folder, etcd) = (memory_folder()?, Program::etcd_of(Etcd::V3_7)?);
    let flags = ["--max-request-bytes=5242880".to_owned(), "--max-txn-ops=300".to_owned()];
    let old = Cluster::start_in_memory(&Program::kvd()?, 1, &flags)?;
    let etcdutl = Etcd::V3_7.program("etcdutl")?;
    let (migration, places) =
        Migration::prepare(&old.endpoints(), None, folder.path(), 1, Some(&etcdutl))?;
    let mut new = Cluster::start_at(&etcd, places.clone(), &[])?;
    let found = migration.run(&["follow", "--dry-run"]).err().context("nothing is in the way")?;
    ensure!(found.to_string().contains(&flags.join(" and ")), "{found}");
    let last = Caller::new(&old.endpoints())?.put("k", vec![0; 3_000_000])?;
    let failed = migration.run(&["follow"]).err().context("follow has ended well")?;
    let advised = "--max-request-bytes=3145728";
    ensure!(failed.to_string().contains(advised), "{failed}");
    new.member(0).terminate()?;
    drop(new);
    let new = Cluster::start_at(&etcd, places, &[advised.to_owned()])?;
    let (target, _follow) = (Caller::new(&new.endpoints())?, migration.follow()?);
    wait::until("the put is copied", || Ok(revision(&target)? == last))
}
