//! Copies from one cluster to another: first the differences, then every change.

use std::time::Duration;

use bytes::Bytes;
use kvd_client::proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvd_client::{Client, Error, EtcdError, Txn, Update};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::changes::{Change, groups, of_events};
use super::cursor::Cursor;
use super::keys::{Mapping, Progress, Step, is_mark, marks, step};
use super::leases::Leases;
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::output::{self, Outcome, progress};
use crate::transfer::patience::Patience;

/// Pause between two looks at the leases.
const LOOK: Duration = Duration::from_secs(1);
/// Time between two lines with the number of copied changes.
const TELL: Duration = Duration::from_secs(30);

/// A mirror that runs.
pub(super) struct Copier {
    called: Name,
    source: Client,
    destination: Client,
    mapping: Mapping,
    ops_max: usize,
    leases: Option<Leases>,
    /// The destination's key with the progress.
    mark: Bytes,
    progress: Progress,
    /// Whether this mirror ran before.
    is_continued: bool,
    /// Number of copied changes.
    total: u64,
    told: Instant,
    /// Only for a mirror that ends.
    shown: Option<progress::Progress>,
}

/// Why following has ended.
enum End {
    CaughtUp,
    /// The clusters must be compared.
    Unclear,
}

impl Copier {
    pub(super) async fn new(
        called: Name,
        source: Client,
        destination: Client,
        mapping: Mapping,
        ops_max: usize,
        with_leases: bool,
    ) -> Result<Self, Failure> {
        let (cluster, _) = identify(&source, mapping.source().0).await?;
        let (other, since) = identify(&destination, mapping.destination().0).await?;
        if cluster == other && mapping.is_endless() {
            return Err(Failure::bad_args(
                "the destination is the source: give another cluster, or another --dest-prefix",
            ));
        }
        let mark = Bytes::from(mapping.mark(cluster));
        let found = destination.get(mark.clone()).await?;
        let progress = match &found {
            None => Progress { copied: 0, since },
            Some(kv) => Progress::parse(&kv.value).ok_or_else(|| {
                let key = String::from_utf8_lossy(&mark);
                Failure::error(format!("the destination's key {key} is not a mirror's progress"))
            })?,
        };
        let leases = with_leases.then(|| Leases::new(source.clone(), destination.clone()));
        let (is_continued, told) = (found.is_some(), Instant::now());
        Ok(Self {
            called,
            source,
            destination,
            mapping,
            ops_max,
            leases,
            mark,
            progress,
            is_continued,
            total: 0,
            told,
            shown: None,
        })
    }

    /// Runs until an error; with `once`, until the destination has every change that was made before. A revision means
    /// that only changes from there on are copied.
    pub(super) async fn run(mut self, from: Option<i64>, once: bool) -> Result<Outcome, Failure> {
        let latest = identify(&self.source, self.mapping.source().0).await?.1;
        let until = once.then_some(latest);
        self.shown = once.then(|| progress::Progress::new(self.called, "comparing the clusters"));
        let mut is_unclear = match &mut self.leases {
            Some(leases) if self.is_continued => insist(async || leases.adopt().await).await?,
            _ => false,
        };
        if let Some(from) = from {
            self.progress.copied = from - 1;
        }
        loop {
            if from.is_none() && (is_unclear || self.progress.copied == 0) {
                self.compare().await?;
            }
            match self.follow(until).await? {
                End::Unclear if from.is_some() => {
                    return Err(Error::Etcd(EtcdError::Compacted).into());
                }
                End::Unclear => is_unclear = true,
                End::CaughtUp => return Ok(Outcome::printed(format!("{}\n", self.total))),
            }
        }
    }

    /// Copies the differences between the clusters, anew if the history or a lease that it needs is gone meanwhile.
    async fn compare(&mut self) -> Result<(), Error> {
        // If this is interrupted, the next mirror compares, too.
        self.save(0).await?;
        loop {
            match self.copy_differences().await {
                Err(error) if is_solved_by_comparison(&error) => {
                    self.leases.iter_mut().for_each(Leases::forget);
                }
                compared => return self.save(compared?).await,
            }
        }
    }

    /// Returns the source's revision that the destination then has.
    async fn copy_differences(&mut self) -> Result<i64, Error> {
        let deletes = !self.is_shared().await?;
        let mut source = Cursor::new(&self.source, self.mapping.source());
        let mut destination = Cursor::new(&self.destination, self.mapping.destination());
        let mut changes = Vec::new();
        loop {
            if source.needs_page() {
                let mapping = &self.mapping;
                let page = insist(async || source.page().await).await?;
                if let Some(leases) = &mut self.leases {
                    let ids = page.iter().map(|kv| kv.lease).collect();
                    insist(async || leases.ensure(&ids).await).await?;
                    // Reading all keys can take longer than a lease lives.
                    if insist(async || leases.renew().await).await? {
                        return Err(Error::Etcd(EtcdError::LeaseNotFound));
                    }
                }
                let leases = self.leases.as_ref();
                source.fill(page, |kv| {
                    kv.key = mapping.copy_of(&kv.key)?;
                    kv.lease = leases.map_or(0, |leases| leases.of(kv.lease));
                    Some(())
                });
            }
            if destination.needs_page() {
                let page = insist(async || destination.page().await).await?;
                destination.fill(page, |kv| (!is_mark(&kv.key)).then_some(()));
            }
            if source.needs_page() || destination.needs_page() {
                continue;
            }
            match step(source.first(), destination.first(), self.progress.since) {
                Step::Same => drop((source.take(), destination.take())),
                Step::Copy => {
                    let copy = source.take();
                    if copy.as_ref().map(|kv| &kv.key) == destination.first().map(|kv| &kv.key) {
                        destination.take();
                    }
                    changes.extend(copy.map(Change::Put));
                }
                Step::Delete if deletes => {
                    changes.extend(destination.take().map(|kv| Change::Delete(kv.key)));
                }
                Step::Delete | Step::Leave => drop(destination.take()),
                Step::End => break,
            }
            if changes.len() >= self.ops_max {
                self.apply(std::mem::take(&mut changes), None).await?;
            }
        }
        self.apply(changes, None).await?;
        Ok(source.revision())
    }

    /// Whether other mirrors copy to the same range. Then only changes tell which keys to delete.
    async fn is_shared(&self) -> Result<bool, Error> {
        let (key, range_end) = marks();
        let request = RangeRequest { key, range_end, keys_only: true, ..Default::default() };
        let found = insist(async || self.destination.range(request.clone()).await).await?.kvs;
        let mut others = found.iter().filter(|kv| kv.key != self.mark);
        let is_shared = others.any(|kv| self.mapping.shares(&kv.key));
        if is_shared {
            progress::note("other mirrors copy to the same keys, so the comparison deletes none");
        }
        Ok(is_shared)
    }

    /// Copies changes until something else is necessary.
    async fn follow(&mut self, until: Option<i64>) -> Result<End, Failure> {
        let (key, range_end) = self.mapping.source();
        let start_revision = self.progress.copied + 1;
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let mut watch = insist(async || self.source.watch(request.clone()).await).await?;
        let mut looks = interval(LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while until.is_none_or(|until| self.progress.copied < until) {
            if let (Some(shown), Some(until)) = (&self.shown, until) {
                let revisions = |to: i64| (to - start_revision + 1).unsigned_abs();
                shown.items(revisions(self.progress.copied), revisions(until));
            }
            let update = tokio::select! {
                update = watch.next() => update,
                _ = looks.tick() => {
                    if self.look().await? {
                        return Ok(End::Unclear);
                    }
                    // Changes of other keys also count as copied, so that compaction does not matter.
                    watch.request_progress();
                    continue;
                }
            };
            let copied = match update {
                Some(Ok(Update::Events { revision, events })) => {
                    self.copy(of_events(events, &self.mapping), revision).await
                }
                Some(Ok(Update::Progress { revision })) => self.pass(revision, until).await,
                Some(Ok(Update::Resync { .. })) => return Ok(End::Unclear),
                Some(Err(end)) => return Err(end.into()),
                None => return Err(Failure::error("the watch has ended")),
            };
            match copied {
                Err(error) if is_solved_by_comparison(&error) => return Ok(End::Unclear),
                copied => copied?,
            }
        }
        Ok(End::CaughtUp)
    }

    /// Renews leases, and reports the number of copied changes. Returns whether the clusters must be compared.
    async fn look(&mut self) -> Result<bool, Failure> {
        if let Some(leases) = &mut self.leases
            && insist(async || leases.renew().await).await?
        {
            return Ok(true);
        }
        if self.told.elapsed() >= TELL {
            self.told = Instant::now();
            output::now(self.called, format!("{}\n", self.total).as_bytes())?;
        }
        Ok(false)
    }

    async fn copy(&mut self, changes: Vec<Change>, revision: i64) -> Result<(), Error> {
        if let Some(leases) = &mut self.leases {
            let ids = changes.iter().filter_map(Change::lease).collect();
            insist(async || leases.ensure(&ids).await).await?;
        }
        self.apply(changes, Some(revision)).await
    }

    /// Notes that the source has no other changes up to this revision. To write rarely, this is saved after a while, or
    /// at the end.
    async fn pass(&mut self, revision: i64, until: Option<i64>) -> Result<(), Error> {
        let is_last = until.is_some_and(|until| revision >= until);
        let is_far = revision > self.progress.copied + 1000;
        if revision > self.progress.copied && (is_last || is_far) {
            return self.save(revision).await;
        }
        Ok(())
    }

    /// Changes the destination. The last transaction also saves the progress.
    async fn apply(&mut self, changes: Vec<Change>, copied: Option<i64>) -> Result<(), Error> {
        // One operation is for the progress.
        let groups = groups(changes, self.ops_max.saturating_sub(1).max(1));
        let last = groups.len().saturating_sub(1);
        for (at, group) in groups.into_iter().enumerate() {
            let count = group.len() as u64;
            let lease = |id| self.leases.as_ref().map_or(0, |leases| leases.of(id));
            let mut txn =
                group.into_iter().fold(Txn::new(), |txn, change| txn.then(change.op(lease)));
            let progress = copied.filter(|_| at == last && self.ops_max > 1);
            if let Some(copied) = progress {
                self.progress.copied = copied;
                txn = txn.then(kvd_client::Op::put(self.mark.clone(), self.progress.text()));
            }
            insist(async || self.destination.commit(txn.clone()).await).await?;
            self.total += count;
            if let Some(shown) = &self.shown {
                shown.says(&format!("copying, {} changes so far", self.total));
            }
        }
        match copied {
            Some(copied) if self.progress.copied != copied => self.save(copied).await,
            _ => Ok(()),
        }
    }

    async fn save(&mut self, copied: i64) -> Result<(), Error> {
        self.progress.copied = copied;
        let text = self.progress.text();
        insist(async || self.destination.put(self.mark.clone(), text.clone()).await).await?;
        Ok(())
    }
}

/// The cluster's id and its revision. The key must be one that the user may read.
async fn identify(client: &Client, key: Bytes) -> Result<(u64, i64), Error> {
    let request = RangeRequest { key, count_only: true, ..Default::default() };
    let header = client.range(request).await?.header.unwrap_or_default();
    Ok((header.cluster_id, header.revision))
}

/// Whether history or a lease is gone that the copy needed.
fn is_solved_by_comparison(error: &Error) -> bool {
    matches!(error, Error::Etcd(EtcdError::Compacted | EtcdError::LeaseNotFound))
}

/// Repeats a request until the cluster answers. All requests of a mirror may be executed twice.
async fn insist<T>(mut request: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    let patience = Patience::new();
    loop {
        match request().await {
            Err(error) if patience.allows_after(&error).await => {}
            answer => return answer,
        }
    }
}
