//! Leases of copied keys. The destination's lease has the id of the source's one. It is renewed while that one lives, and
//! ends by itself if the mirror does not run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvd_client::{Client, Error, EtcdError};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Requests about leases that are sent together.
const TOGETHER: usize = 64;
/// The least time of a lease in the destination, so that the mirror can renew it.
const SECONDS_MIN: i64 = 10;
/// A lease with less time than this is renewed, if the source's lease lives.
const SPARE: Duration = Duration::from_secs(5);
/// The least time between two checks of a lease.
const CHECK_MIN: Duration = Duration::from_secs(1);

pub(super) struct Leases {
    source: Client,
    destination: Client,
    /// The leases that the destination has.
    known: BTreeMap<i64, Lease>,
}

/// A lease in the destination.
#[derive(Clone, Copy)]
struct Lease {
    end: Instant,
    check: Instant,
}

impl Lease {
    fn new(seconds: i64, now: Instant) -> Self {
        let left =
            Duration::from_secs(u64::try_from(seconds).unwrap_or(0).min(u64::from(u32::MAX)));
        Self { end: now + left, check: now + (left / 3).max(CHECK_MIN) }
    }
}

impl Leases {
    pub(super) fn new(source: Client, destination: Client) -> Self {
        Self { source, destination, known: BTreeMap::new() }
    }

    /// Continues with the leases that an earlier mirror made. Returns whether some may have ended too early.
    pub(super) async fn adopt(&mut self) -> Result<bool, Error> {
        let ids = |client: Client| async move {
            let leases = client.lease_leases().await?.leases;
            Ok::<_, Error>(leases.iter().map(|lease| lease.id).collect::<BTreeSet<i64>>())
        };
        let (source, destination) =
            (ids(self.source.clone()).await?, ids(self.destination.clone()).await?);
        let now = Instant::now();
        let both = source.intersection(&destination);
        self.known = both.map(|id| (*id, Lease { end: now, check: now })).collect();
        Ok(!source.is_subset(&destination))
    }

    /// The lease for a copy; 0 if the source's lease has ended, because the deletion of its keys will be copied.
    pub(super) fn of(&self, id: i64) -> i64 {
        if self.known.contains_key(&id) { id } else { 0 }
    }

    /// Forgets all leases, because the destination does not have one of them.
    pub(super) fn forget(&mut self) {
        self.known.clear();
    }

    /// Grants those of these leases that the destination does not have.
    pub(super) async fn ensure(&mut self, ids: &BTreeSet<i64>) -> Result<(), Error> {
        let missing: Vec<i64> =
            ids.iter().copied().filter(|id| *id != 0 && !self.known.contains_key(id)).collect();
        for ids in missing.chunks(TOGETHER) {
            let mut answers = JoinSet::new();
            for (id, left) in left(&self.source, ids).await? {
                let client = self.destination.clone();
                answers.spawn(async move {
                    let granted = client.lease_grant(left.max(SECONDS_MIN), id).await;
                    match granted {
                        Err(Error::Etcd(EtcdError::LeaseExist)) => {
                            client.lease_keep_alive_once(id).await.map(|lease| (id, lease.ttl))
                        }
                        granted => granted.map(|lease| (id, lease.ttl)),
                    }
                });
            }
            let now = Instant::now();
            for answer in answers.join_all().await {
                let (id, seconds) = answer?;
                self.known.insert(id, Lease::new(seconds, now));
            }
        }
        Ok(())
    }

    /// Renews leases whose source lives longer. Returns whether one had ended before, with its keys.
    pub(super) async fn renew(&mut self) -> Result<bool, Error> {
        let now = Instant::now();
        let due = self.known.iter().filter(|(_, lease)| lease.check <= now);
        let due: Vec<i64> = due.map(|(id, _)| *id).collect();
        let mut lost = false;
        for ids in due.chunks(TOGETHER) {
            let now = Instant::now();
            let left = left(&self.source, ids).await?;
            let mut answers = JoinSet::new();
            for id in ids {
                let Some(lease) = self.known.get_mut(id) else { continue };
                let Some(seconds) = left.get(id) else {
                    self.known.remove(id);
                    continue;
                };
                let source = Lease::new(*seconds, now);
                if source.end <= lease.end && lease.end > now + SPARE {
                    lease.check = now + ((lease.end - now) / 3).max(CHECK_MIN);
                    continue;
                }
                let (id, client) = (*id, self.destination.clone());
                answers.spawn(async move { (id, client.lease_keep_alive_once(id).await) });
            }
            for (id, answer) in answers.join_all().await {
                match answer {
                    Ok(answer) => {
                        self.known.insert(id, Lease::new(answer.ttl, now));
                    }
                    Err(Error::Etcd(EtcdError::LeaseNotFound)) => {
                        self.known.remove(&id);
                        lost = true;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(lost)
    }
}

/// Seconds left of those of these leases that have not ended.
async fn left(client: &Client, ids: &[i64]) -> Result<BTreeMap<i64, i64>, Error> {
    let mut answers = JoinSet::new();
    for id in ids.iter().copied() {
        let client = client.clone();
        answers.spawn(async move { client.lease_time_to_live(id, false).await });
    }
    let mut left = BTreeMap::new();
    for answer in answers.join_all().await {
        let answer = answer?;
        if answer.ttl >= 0 {
            left.insert(answer.id, answer.ttl);
        }
    }
    Ok(left)
}
