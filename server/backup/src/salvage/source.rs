//! The state and the logs of one directory.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use kvd_core::ids::{ChangeId, Index, LogId};
use kvd_core::lineage::{entry_hash, mark};
use kvd_core::state::State;
use kvd_core::view::{Hole, ReadError, View};
use kvd_inspect::survivor::Survivor;
use kvd_storage::datadir::{Stopped, open_copy};
use kvd_storage::fs::RealDisk;
use kvd_storage::log::Remains;
use kvd_storage::sled_store::OpenError;

use super::Holding;

pub(super) struct Source {
    pub(super) holding: Holding,
    /// The newest of its states that opens; an empty one if none does.
    pub(super) state: State,
    /// The last entry in that state as it was stored.
    checkpoint: LogId,
    pub(super) log: Option<Remains>,
    pub(super) older_logs: Vec<Remains>,
    pub(super) found: Stopped,
    pub(super) facts: Survivor,
    /// If it has left the newest history, the last entry that both are known to share.
    pub(super) left_after: Option<LogId>,
}

impl Source {
    /// Reads a directory and verifies all its values. `scratch` takes copies of sled's files.
    pub(super) fn read(root: &Path, scratch: &Path) -> anyhow::Result<Self> {
        let found = Stopped::find(root).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => anyhow!("a member uses it; stop that member first"),
            _ => error.into(),
        })?;
        ensure!(
            found.identity.is_some() || found.log.is_some() || !found.states.is_empty(),
            "it is no data directory of kvd, and has no log"
        );
        let mut damage = Vec::new();
        let mut state = open_copy(&empty(scratch)?, &scratch.join("new"))?;
        for (number, path) in found.states.iter().enumerate() {
            let name = path.file_name().unwrap_or_default().display();
            match open_copy(path, &scratch.join(number.to_string())) {
                Ok(opened) if opened.applied() > state.applied() => state = opened,
                Ok(_) => {}
                Err(OpenError::Broken { reason }) => {
                    damage.push(format!("{name}, which cannot be opened: {reason}"));
                }
                Err(error) => return Err(error).context(name.to_string()),
            }
        }
        let view = state.view();
        verify(&view).map_err(ReadError::into_fatal)?;
        for hole in holes(&view)? {
            damage.extend(hole.stubs().map(|stub| {
                let (key, revision) = (stub.lost().key, stub.change.main);
                format!("key \"{}\" at revision {revision}", key.escape_ascii())
            }));
        }
        let read = |folder: &Path| Remains::read(Arc::new(RealDisk::new(folder)), Path::new(""));
        let log = found.log.as_deref().map(read).transpose()?;
        let older_logs = found.older_logs.iter().map(|it| read(it)).collect::<Result<_, _>>()?;
        match &log {
            None => damage.push("no log".to_owned()),
            Some(log) => {
                for run in log.unreadable().chunk_by(|one, next| one.next() == *next) {
                    damage.push(format!("log entries {} to {}", run[0], run[run.len() - 1]));
                }
                damage.extend((!log.is_end_certain()).then(|| "the end of the log".to_owned()));
            }
        }
        let last = log.as_ref().and_then(|log| log.state().last).unwrap_or_default();
        let holding = Holding {
            directory: root.to_owned(),
            member: found.identity.map(|identity| identity.member),
            last: last.max(state.applied()),
            state: None,
            damage,
        };
        let facts = Survivor {
            name: kvd_inspect::text::key(root.as_os_str().as_encoded_bytes()),
            cluster: found.identity.map(|identity| identity.cluster),
            member: holding.member.unwrap_or_default(),
            lineage: found.lineage.clone(),
            last: holding.last,
            ..Survivor::default()
        };
        let mut source = Self {
            holding,
            checkpoint: state.applied(),
            state,
            log,
            older_logs,
            found,
            facts,
            left_after: None,
        };
        let links =
            source.logs().flat_map(|log| log.ids().filter_map(|(id, _)| log.link(id).ok()?));
        source.facts.entries =
            links.map(|it| (it.entry.log_id, Some(entry_hash(&it.entry.payload)))).collect();
        // A directory that was only restored has no history of its own; nor has a founder that was refused on a new disk.
        if source.facts.entries.keys().any(|id| id.index > Index(1)) {
            source
                .facts
                .marks
                .extend(source.found.identity.map(|it| (it.member, mark(it.incarnation))));
        }
        source.facts.committed = source.committed().min(source.facts.last);
        source.note_hash();
        Ok(source)
    }

    /// Notes the hash of its state as it is now.
    pub(super) fn note_hash(&mut self) {
        self.facts.states.insert(self.state.applied(), self.state.hash().live);
    }

    /// Notes how far its own log has brought its state.
    pub(super) fn note_reach(&mut self) {
        let view = self.state.view();
        let reached = (view.revision(), self.state.hash().folded());
        self.holding.state = Some(reached).filter(|_| view.at().index > Index(0));
        let known =
            view.members().present.iter().filter_map(|(id, it)| Some((*id, mark(it.incarnation?))));
        self.facts.marks.extend(known);
        self.facts.roster = crate::roster(view.members());
        self.facts.removed.clone_from(&view.members().removed);
        self.facts.revision = view.revision().0;
    }

    /// The newest entry that it knows to be committed.
    pub(super) fn committed(&self) -> LogId {
        let noted = self.log.as_ref().and_then(|log| log.state().committed);
        noted.unwrap_or_default().max(self.checkpoint)
    }

    /// Whether this entry of its logs may belong to the newest history.
    pub(super) fn shares(&self, id: LogId) -> bool {
        self.left_after.is_none_or(|common| id <= common && id.index <= common.index)
    }

    pub(super) fn logs(&self) -> impl Iterator<Item = &Remains> {
        self.log.iter().chain(&self.older_logs)
    }
}

fn empty(scratch: &Path) -> std::io::Result<std::path::PathBuf> {
    let path = scratch.join("empty");
    std::fs::create_dir_all(&path).map(|()| path)
}

/// Reads all values, so that the damaged ones are noted.
fn verify(view: &View) -> Result<(), ReadError> {
    let (mut next, mut blocks) = (Some(ChangeId::default()), 1);
    while let Some(from) = next {
        let step = view.scrub(from, blocks, None)?;
        (next, blocks) = (step.next, step.blocks);
    }
    Ok(())
}

/// All damaged blocks that were noted.
pub(super) fn holes(view: &View) -> anyhow::Result<Vec<Hole>> {
    let mut all: Vec<Hole> = Vec::new();
    loop {
        let more = view.holes(all.last().map(Hole::end).unwrap_or_default())?;
        if more.is_empty() {
            return Ok(all);
        }
        all.extend(more);
    }
}
