//! Brings back the state of a moment from a backup, without a member: lists, replays and verifies.
//!
//! The plan goes from the listing to a history, and from there to a route. `replay` applies the route, and `restore`
//! writes the member.
//!
//! - A replay compares its state with every recorded hash that it passes, and goes on to the end of its last part to
//!   reach one. If a file is damaged, the plan makes a route without it.
//! - An entry has two dates, between which it was committed. A restore to a time between two distant ones is refused.

mod replay;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context as _, anyhow, ensure};
use kvd_core::codec::command_name;
use kvd_core::ids::Index;
use kvd_core::mutants::{Mutant, active};
use kvd_etcd_files::SnapshotFile;
use kvd_inspect::survivor::Survivor;

use self::replay::{Hashes, Replay};
use crate::part;
use crate::plan::earlier::{self, Chain, Content};
use crate::plan::survivors::{Journals, journals};
use crate::plan::{
    Catalog, Damaged, History, Moment, Recorded as _, Route, Span, describe, owner, shown,
};
use crate::repository::{ReadError, Repository};
use crate::store::Store;

/// Damaged files that an error names. With a wrong key, all are.
const DAMAGE_SHOWN: usize = 3;

/// The state that an operator asks for.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Its moment.
    pub moment: Moment,
    /// The id of its history; needed only if several have that moment.
    pub history: Option<&'a str>,
    /// A directory with free space for a snapshot.
    pub scratch: &'a Path,
    /// Accept wrong hashes, if the content is consistent.
    pub skip_hash_check: bool,
}

/// A state that came back.
pub struct Recovered {
    /// The state, for [`restore_from`](crate::restore_from).
    pub state: SnapshotFile<File>,
    /// The id of its history.
    pub history: String,
    /// Its revision.
    pub revision: i64,
    /// The time up to which it has all writes.
    pub time: SystemTime,
    /// The number of recorded hashes that it matched on the way.
    pub hashes: usize,
    /// The files that had to be avoided, each with the reason.
    pub damage: Vec<String>,
    /// The ids of the location's other histories, unless the request named one.
    pub others: Vec<String>,
}

impl Recovered {
    /// The result of its replay. A restore would work, but a damaged file is still a fault.
    #[must_use]
    pub fn verified(self) -> Verified {
        let Self { history, revision, time, hashes, damage, .. } = self;
        Verified { history, revision, time, hashes, fault: damage.into_iter().next() }
    }
}

/// The result of replaying one snapshot and its journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The id of its history.
    pub history: String,
    /// The revision that the replay reached; that of the snapshot if it failed.
    pub revision: i64,
    /// The time of that revision.
    pub time: SystemTime,
    /// The number of recorded hashes that it matched.
    pub hashes: usize,
    /// Why these files cannot restore every moment until the next snapshot.
    pub fault: Option<String>,
}

impl<S: Store> Repository<S> {
    /// The id and the snapshots of each history, the oldest first.
    pub async fn histories(&self) -> anyhow::Result<Vec<(String, Vec<Span>)>> {
        Ok(self.catalog().await?.all(None)?.iter().map(|it| (it.id(), it.spans())).collect())
    }

    /// The backups that may have writes which this survivor lacks. It reads only names, and so needs no key.
    pub async fn journals(&self, of: &Survivor) -> anyhow::Result<Journals> {
        let objects = self.store.list(Arc::new(Catalog::has_backups)).await;
        let catalog = Catalog::new(&objects.context("listing the backups")?, Vec::new())?;
        journals(&catalog.histories, of).context("it has no backup of this cluster")
    }

    /// Exactly the state of that moment. The error says which moments the backup has.
    pub async fn recover(&self, request: Request<'_>) -> anyhow::Result<Recovered> {
        let mut catalog = self.catalog().await?;
        if request.history.is_none() {
            self.read_rosters(&mut catalog, request.scratch).await?;
        }
        let history = catalog.choose(request.moment, request.history)?;
        let mut others: Vec<_> = catalog.all(None)?.iter().map(|other| other.id()).collect();
        others.retain(|other| *other != history.id() && request.history.is_none());
        let hashes = (!request.skip_hash_check).then(|| history.hashes());
        let (mut damaged, mut damage) = (Damaged::new(), Vec::new());
        let error = loop {
            let route = match history.route(request.moment, &damaged) {
                Ok(route) => route,
                Err(error) => break error,
            };
            match self.replay(&route, hashes.as_ref(), request.scratch).await {
                Ok(replay) => {
                    return Ok(Recovered { damage, others, ..replay.finish(history.id()) });
                }
                Err(ReadError::Damaged(path, reason)) if !active(Mutant::OlderChainUnused) => {
                    damage.push(format!("{path}: {reason:#}"));
                    damaged.insert(path);
                }
                // Another route could end at another entry than on the hosts that had no such error.
                Err(error) => break error.into_error(),
            }
        };
        let damage = damage.iter().take(DAMAGE_SHOWN).map(|one| format!("cannot use {one}\n  "));
        Err(anyhow!("{}{error:#}{}", damage.collect::<String>(), describe(&[history])))
    }

    /// Finds the members of backups in format 1 that seem to go on in a newer history. Only their content names them.
    async fn read_rosters(&self, catalog: &mut Catalog, scratch: &Path) -> anyhow::Result<()> {
        for line in &mut catalog.earlier {
            let is_continued = catalog.histories.iter().any(|history| line.leads_to(history));
            let Some(route) = line.routes().pop().filter(|_| is_continued) else { continue };
            // If it is damaged, the numbers alone decide.
            if let Ok(replay) = self.replay(&route, None, scratch).await {
                line.roster = owner::roster(replay.finish(line.id()).state.view()?.members());
            }
        }
        Ok(())
    }

    /// Replays every snapshot with its journal, of one history or of all.
    pub async fn verify(
        &self,
        history: Option<&str>,
        scratch: &Path,
    ) -> anyhow::Result<Vec<Verified>> {
        let catalog = self.catalog().await?;
        let histories = catalog.all(history)?;
        ensure!(!histories.is_empty(), "there are no backups here");
        let mut all = Vec::new();
        for history in histories {
            let (hashes, spans) = (history.hashes(), history.spans());
            ensure!(!spans.is_empty(), "history {} has no snapshot", history.id());
            for (span, route) in spans.into_iter().zip(history.routes()) {
                let gap =
                    span.gap_until.map(|end| format!("the journal has a gap until {}", shown(end)));
                all.push(match self.replay(&route, Some(&hashes), scratch).await {
                    Ok(replay) => Verified { fault: gap, ..replay.finish(span.history).verified() },
                    Err(ReadError::Damaged(..)) if self.has_expired(&route).await? => continue,
                    Err(error) => {
                        let fault = Some(format!("{:#}", error.into_error()));
                        let Span { history, revision, from: time, .. } = span;
                        Verified { history, revision, time, hashes: 0, fault }
                    }
                });
            }
        }
        Ok(all)
    }

    /// Whether a leader has deleted the route's snapshot and all older ones since the listing.
    async fn has_expired(&self, route: &Route) -> anyhow::Result<bool> {
        let histories = History::all(&self.store.list(Arc::new(Catalog::has_backups)).await?);
        let own = histories.iter().find(|it| route.snapshot.starts_with(&it.directory.to_string()));
        let first = own.and_then(|history| history.routes().into_iter().next());
        Ok(first.is_some_and(|first| first.snapshot > route.snapshot))
    }

    async fn replay<'a>(
        &self,
        route: &'a Route,
        hashes: Option<&'a Hashes>,
        scratch: &Path,
    ) -> Result<Replay<'a>, ReadError> {
        // It has no name, so the decrypted secrets disappear with this process.
        let file = tempfile::tempfile_in(scratch);
        let context = || format!("cannot write a temporary file in {}", scratch.display());
        let mut file = file.with_context(context)?;
        self.read(&route.snapshot, |bytes| file.write_all(bytes).with_context(context)).await?;
        let mut replay = Replay::begin(file, route, hashes)?;
        for path in &route.parts {
            if replay.has_arrived() {
                break;
            }
            replay.follow(path, self.read_whole(path).await?)?;
        }
        replay.check_end()?;
        Ok(replay)
    }

    async fn catalog(&self) -> anyhow::Result<Catalog> {
        let objects = self.store.list(Arc::new(Catalog::has_backups)).await;
        let objects = objects.context("listing the backups")?;
        let mut chains = earlier::chains(&objects);
        for chain in &mut chains {
            chain.content = match self.content(chain).await {
                Ok(content) => content,
                // The replay reports it, if it needs that part.
                Err(ReadError::Damaged(..)) => None,
                Err(ReadError::Failed(error)) => return Err(error),
            };
        }
        Catalog::new(&objects, chains)
    }

    /// Reads what the names of a chain in format 1 do not say.
    async fn content(&self, chain: &Chain) -> Result<Option<Content>, ReadError> {
        let mut content = None;
        for path in chain.ends().into_iter().flatten() {
            let damaged = |error| ReadError::damaged(path, error);
            let mut part =
                part::Reader::open(path, self.read_whole(path).await?).map_err(damaged)?;
            while let Some(part::Dated { entry, .. }) = part.next().map_err(damaged)? {
                let (last, has_put) = (entry.log_id.index, false);
                let first = Index(last.0.saturating_sub(1));
                let content = content.get_or_insert(Content { first, last, has_put });
                content.last = last;
                content.has_put |= entry.proposal.as_ref().and_then(command_name) == Some("Put");
            }
        }
        Ok(content)
    }
}
