//! Gives the new cluster the old one's leases with their times, and keeps them alive there until the old cluster has ended
//! them.
//!
//! A lease that ends too early in the new cluster would delete keys in a revision that the old one does not have. kvd
//! prevents that while it has the [hold], and imports any times. Other servers can only grant and renew. So there a lease
//! is renewed whenever little time is left, by a loop that never waits for the old cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::try_join_all;
use kvd_client::proto::migration::{self, ImportRequest};
use kvd_client::{Error, EtcdError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{RwLock, RwLockWriteGuard};
use tokio::time::{Instant, sleep};

use super::hold;
use super::round::Fate;
use super::side::{Side, TOGETHER, revision_of};
use crate::failure::Failure;
use crate::transfer::patience::RETRY;

/// Minimum interval between two passes over all leases of the old cluster.
const PAUSE: Duration = Duration::from_secs(1);
/// Interval between two checks for leases with little time left. The shortest lease has 2 s by default.
const POLL: Duration = Duration::from_millis(200);
/// A lease with less time than this is renewed, or with less than two thirds of its time if that is shorter.
const SPARE: Duration = Duration::from_secs(20);
/// Servers round the remaining time down to seconds.
const ROUNDED: Duration = Duration::from_secs(1);
/// Time that an imported lease gets in addition: both clusters round its time down.
const ADDED: Duration = Duration::from_secs(2);
/// The time of a lease whose grant is copied after the old cluster has ended it, until its keys are deleted.
const ENDED_SECONDS: i64 = 60;
/// Maximum time to live that is counted; etcd accepts up to 9,000,000,000 s.
const TIME_MAX: Duration = Duration::from_secs(100 * 366 * 24 * 60 * 60);

/// The leases of both clusters.
pub(super) struct Leases<'a> {
    old: &'a Side,
    new: &'a Side,
    /// The leases that the new cluster has.
    known: Mutex<BTreeMap<i64, Lease>>,
    /// Leases that the old cluster has ended, each after a revision at which that was so.
    ended: Mutex<VecDeque<(i64, i64)>>,
    /// Shared by the revokes of leases without keys. See [`Leases::attaching`].
    unused: RwLock<()>,
}

/// How far the migration is, and so which leases may change in the new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The new cluster has no clients.
    Copying,
    /// It has taken over, but does not end leases yet. It may have clients, so no lease gets less time.
    Settling,
    /// Only the renewals of clients that have not moved are repeated.
    Moved,
}

/// A lease in one of the clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lease {
    granted: Duration,
    /// When it ends if it is not renewed again.
    end: Instant,
    /// Whether it waits in [`Leases::ended`].
    is_ended: bool,
}

impl Lease {
    fn new(granted_seconds: i64, left_seconds: i64, now: Instant) -> Self {
        let time = |seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)).min(TIME_MAX);
        Self { granted: time(granted_seconds), end: now + time(left_seconds), is_ended: false }
    }

    /// Whether the lease must be renewed, whatever the old cluster says.
    fn is_short(&self, now: Instant) -> bool {
        self.end < now + SPARE.min(self.granted * 2 / 3)
    }

    /// Whether this lease of the new cluster must get the times that it has in the old one.
    fn needs(&self, old: &Self, phase: Phase, imports: bool, now: Instant) -> bool {
        let margin = if phase == Phase::Settling { ROUNDED } else { Duration::ZERO };
        // A closed cluster keeps expired leases.
        let is_renewed = old.end + margin > self.end.max(now);
        let is_granted_again = self.granted != old.granted;
        match phase {
            Phase::Copying => {
                is_renewed || is_granted_again || (imports && self.end > old.end + 2 * ADDED)
            }
            Phase::Settling => is_renewed || is_granted_again,
            Phase::Moved => is_renewed,
        }
    }
}

impl<'a> Leases<'a> {
    /// Knows no lease before [`Self::load`].
    pub(super) fn new(old: &'a Side, new: &'a Side) -> Self {
        Self {
            old,
            new,
            known: Mutex::default(),
            ended: Mutex::default(),
            unused: RwLock::default(),
        }
    }

    /// Reads the leases that the new cluster has.
    pub(super) async fn load(&self) -> Result<(), Failure> {
        for ids in list(self.new).await?.0.chunks(TOGETHER) {
            let found = ask(self.new, ids).await?;
            self.known().extend(found);
        }
        Ok(())
    }

    /// Keeps the new cluster from ending leases, until the future is dropped.
    pub(super) async fn protect(&self) -> Result<Infallible, Failure> {
        let renew_short = async {
            loop {
                if !self.new.imports().await? {
                    self.renew(&self.short()).await?;
                }
                sleep(POLL).await;
            }
        };
        tokio::select! {
            result = hold::keep(self.new) => result,
            result = renew_short => result,
        }
    }

    /// The leases with little time left, the most urgent first.
    fn short(&self) -> Vec<i64> {
        let (now, known) = (Instant::now(), self.known());
        let short = known.iter().filter(|(_, lease)| lease.is_short(now));
        let short: BTreeSet<_> = short.map(|(id, lease)| (lease.end, *id)).collect();
        short.into_iter().map(|(_, id)| id).collect()
    }

    /// Repeats the old cluster's grants and notes its ends, until the future is dropped.
    pub(super) async fn follow_grants(&self) -> Result<Infallible, Failure> {
        repeat(|| self.copy_grants()).await
    }

    /// Repeats the old cluster's renewals, until the future is dropped.
    pub(super) async fn follow_renewals(&self, phase: Phase) -> Result<Infallible, Failure> {
        repeat(|| self.copy_times(phase)).await
    }

    /// Leaves no lease with less time than in the old cluster, or with another time to live.
    pub(super) async fn settle_times(&self) -> Result<(), Failure> {
        self.copy_times(Phase::Settling).await
    }

    /// Leaves the new cluster with the old one's leases. Call it once the old cluster is closed, and all is copied.
    pub(super) async fn settle_grants(&self) -> Result<(), Failure> {
        let (ours, theirs) = tokio::try_join!(list(self.old), list(self.new))?;
        let [ours, theirs] = [ours.0, theirs.0].map(BTreeSet::from_iter);
        self.known().retain(|id, _| theirs.contains(id));
        let surplus: Vec<i64> = theirs.difference(&ours).copied().collect();
        for ids in surplus.chunks(TOGETHER) {
            let alive = ask(self.old, ids).await?;
            let ended = ids.iter().filter(|id| !alive.contains_key(id));
            try_join_all(ended.map(|id| self.revoke(*id))).await?;
        }
        self.grant_missing(ours).await
    }

    /// Prepares leases for keys that the old cluster has attached before this call. It grants them even if they have ended
    /// there, and asks for each again, because its id may have been granted anew. Returns those that keep another time to
    /// live, because they have keys and the new cluster takes no imports.
    pub(super) async fn ensure(&self, ids: BTreeSet<i64>) -> Result<BTreeSet<i64>, Failure> {
        let mut stale = BTreeSet::new();
        for ids in Vec::from_iter(ids).chunks(TOGETHER) {
            let mut found = ask(self.old, ids).await?;
            let granted = |id: &i64| self.known().get(id).map(|lease| lease.granted);
            let ended = Lease::new(ENDED_SECONDS, ENDED_SECONDS, Instant::now());
            for id in ids.iter().filter(|id| granted(id).is_none()) {
                found.entry(*id).or_insert(ended);
            }
            found.retain(|id, old| granted(id) != Some(old.granted));
            self.set(&found).await?;
            let differs =
                |(id, old): &(i64, Lease)| granted(id).is_some_and(|it| it != old.granted);
            stale.extend(found.into_iter().filter(differs).map(|(id, _)| id));
        }
        Ok(stale)
    }

    /// Hold it while changes are in flight, so that they attach no key to a lease that is being revoked as unused.
    pub(super) async fn attaching(&self) -> RwLockWriteGuard<'_, ()> {
        self.unused.write().await
    }

    /// Call it if the new cluster does not have one of these leases.
    pub(super) fn forget(&self, ids: &BTreeSet<i64>) {
        self.known().retain(|id, _| !ids.contains(id));
    }

    /// Revokes some of the leases that the old cluster has ended up to this revision, and returns whether more are left.
    pub(super) async fn revoke_ended(&self, copied: i64) -> Result<bool, Failure> {
        let due = std::iter::from_fn(|| {
            let mut ended = self.ended.lock();
            ended.front().filter(|(revision, _)| *revision <= copied)?;
            ended.pop_front()
        });
        let revoked = try_join_all(due.take(TOGETHER).map(|(_, id)| self.revoke(id))).await?;
        Ok(revoked.len() == TOGETHER)
    }

    async fn copy_grants(&self) -> Result<(), Failure> {
        let (ids, revision) = list(self.old).await?;
        let ids = BTreeSet::from_iter(ids);
        let missing: Vec<i64> = {
            let known = self.known();
            let missing = known.iter().filter(|(id, lease)| !lease.is_ended && !ids.contains(id));
            missing.map(|(id, _)| *id).collect()
        };
        self.grant_missing(ids).await?;
        // The member that listed the leases may be behind; the leader decides.
        for ids in missing.chunks(TOGETHER) {
            let alive = ask(self.old, ids).await?;
            for id in ids.iter().filter(|id| !alive.contains_key(id)) {
                self.known().entry(*id).and_modify(|lease| lease.is_ended = true);
                self.ended.lock().push_back((revision, *id));
            }
        }
        Ok(())
    }

    async fn copy_times(&self, phase: Phase) -> Result<(), Failure> {
        let ids: Vec<i64> = self.known().keys().copied().collect();
        let imports = phase != Phase::Moved && self.new.imports().await?;
        let needs = |id: &i64, old: &mut Lease| {
            self.known().get(id).is_some_and(|new| new.needs(old, phase, imports, Instant::now()))
        };
        for ids in ids.chunks(TOGETHER) {
            let mut found = ask(self.old, ids).await?;
            found.retain(needs);
            let ids = Vec::from_iter(found.keys().copied());
            if phase == Phase::Settling {
                // A client that has moved may have renewed or revoked them.
                let present = ask(self.new, &ids).await?;
                self.forget(&found.keys().copied().collect());
                self.known().extend(present);
                found.retain(needs);
            }
            match phase {
                Phase::Copying | Phase::Settling => self.set(&found).await?,
                Phase::Moved => self.renew(&ids).await?,
            }
        }
        Ok(())
    }

    /// Grants those of these leases that only the old cluster has.
    async fn grant_missing(&self, mut ids: BTreeSet<i64>) -> Result<(), Failure> {
        ids.retain(|id| !self.known().contains_key(id));
        for ids in Vec::from_iter(ids).chunks(TOGETHER) {
            self.set(&ask(self.old, ids).await?).await?;
        }
        Ok(())
    }

    /// Gives leases these times in the new cluster, as exactly as it allows.
    async fn set(&self, leases: &BTreeMap<i64, Lease>) -> Result<(), Failure> {
        while !leases.is_empty() && self.new.imports().await? {
            if self.import(leases).await? {
                return Ok(());
            }
            sleep(RETRY).await;
        }
        let set = async |(&id, old): (&i64, &Lease)| {
            let granted = || self.known().get(&id).map(|lease| lease.granted);
            if granted().is_some_and(|granted| granted != old.granted) {
                self.revoke(id).await?;
            }
            match granted() {
                Some(_) => self.renew(&[id]).await,
                None => self.grant(id, seconds(old.granted)).await,
            }
        };
        try_join_all(leases.iter().map(set)).await.map(drop)
    }

    /// Returns false if another attempt may help.
    async fn import(&self, leases: &BTreeMap<i64, Lease>) -> Result<bool, Failure> {
        let now = Instant::now();
        let times = |(id, lease): (&i64, &Lease)| {
            // Rounded up.
            let left = lease.end.saturating_duration_since(now) + ADDED + ROUNDED;
            let left = (left - Duration::from_nanos(1)).min(lease.granted);
            migration::Lease {
                id: *id,
                granted_seconds: seconds(lease.granted),
                left_seconds: seconds(left),
            }
        };
        let leases = Vec::from_iter(leases.iter().map(times));
        let request = ImportRequest { leases: leases.clone(), revisions: Vec::new() };
        match Fate::of(self.new.import(request).await.map(|reply| reply.header)) {
            Fate::Made(_) => {}
            Fate::Refused(error) => return Err(self.new.failure(error)),
            Fate::Misplaced | Fate::LacksLease | Fate::Unknown => return Ok(false),
        }
        let now = Instant::now();
        let made =
            leases.iter().map(|it| (it.id, Lease::new(it.granted_seconds, it.left_seconds, now)));
        self.known().extend(made);
        Ok(true)
    }

    async fn grant(&self, id: i64, ttl: i64) -> Result<(), Failure> {
        let asked = Instant::now();
        let lease =
            match self.new.ask(|client| async move { client.lease_grant(ttl, id).await }).await {
                // The new cluster may have raised a short time to its minimum, and would do so again.
                Ok(granted) => Some(Lease::new(ttl, granted.ttl, asked)),
                Err(Error::Etcd(EtcdError::LeaseExist)) => ask(self.new, &[id]).await?.remove(&id),
                Err(error) => return Err(self.new.failure(error)),
            };
        self.known().extend(lease.map(|lease| (id, lease)));
        Ok(())
    }

    async fn renew(&self, ids: &[i64]) -> Result<(), Failure> {
        let renew = async |id: i64| {
            let asked = Instant::now();
            match self.new.ask(|client| async move { client.lease_keep_alive_once(id).await }).await
            {
                Ok(answer) => {
                    let end = Lease::new(answer.ttl, answer.ttl, asked).end;
                    self.known().entry(id).and_modify(|lease| lease.end = end);
                }
                Err(Error::Etcd(EtcdError::LeaseNotFound)) => drop(self.known().remove(&id)),
                Err(error) => return Err(self.new.failure(error)),
            }
            Ok(())
        };
        for ids in ids.chunks(TOGETHER) {
            try_join_all(ids.iter().copied().map(&renew)).await?;
        }
        Ok(())
    }

    /// Revokes a lease unless it has keys. Then their deletion is not copied yet, or the lease's id was used again.
    async fn revoke(&self, id: i64) -> Result<(), Failure> {
        let _unused = self.unused.read().await;
        let revoked = self.new.ask(|client| async move {
            let is_unused = client.lease_time_to_live(id, true).await?.keys.is_empty();
            if is_unused {
                client.lease_revoke(id).await?;
            }
            Ok(is_unused)
        });
        match revoked.await {
            Ok(true) | Err(Error::Etcd(EtcdError::LeaseNotFound)) => drop(self.known().remove(&id)),
            Ok(false) => drop(self.known().entry(id).and_modify(|lease| lease.is_ended = false)),
            Err(error) => return Err(self.new.failure(error)),
        }
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<i64, Lease>> {
        self.known.lock()
    }
}

/// Repeats a pass over all leases. The pause grows with its duration, so that a cluster with very many leases has time
/// for other work.
async fn repeat<F: Future<Output = Result<(), Failure>>>(
    pass: impl Fn() -> F,
) -> Result<Infallible, Failure> {
    loop {
        let begun = Instant::now();
        pass().await?;
        sleep((begun.elapsed() * 4).clamp(PAUSE, SPARE)).await;
    }
}

/// The ids of a cluster's leases without the hold, and its revision.
async fn list(side: &Side) -> Result<(Vec<i64>, i64), Failure> {
    let answer = side.call(|client| async move { client.lease_leases().await }).await?;
    let ids = answer.leases.iter().map(|lease| lease.id).filter(|id| *id != hold::ID).collect();
    Ok((ids, revision_of(answer.header.as_ref())))
}

/// Number of leases that only one of the clusters has.
pub(super) async fn differing(old: &Side, new: &Side) -> Result<usize, Failure> {
    let (ours, theirs) = tokio::try_join!(list(old), list(new))?;
    let [ours, theirs] = [ours.0, theirs.0].map(BTreeSet::from_iter);
    Ok(ours.symmetric_difference(&theirs).count())
}

/// The time to live of the shortest lease, in seconds; `None` if there are no leases.
pub(super) async fn shortest(side: &Side) -> Result<Option<i64>, Failure> {
    Ok(all(side).await?.values().map(|lease| seconds(lease.granted)).min())
}

/// Seconds left of each lease that has enough of them for a new cluster to start meanwhile.
pub(super) async fn left(side: &Side) -> Result<BTreeMap<i64, u64>, Failure> {
    let leases = all(side).await?;
    let now = Instant::now();
    let left = leases.into_iter().filter(|(_, lease)| !lease.is_short(now));
    Ok(left.map(|(id, lease)| (id, (lease.end - now).as_secs().max(1))).collect())
}

async fn all(side: &Side) -> Result<BTreeMap<i64, Lease>, Failure> {
    let mut leases = BTreeMap::new();
    for ids in list(side).await?.0.chunks(TOGETHER) {
        leases.extend(ask(side, ids).await?);
    }
    Ok(leases)
}

/// The time of these leases, without those that have ended.
async fn ask(side: &Side, ids: &[i64]) -> Result<BTreeMap<i64, Lease>, Failure> {
    let now = Instant::now();
    let answers = ids.iter().copied().map(|id| {
        side.call(move |client| async move { client.lease_time_to_live(id, false).await })
    });
    // An expired lease has a negative time too, and keeps its keys until it is revoked.
    let found = try_join_all(answers).await?.into_iter().filter(|lease| lease.granted_ttl > 0);
    Ok(found.map(|lease| (lease.id, Lease::new(lease.granted_ttl, lease.ttl, now))).collect())
}

fn seconds(time: Duration) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_renewed_after_the_client_did_and_before_it_ends() {
        let now = Instant::now();
        let lease = |left| Lease::new(60, left, now);
        assert!(!lease(21).is_short(now) && lease(19).is_short(now));
        assert!(Lease::new(6, 3, now).is_short(now) && !Lease::new(6, 5, now).is_short(now));
        let needs = |new, old, phase, imports| lease(new).needs(&old, phase, imports, now);
        assert!(needs(40, lease(59), Phase::Moved, false));
        assert!(!needs(40, lease(40), Phase::Copying, true));
        assert!(needs(40, lease(40), Phase::Settling, false), "40 s may be almost 41 s");
        assert!(
            needs(40, lease(30), Phase::Copying, true)
                && !needs(40, lease(30), Phase::Copying, false)
        );
        assert!(!needs(40, lease(30), Phase::Settling, true), "a client may have renewed it");
        let again = Lease::new(25, 20, now);
        assert!(needs(40, again, Phase::Settling, false) && !needs(40, again, Phase::Moved, false));
    }
}
