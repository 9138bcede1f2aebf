//! Applies the parts of a route to its snapshot, and accepts only the exact state of the route's moment.

use std::collections::BTreeMap;
use std::fs::File;
use std::time::SystemTime;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use kvd_core::codec::command_name;
use kvd_core::ids::{Index, Revision};
use kvd_core::mutants::{Mutant, active};
use kvd_core::view::View;
use kvd_etcd_files::{FileError, SnapshotFile};

use super::Recovered;
use crate::part::{Dated, Reader};
use crate::plan::{Moment, PRECISION, Route, shown};
use crate::repository::ReadError;

/// Commands that members propose whenever they start or lead. They change nothing that a client wrote.
const UPKEEP: [&str; 4] =
    ["ClusterMemberAttrSet", "ClusterVersionSet", "Dictionary", "LeaseCheckpoint"];

/// See [`crate::plan::Recorded::hashes`].
pub(super) type Hashes = BTreeMap<Index, Vec<(u64, String)>>;

/// A state on its route.
pub(super) struct Replay<'a> {
    state: SnapshotFile<File>,
    view: View,
    route: &'a Route,
    /// `None` if the operator accepts wrong hashes.
    hashes: Option<&'a Hashes>,
    matched: usize,
    /// The date of the last entry.
    time: SystemTime,
    /// The revision of the route's moment, once the replay has gone past it.
    held: Option<Revision>,
}

impl<'a> Replay<'a> {
    /// Checks the route's snapshot, which is in this file.
    pub(super) fn begin(
        snapshot: File,
        route: &'a Route,
        hashes: Option<&'a Hashes>,
    ) -> Result<Self, ReadError> {
        let opened = SnapshotFile::of(snapshot).and_then(|mut state| {
            state.check(hashes.is_some())?;
            Ok((state.view()?, state))
        });
        let (view, state) = opened.map_err(|error| match error {
            FileError::Io(error) => ReadError::Failed(error.into()),
            error => ReadError::damaged(&route.snapshot, error),
        })?;
        let mut replay =
            Self { state, view, route, hashes, matched: 0, time: route.begun, held: None };
        let is_another = route.index.is_some_and(|index| index != replay.view.at().index);
        if is_another && !active(Mutant::HashesUncompared) {
            let reason = anyhow!("it is not the snapshot that its name says");
            return Err(ReadError::damaged(&route.snapshot, reason));
        }
        replay.compare().map_err(|error| ReadError::damaged(&route.snapshot, error))?;
        Ok(replay)
    }

    /// Whether further entries would be after the route's moment.
    pub(super) fn has_arrived(&self) -> bool {
        let revision = self.view.revision().0;
        self.held.is_some()
            || matches!(self.route.until, Moment::Revision(wanted) if revision >= wanted)
    }

    /// Applies the entries of a part that the state lacks. It holds the state of the route's moment and goes on, because
    /// only the end of a part has a hash that proves the entries before it.
    pub(super) fn follow(&mut self, path: &str, part: Bytes) -> Result<(), ReadError> {
        let damaged = |error| ReadError::damaged(path, error);
        let mut part = Reader::open(path, part).map_err(damaged)?;
        let mut continues = part.continues.filter(|_| self.hashes.is_some());
        while let Some(dated) = part.next().map_err(damaged)? {
            let (index, next) = (dated.entry.log_id.index, self.view.at().index.next());
            let continues = continues.take();
            if index < next {
                continue;
            }
            if index > next && !active(Mutant::GapSkipped) {
                let (revision, time) = (self.view.revision(), shown(self.time));
                return Err(
                    anyhow!("the journal has a gap after revision {revision} at {time}").into()
                );
            }
            if continues.is_some_and(|hash| !self.has_hash(hash)) {
                return Err(damaged(anyhow!(
                    "it continues another state than the files before it"
                )));
            }
            if self.held.is_none() && (self.has_arrived() || self.is_after_moment(&dated)?) {
                self.state.hold().context("holding the state")?;
                self.held = Some(self.view.revision());
            }
            match self.held {
                None => self.time = dated.by,
                Some(_) if self.hashes.is_none_or(BTreeMap::is_empty) => break,
                Some(revision) => self.ensure_is_later(&dated, revision)?,
            }
            self.view = self.state.follow(&dated.entry).with_context(|| path.to_owned())?;
            self.compare()?;
        }
        Ok(())
    }

    fn is_after_moment(&self, Dated { after, by, entry }: &Dated) -> anyhow::Result<bool> {
        let Moment::Time(time) = self.route.until else { return Ok(false) };
        if *by <= time || entry.log_id.index <= self.route.misdated {
            return Ok(false);
        }
        let revision = self.view.revision();
        ensure!(
            entry.log_id.index > self.route.least_index || *by <= time + PRECISION,
            "a leader's clock was wrong after revision {revision}: give a revision"
        );
        if *after >= time || *by <= *after + PRECISION || active(Mutant::LateDateTrusted) {
            return Ok(true);
        }
        let name = entry.proposal.as_ref().map(command_name);
        if name.is_none_or(|name| name.is_some_and(|name| UPKEEP.contains(&name))) {
            return Ok(false);
        }
        bail!(
            "the writes after revision {revision} were made between {} and {}, and no member noted when: give a revision",
            shown(*after),
            shown(*by)
        )
    }

    /// An entry after the held state must not be from well before the route's time.
    fn ensure_is_later(&self, dated: &Dated, held: Revision) -> anyhow::Result<()> {
        ensure!(
            !matches!(self.route.until, Moment::Time(time) if dated.by + PRECISION < time),
            "a leader's clock was wrong after revision {held}: give a revision"
        );
        Ok(())
    }

    fn revision(&self) -> Revision {
        self.held.unwrap_or(self.view.revision())
    }

    /// Compares the state with the hashes that any file has for its index.
    fn compare(&mut self) -> anyhow::Result<()> {
        let recorded = self.hashes.and_then(|hashes| hashes.get(&self.view.at().index));
        for (hash, path) in recorded.into_iter().flatten() {
            ensure!(
                self.has_hash(*hash),
                "the state at revision {} differs from the one that the cluster recorded in {path}",
                self.view.revision()
            );
            self.matched += 1;
        }
        Ok(())
    }

    fn has_hash(&self, hash: u64) -> bool {
        hash == self.view.file_hash()
            || active(Mutant::HashesUncompared)
            || active(Mutant::GapSkipped)
    }

    /// Call it after the last part.
    pub(super) fn check_end(&self) -> anyhow::Result<()> {
        let revision = self.revision();
        if let Moment::Revision(wanted) = self.route.until {
            ensure!(
                revision.0 == wanted,
                "the backup ends at revision {revision}, before revision {wanted}"
            );
        }
        ensure!(
            revision >= self.route.least_revision,
            "the journal has a gap after revision {revision} at {}",
            shown(self.time)
        );
        Ok(())
    }

    pub(super) fn finish(self, history: String) -> Recovered {
        let time = match self.route.until {
            Moment::Newest => self.time.max(self.route.ends),
            Moment::Revision(_) => self.time,
            Moment::Time(time) => time,
        };
        let (revision, hashes) = (self.revision().0, self.matched);
        Recovered {
            state: self.state,
            history,
            revision,
            time,
            hashes,
            damage: Vec::new(),
            others: Vec::new(),
        }
    }
}
