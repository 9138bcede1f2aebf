//! Sets quotas and writes until they are full. After each step, the usage that a member lists must be what this client
//! counts from its own acknowledged writes, and within the limits.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_check::{DeleteRequest, KeyRange, Outcome, PutRequest, Request, TxnOp, TxnRequest};
use kvd_core::auth::ROOT;
use kvd_proto::quota as pb;
use kvd_proto::quota::quotas_client::QuotasClient;
use kvd_proto::quota::scope::Of;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::Scene;
use super::asker::Asker;

/// The numbers of its clients begin here.
const CLIENTS: u64 = 70;

/// Writes that are sent at the same time.
const AT_ONCE: u64 = 3;

/// Steps under one quota.
const STEPS: usize = 12;

/// Time limit for a call about quotas.
const LIMIT: Duration = Duration::from_secs(1);

/// Works until told to stop.
pub async fn work(scene: Scene, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let members: Vec<Channel> = (0..scene.members.len()).map(|at| scene.connect(at)).collect();
    let askers = (0..AT_ONCE).map(|at| Asker::at(&scene, CLIENTS + at, 0)).collect();
    let mut client = Client { scene, members, askers, written: 0 };
    for number in 0.. {
        if !client.scene.goes_on() {
            return;
        }
        let mut round = Round { prefix: format!("quota/{number}/"), changes: BTreeMap::new() };
        if client.play(&mut round, &mut rng).await.is_none() {
            client.scene.record.count("quotas given up");
        }
        // Where there are users, all clients then write for a quota, whose rows are part of the members' hashes.
        let scope = Some(pb::Scope { of: Some(Of::User(ROOT.to_owned())) });
        let mut member = client.member(&mut rng);
        if rng.random_bool(0.7) {
            let set = member.quota_set(pb::QuotaSetRequest { scope, limits: None });
            let _may_fail = timeout(LIMIT, set).await;
        } else {
            let _may_fail =
                timeout(LIMIT, member.quota_remove(pb::QuotaRemoveRequest { scope })).await;
        }
    }
}

struct Client {
    scene: Scene,
    members: Vec<Channel>,
    askers: Vec<Asker>,
    written: u64,
}

/// The life of one prefix.
struct Round {
    prefix: String,
    /// The changes of each key by their revisions: the length of the value, or `None` for a delete.
    changes: BTreeMap<String, BTreeMap<i64, Option<usize>>>,
}

impl Client {
    /// `None` once an outcome is unknown, because the usage is then unknown too.
    async fn play(&mut self, round: &mut Round, rng: &mut StdRng) -> Option<()> {
        // The quota finds keys and history.
        for _ in 0..rng.random_range(1..4) {
            self.write(round, rng).await?;
        }
        let (bytes, keys) = round.usage(0);
        let (bytes, keys) = (bytes + rng.random_range(0..900), keys + rng.random_range(0..3));
        let scope = Some(pb::Scope { of: Some(Of::Prefix(round.prefix.clone().into())) });
        let limits = Some(pb::Limits { bytes: Some(bytes), keys: Some(keys), rate: None });
        let set = pb::QuotaSetRequest { scope: scope.clone(), limits };
        timeout(LIMIT, self.member(rng).quota_set(set)).await.ok()?.ok()?;
        for _ in 0..STEPS {
            self.write(round, rng).await?;
            let mut member = self.member(rng);
            let Ok(Ok(list)) = timeout(LIMIT, member.quota_list(pb::QuotaListRequest {})).await
            else {
                continue;
            };
            let list = list.into_inner();
            let quota = list.quotas.iter().find(|quota| quota.scope == scope);
            let used = quota.map(|quota| (quota.used_bytes, quota.used_keys));
            let counted = round.usage(list.compact_revision);
            assert_eq!(used, Some(counted), "the bytes and keys of {}", round.prefix);
            assert!(counted.0 <= bytes && counted.1 <= keys, "{quota:?} is exceeded");
            self.scene.record.count(if counted.1 == keys {
                "full quotas"
            } else {
                "quotas with room"
            });
        }
        Some(())
    }

    fn member(&self, rng: &mut StdRng) -> QuotasClient<Channel> {
        QuotasClient::new(self.members[rng.random_range(0..self.members.len())].clone())
    }

    /// Sends several writes at once. Each puts a key, and some also delete another one.
    async fn write(&mut self, round: &mut Round, rng: &mut StdRng) -> Option<()> {
        self.scene.pause(rng).await;
        self.scene.goes_on().then_some(())?;
        let mut writes = JoinSet::new();
        for mut asker in self.askers.drain(..) {
            self.written += 1;
            let number = rng.random_range(0..8);
            let (key, value) = (format!("{}{number}", round.prefix), format!("q{}", self.written));
            let other =
                rng.random_bool(0.3).then(|| format!("{}{}", round.prefix, (number + 1) % 8));
            let mut success = vec![TxnOp::Put(PutRequest::of(key.clone(), value.clone()))];
            success.extend(other.iter().map(|other| {
                TxnOp::DeleteRange(DeleteRequest {
                    keys: KeyRange::one(other.clone()),
                    prev_kv: true,
                })
            }));
            let request = Request::Txn(TxnRequest { success, ..TxnRequest::default() });
            let mut rng = StdRng::seed_from_u64(rng.random());
            writes.spawn(async move {
                asker.go_elsewhere(&mut rng);
                (asker.ask_here(&mut rng, request).await, asker, (key, value.len()), other)
            });
        }
        let mut is_known = true;
        for (outcome, asker, (key, length), deleted) in writes.join_all().await {
            self.askers.push(asker);
            is_known &= outcome != Outcome::Unknown;
            if let Outcome::Answered { revision, .. } = outcome {
                round.changes.entry(key).or_default().insert(revision, Some(length));
                if let Some(key) = deleted {
                    round.changes.entry(key).or_default().insert(revision, None);
                }
            }
        }
        is_known.then_some(())
    }
}

impl Round {
    /// Bytes and keys at this compaction mark.
    fn usage(&self, compacted: i64) -> (u64, u64) {
        let (mut bytes, mut keys) = (0, 0);
        for (key, changes) in &self.changes {
            let (mut created, mut version) = (0, 0);
            for (&revision, value) in changes {
                let Some(value) = value else {
                    version = 0;
                    continue;
                };
                if version == 0 {
                    created = revision;
                }
                version += 1;
                let superseded = changes.range(revision + 1..).next().map(|(next, _)| *next);
                if superseded.is_none_or(|superseded| superseded > compacted) {
                    // Five fields of protobuf, two of them with a short length.
                    let numbers =
                        [created, revision, version].map(|it| u64::from(it.ilog2() / 7 + 1));
                    bytes += 7 + (key.len() + value) as u64 + numbers.iter().sum::<u64>();
                }
                keys += u64::from(superseded.is_none());
            }
        }
        (bytes, keys)
    }
}
