//! Puts a state together from the directories of stopped members, without changing them.
//!
//! ```text
//!   1 each directory: its newest state that opens, all values verified; all entries that can be read
//!   2 the history of the newest log; other histories count only up to the entry at which they left it
//!   3 the newest entry that a state can reach with the entries of all logs; every state on the way applies them
//!   4 damaged values come from the other states, and from the logs
//!   5 the newest state without what is still missing -> a snapshot
//! ```
//!
//! Like `--force-new-cluster`, it keeps entries that may not be committed, because they may have been acknowledged.

mod chain;
mod source;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use kvd_core::codec::{decode_payload, encode_proposal};
use kvd_core::command::{AlarmChange, Command, Compact, DeleteRange, Entry, Proposal, RangeQuery};
use kvd_core::ids::{Index, LogId, MemberId, Revision};
use kvd_core::outcome::Lost;
use kvd_core::range::KeyRange;
use kvd_core::state::State;
use kvd_core::view::{Access, Hole, PeerCopy, ReadError};
use kvd_etcd_files::Plan;
use kvd_inspect::survivor::{Rift, Rival, Survivor, choose};
use kvd_storage::log::LogEntry;
use ring::digest;
use tempfile::TempDir;

use self::chain::Links;
use self::source::{Source, holes};

/// Bytes of a snapshot that are written at once.
const WRITE_BYTES: usize = 1 << 20;

/// A summary of one directory's content.
#[derive(Clone, Debug)]
pub struct Holding {
    /// As it was named.
    pub directory: PathBuf,
    /// Its owner, if a file still names it.
    pub member: Option<MemberId>,
    /// The last entry in its log or its state.
    pub last: LogId,
    /// The revision and the hash that its own state reaches with its own log; `None` if that is not even the first entry.
    pub state: Option<(Revision, u32)>,
    /// The parts that cannot be read.
    pub damage: Vec<String>,
}

/// A part that no directory has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Missing {
    /// The value of a live key. The snapshot lacks the key.
    #[error("{0}; the key is left out")]
    Key(Lost),
    /// An older value.
    #[error("{0}; it was overwritten or deleted later")]
    History(Lost),
    /// Entries that cannot be applied.
    #[error("log entries {from} to {to}, with all writes after revision {revision}")]
    Entries {
        /// The first one.
        from: Index,
        /// The last one.
        to: Index,
        /// The revision before them.
        revision: Revision,
    },
    /// Entries that were left out, so that later ones could be applied.
    #[error(
        "log entries {from} to {to}, which {why}; the writes after revision {revision} were applied without them, and may \
         have other revisions and results"
    )]
    Skipped {
        /// The first one.
        from: Index,
        /// The last one.
        to: Index,
        /// The revision before them.
        revision: Revision,
        /// The reason.
        why: &'static str,
    },
    /// The history of a directory is another one, as after `--force-new-cluster`.
    #[error(
        "writes in {} up to its entry {entry}, which the newest history does not continue; salvage that directory \
         without the others to read them", directory.display()
    )]
    Fork {
        /// The directory.
        directory: PathBuf,
        /// Its last entry.
        entry: Index,
    },
    /// Two directories disagree about their past, so no snapshot may be made of both.
    #[error(
        "a common history of {} and {}, because {why}; name only the directories of the one that you want",
        directories[0].display(), directories[1].display()
    )]
    CommonHistory {
        /// As they were named.
        directories: [PathBuf; 2],
        /// The evidence.
        why: String,
    },
    /// Too few logs have an end that is certain.
    #[error("perhaps writes after revision {0}: the end of the log is lost or damaged")]
    End(Revision),
}

/// The directories, read and put together.
pub struct Salvage {
    sources: Vec<Source>,
    /// The position of the one whose state has come furthest.
    best: usize,
    /// Its blocks that lack records.
    open: Vec<Hole>,
    missing: Vec<Missing>,
    /// Declared last, because the states use it.
    _scratch: TempDir,
}

impl Salvage {
    /// Reads the directories. A folder in `scratch` takes copies of sled's files for as long as the result lives.
    /// With `skips`, an entry that cannot be applied does not cost the later ones.
    pub fn read(directories: &[PathBuf], scratch: &Path, skips: bool) -> anyhow::Result<Self> {
        let scratch = tempfile::Builder::new().prefix(".salvage-").tempdir_in(scratch)?;
        let read = |(number, root): (usize, &PathBuf)| {
            let scratch = scratch.path().join(number.to_string());
            Source::read(root, &scratch).with_context(|| root.display().to_string())
        };
        let sources = directories.iter().enumerate().map(read).collect::<Result<Vec<_>, _>>()?;
        let clusters = sources.iter().filter_map(|it| Some(it.found.identity?.cluster));
        ensure!(
            BTreeSet::from_iter(clusters).len() <= 1,
            "the directories belong to different clusters"
        );
        let (open, missing) = Default::default();
        let mut salvage = Self { sources, best: 0, open, missing, _scratch: scratch };
        salvage.replay()?;
        if salvage.is_contradicted() {
            return Ok(salvage);
        }
        let rank = |at: &usize| {
            let view = salvage.sources[*at].state.view();
            (
                salvage.sources[*at].left_after.is_none(),
                view.at(),
                std::cmp::Reverse(view.damaged_count()),
            )
        };
        salvage.best = (0..directories.len()).max_by_key(rank).context("no directory is given")?;
        if skips {
            salvage.skip()?;
        }
        salvage.find_missing()?;
        Ok(salvage)
    }

    /// A summary of each directory, in the given order.
    pub fn holdings(&self) -> impl Iterator<Item = &Holding> {
        self.sources.iter().map(|source| &source.holding)
    }

    /// The facts of each directory, in the given order.
    pub fn survivors(&self) -> Vec<Survivor> {
        self.sources.iter().map(|source| source.facts.clone()).collect()
    }

    /// The facts of the state that a snapshot would have.
    pub fn result(&self) -> Survivor {
        let Source { facts, state, .. } = &self.sources[self.best];
        let committed = facts.committed.min(state.applied());
        Survivor {
            name: "the result".to_owned(),
            last: state.applied(),
            committed,
            ..facts.clone()
        }
    }

    /// The data that no directory has.
    pub fn missing(&self) -> &[Missing] {
        &self.missing
    }

    /// The members of the cluster whose directories were not given. They may have later writes.
    pub fn absent(&self) -> Vec<MemberId> {
        let given = Vec::from_iter(self.holdings().filter_map(|holding| holding.member));
        let members = self.sources[self.best].state.membership().1.nodes.keys();
        members.copied().filter(|id| !given.contains(id)).collect()
    }

    /// Writes a snapshot, and returns its revision. If values are missing, it has no history, because older revisions would
    /// be wrong; and a missing key is deleted, in a new revision.
    pub fn write(mut self, file: &mut dyn Write) -> anyhow::Result<Revision> {
        ensure!(!self.is_contradicted(), "the directories have different histories");
        let newest =
            self.history().max_by_key(|it| (it.found.lineage.id().is_some(), it.holding.last));
        let lineage = newest.map(|it| it.found.lineage.clone()).unwrap_or_default();
        let Source { state, .. } = &mut self.sources[self.best];
        ensure!(state.applied().index > Index(0), "no directory has a state that can be read");
        if self.missing.iter().any(|it| matches!(it, Missing::Key(_) | Missing::History(_))) {
            leave_out(state, &self.missing, self.open)?;
        }
        let mut plan = Plan::new(state.capture().without_dictionaries()).with_lineage(&lineage);
        while plan.step(Access::Disk)? {}
        let (mut stream, mut hash) = (plan.finish()?, digest::Context::new(&digest::SHA256));
        while let Some(bytes) = stream.next_bytes(WRITE_BYTES, Access::Disk)? {
            hash.update(&bytes);
            file.write_all(&bytes)?;
        }
        file.write_all(hash.finish().as_ref())?;
        Ok(state.view().revision())
    }

    /// Brings all states as far as they get.
    fn replay(&mut self) -> anyhow::Result<()> {
        for at in 0..self.sources.len() {
            let source = &self.sources[at];
            let mut own = chain::longest(
                [source.state.applied()].into_iter(),
                &links(std::slice::from_ref(source)),
            );
            // Its further entries may have been replaced.
            own.retain(|id| *id <= source.committed());
            self.follow(at, &own, false)?;
            self.sources[at].note_reach();
        }
        self.compare();
        if self.is_contradicted() {
            return Ok(());
        }
        let chain =
            chain::longest(self.history().map(|it| it.state.applied()), &links(&self.sources));
        for at in 0..self.sources.len() {
            self.follow(at, &chain, false)?;
            self.sources[at].note_reach();
        }
        for at in 0..self.sources.len() {
            self.fill(at)?;
            self.follow(at, &chain, true)?;
        }
        // States that have reached the same entry must be equal.
        self.compare();
        // A state may have reached a value only now.
        (0..self.sources.len()).try_for_each(|at| self.fill(at))
    }

    /// The directories of the newest history.
    fn history(&self) -> impl Iterator<Item = &Source> {
        self.sources.iter().filter(|source| source.left_after.is_none())
    }

    fn is_contradicted(&self) -> bool {
        self.missing.iter().any(|it| matches!(it, Missing::CommonHistory { .. }))
    }

    /// Notes the directories that are outside the newest history.
    fn compare(&mut self) {
        for Rival { at, of, rift } in choose(&self.survivors()).into_iter().flat_map(|it| it.rivals)
        {
            let common = if let Rift::Recovery(common) = rift { common } else { LogId::default() };
            if self.sources[at].left_after.replace(common).is_some() {
                continue;
            }
            let [directory, newer] = [at, of].map(|it| self.sources[it].holding.directory.clone());
            self.missing.push(match rift {
                Rift::Foreign(why) => {
                    Missing::CommonHistory { directories: [directory, newer], why }
                }
                _ => Missing::Fork { directory, entry: self.sources[at].holding.last.index },
            });
        }
    }

    /// Has a state apply the entries of the chain, from its own log or from all, until one is missing or needs a damaged value.
    fn follow(&mut self, at: usize, chain: &[LogId], uses_all: bool) -> anyhow::Result<()> {
        let Source { state, left_after, .. } = &self.sources[at];
        let (Ok(position), None) = (chain.binary_search(&state.applied()), left_after) else {
            return Ok(());
        };
        for &log_id in &chain[position + 1..] {
            let logs = if uses_all { &self.sources[..] } else { &self.sources[at..=at] };
            let Some(entry) = entry_in(logs, log_id) else { break };
            let (proposal, membership) = decode_payload(entry.payload)?;
            let entry = Entry { log_id, proposal, membership };
            match self.sources[at].state.apply_within(&entry, None) {
                Err(ReadError::Damaged(_)) => break,
                applied => drop(applied?),
            }
            self.sources[at].note_hash();
        }
        self.sources[at].state.publish();
        Ok(())
    }

    /// Has the best state apply all later entries, with empty ones in place of those that are missing or need a damaged
    /// value.
    fn skip(&mut self) -> anyhow::Result<()> {
        let applied = self.sources[self.best].state.applied();
        // Without its first entry, a state has no members.
        if applied.index == Index(0) {
            return Ok(());
        }
        let links = links(&self.sources);
        for log_id in chain::with_gaps(applied, &links) {
            let payload = entry_in(&self.sources, log_id).map(|it| decode_payload(it.payload));
            let state = &mut self.sources[self.best].state;
            let why = match payload.transpose()? {
                None => "cannot be read",
                Some((proposal, membership)) => {
                    match state.apply_within(&Entry { log_id, proposal, membership }, None) {
                        Ok(_) => continue,
                        Err(ReadError::Damaged(_)) => "need a lost value",
                        Err(error) => return Err(error.into()),
                    }
                }
            };
            state.apply(&Entry { log_id, proposal: None, membership: None }, false)?;
            state.publish();
            let (index, revision) = (log_id.index, state.view().revision());
            match self.missing.last_mut() {
                Some(Missing::Skipped { to, why: before, .. })
                    if (to.next(), *before) == (index, why) =>
                {
                    *to = index
                }
                _ => self.missing.push(Missing::Skipped { from: index, to: index, revision, why }),
            }
        }
        self.sources[self.best].state.publish();
        Ok(())
    }

    /// Replaces the damaged blocks of a state whose records are all somewhere else.
    fn fill(&mut self, at: usize) -> anyhow::Result<()> {
        for hole in self.search(at)?.into_iter().filter(Hole::is_filled) {
            self.sources[at].state.fill(hole)?;
        }
        Ok(())
    }

    /// The damaged blocks of a state, with all records that the other states and the logs have.
    fn search(&self, at: usize) -> anyhow::Result<Vec<Hole>> {
        let view = self.sources[at].state.view();
        let mut holes = holes(&view)?;
        for other in self.history().map(|it| it.state.view()) {
            for hole in &mut holes {
                for change in Vec::from_iter(hole.stubs().map(|stub| stub.change)) {
                    if let PeerCopy::Whole(bytes) = other.copy(change)? {
                        hole.offer(change, bytes);
                    }
                }
            }
        }
        for log in self.sources.iter().flat_map(Source::logs) {
            log.offer_puts(&view, &mut holes)?;
        }
        Ok(holes)
    }

    fn find_missing(&mut self) -> anyhow::Result<()> {
        let view = self.sources[self.best].state.view();
        self.open = self.search(self.best)?;
        let mut lost = view.lost(Revision(0), usize::MAX);
        lost.extend(self.open.iter().flat_map(Hole::stubs).map(|stub| *stub.lost()));
        for lost in lost {
            let query = RangeQuery::latest(KeyRange::Key(lost.key.clone()));
            let found = view.range(&RangeQuery { keys_only: true, ..query }, Access::Disk)??;
            let is_live = found.kvs.iter().any(|kv| kv.mod_revision == lost.revision);
            self.missing.push(if is_live { Missing::Key(lost) } else { Missing::History(lost) });
        }
        let (applied, revision) = (view.at(), view.revision());
        let last = self.holdings().map(|holding| holding.last).max().unwrap_or_default();
        if last > applied {
            let from = applied.index.next();
            self.missing.push(Missing::Entries { from, to: last.index.max(from), revision });
        }
        // An acknowledged entry is on a quorum, so the end of a minority's logs does not matter.
        let members = BTreeSet::from_iter(self.history().map(|it| it.holding.member));
        let is_certain = |member: &&Option<MemberId>| {
            // The end of an old copy says nothing about the member's last entry.
            let own = self.history().filter(|it| it.holding.member == **member);
            let ends = own.map(|it| {
                (it.holding.last, it.log.as_ref().is_some_and(|log| log.is_end_certain()))
            });
            ends.max().is_some_and(|(_, is_certain)| is_certain)
        };
        let (certain, members) = (members.iter().filter(is_certain).count(), members.len());
        let voters = view.membership().1.voters.iter().map(BTreeSet::len).max().unwrap_or(0);
        if certain < members && 2 * certain <= voters {
            self.missing.push(Missing::End(revision));
        }
        Ok(())
    }
}

fn links(sources: &[Source]) -> Links {
    let ids = sources
        .iter()
        .flat_map(|it| it.logs().flat_map(|log| log.ids()).filter(|(id, _)| it.shares(*id)));
    ids.map(|(id, previous)| (id, previous.unwrap_or_default())).collect()
}

fn entry_in(sources: &[Source], id: LogId) -> Option<LogEntry> {
    let mut logs = sources.iter().filter(|it| it.shares(id)).flat_map(Source::logs);
    logs.find_map(|log| Some(log.link(id).ok()??.entry))
}

/// Deletes the keys whose values are missing, and compacts all history.
fn leave_out(state: &mut State, missing: &[Missing], open: Vec<Hole>) -> anyhow::Result<()> {
    let apply = |state: &mut State, command| {
        let log_id = LogId { index: state.applied().index.next(), ..state.applied() };
        let proposal = Some(encode_proposal(&Proposal::internal(command)));
        let applied = state.apply(&Entry { log_id, proposal, membership: None }, false)?;
        state.publish();
        anyhow::Ok(applied.outcome.map(drop)?)
    };
    // An alarm would refuse the deletes, and a restore clears it anyway.
    for &(member, kind) in state.view().alarms() {
        apply(state, Command::Alarm(AlarmChange { raise: false, member, kind }))?;
    }
    for missing in missing {
        if let Missing::Key(lost) = missing {
            let range = KeyRange::Key(lost.key.clone());
            apply(state, Command::DeleteRange(DeleteRange { range, prev_kv: false }))?;
        }
    }
    let revision = state.view().revision();
    if state.view().compacted() < Some(revision) {
        apply(state, Command::Compact(Compact { revision: revision.0 }))?;
    }
    for mut hole in open {
        hole.settle(&state.view());
        state.fill(hole)?;
    }
    Ok(())
}
