//! The data directory while it changes from etcd's to kvd's.
//!
//! ```text
//!   member/          etcd's files; then kvd's
//!     ADOPTION       this member's vote; then the decision
//!     snap           a file where etcd needs a directory: an etcd that is started by mistake would delete kvd's log
//!   adopting/member  the new member, until it has moved to member/
//!   member.etcd      etcd's files afterwards, as they were
//! ```
//!
//! Whenever the process ends, either `member/` still has etcd's files and the member has promised nothing, or the next
//! start completes the move. A log outside the data directory stays where it is, and kvd's log begins beside it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use kvd_backup::{begin_log, write_first_state};
use kvd_config::Config;
use kvd_core::codec::{with_crc, without_crc};
use kvd_core::ids::{ClusterId, Incarnation, Index, LogId, MemberId, Term};
use kvd_core::snapshot::founding::Founding;
use kvd_core::tables::Member;
use kvd_etcd_files::{EtcdMember, Position, Seat, SnapshotFile};
use kvd_storage::datadir::{DataDir, Identity, settle};
use kvd_storage::fs::RealDisk;
use serde::{Deserialize, Serialize};

use super::agreement::{Decision, Report};
use crate::run::random_number;

const MEMBER: &str = "member";
const OLD: &str = "member.etcd";
const NEW: &str = "adopting";
const NOTE: &str = "member/ADOPTION";

const FENCE: &str =
    "This is a data directory of kvd. To go back to etcd, replace `member` by `member.etcd`.\n";

/// The content of ADOPTION.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Note {
    /// The member has voted.
    Voted(Report),
    /// The member belongs to the new cluster, but may have no log yet.
    Joining(Joined),
    /// The directory is complete.
    Joined(Joined),
}

/// The cluster that a member has joined.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Joined {
    pub(super) decision: Decision,
    /// The peer URLs of the members at that time.
    pub(super) members: BTreeMap<u64, Vec<String>>,
}

/// A data directory, in any phase of the change.
#[derive(Clone)]
pub(super) struct Directory {
    root: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl Directory {
    pub(super) fn of(config: &Config) -> Self {
        Self { root: config.data_dir.clone(), wal_dir: config.wal_dir.clone() }
    }

    /// Keeps other processes of kvd out until the result is dropped.
    pub(super) fn lock(&self) -> anyhow::Result<File> {
        let root = File::open(&self.root)?;
        root.try_lock().context("another process is taking it over")?;
        Ok(root)
    }

    pub(super) fn has_etcd_data(&self) -> bool {
        self.root.join("member/snap/db").exists()
    }

    pub(super) fn has_kvd_data(&self) -> bool {
        self.root.join("member/FORMAT").exists()
    }

    /// Whether it has a snapshot of the first term, as only `etcdutl snapshot restore` writes it. The log tells whether
    /// etcd has run since.
    pub(super) fn was_restored(&self) -> bool {
        let is_first =
            |name: &str| name.starts_with("0000000000000001-") && name.ends_with(".snap");
        has_file(&self.root.join("member/snap"), is_first)
    }

    /// Whether a process ended between moving etcd's files away and putting kvd's in their place.
    pub(super) fn is_half_moved(&self) -> bool {
        let has = |name: &str| self.root.join(name).exists();
        !has(MEMBER) && has(OLD) && has("adopting/member")
    }

    /// The note in kvd's directory; `None` if it has none.
    pub(super) fn note(&self) -> anyhow::Result<Option<Note>> {
        let path = self.root.join(NOTE);
        if !path.exists() {
            return Ok(None);
        }
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let note = without_crc(&text).and_then(|text| serde_json::from_str(text).ok());
        note.map(Some).with_context(|| format!("{} is damaged", path.display()))
    }

    /// Locks and checks all of etcd's data.
    pub(super) fn read_etcd(&self) -> anyhow::Result<(SnapshotFile<File>, EtcdMember)> {
        // etcdutl writes the log into the data directory, unless it gets a --wal-dir too.
        let outside = self.wal_dir.clone().filter(|log| has_file(log, |it| it.ends_with(".wal")));
        let log = outside.unwrap_or_else(|| self.root.join("member/wal"));
        let mut file = SnapshotFile::open_data_dir(&self.root, &log)?;
        let member = file.etcd_member()?;
        Ok((file, member))
    }

    /// Checks that nothing from an earlier takeover is in the way. A restore must not fail because of etcd's old files,
    /// so they get another name then.
    pub(super) fn make_room(&self, is_restored: bool) -> anyhow::Result<()> {
        if let Some(log) = &self.wal_dir {
            ensure!(
                !has_file(log, |name| name == "FORMAT" || name.ends_with(".seg")),
                "{} has an earlier log of kvd: move FORMAT and the .seg files away first",
                log.display()
            );
        }
        let old = self.root.join(OLD);
        if old.exists() {
            ensure!(
                is_restored,
                "{} has the data of an etcd that was taken over earlier: move it away first",
                old.display()
            );
            let mut names = (1..u32::MAX).map(|number| self.root.join(format!("{OLD}.{number}")));
            fs::rename(&old, names.find(|name| !name.exists()).context("no name is free")?)?;
        }
        Ok(remove(&self.root.join(NEW))?)
    }

    /// Creates the new member beside etcd's files, without a state and a log.
    pub(super) fn prepare(&self, etcd: &EtcdMember) -> anyhow::Result<DataDir> {
        let root = self.root.join(NEW);
        remove(&root)?;
        fs::create_dir(&root)?;
        let identity = Identity {
            cluster: ClusterId(etcd.cluster),
            member: MemberId(etcd.id),
            incarnation: Incarnation(random_number()?.max(1)),
        };
        let new = DataDir::open_or_create(Arc::new(RealDisk::new(&root)), &root, Some(identity))?;
        settle(&**new.disk())?;
        fs::write(root.join("member/snap"), FENCE)?;
        Ok(new)
    }

    /// Creates the new member with etcd's state. Returns the entry at which that state is. Those of `seats` that are no
    /// members count as removed, so they stop if they meet this member.
    pub(super) fn convert(
        &self,
        file: &mut SnapshotFile<File>,
        etcd: &EtcdMember,
        seats: &[Seat],
    ) -> anyhow::Result<Position> {
        let named = |seat: &Seat| {
            let (name, client_urls) = (seat.name.clone(), seat.client_urls.clone());
            (MemberId(seat.id), Member { name, client_urls, ..Member::default() })
        };
        let founding = Founding::with_names(seats.iter().map(named).collect());
        let first =
            write_first_state(file, &mut self.prepare(etcd)?, founding, etcd.membership(), 0)?;
        Ok(Position { term: first.applied.term.0, index: first.applied.index.0 })
    }

    /// Puts the new member, with this note, in the place of etcd's files.
    pub(super) fn replace_etcd(&self, note: &Note) -> anyhow::Result<()> {
        let new = self.root.join(NEW);
        write_note(&new, note)?;
        sync(&new)?;
        sync(&self.root)?;
        fs::rename(self.root.join(MEMBER), self.root.join(OLD))?;
        sync(&self.root)?;
        self.complete_move()
    }

    pub(super) fn complete_move(&self) -> anyhow::Result<()> {
        fs::rename(self.root.join(NEW).join(MEMBER), self.root.join(MEMBER))?;
        sync(&self.root)?;
        Ok(remove(&self.root.join(NEW))?)
    }

    /// Replaces the note of a member that has moved etcd's files.
    pub(super) fn replace_note(&self, note: &Note) -> anyhow::Result<()> {
        write_note(&self.root, note)
    }

    /// Begins the log after the cluster's first state. A member without that state then fetches one when it starts, and
    /// can neither vote nor found a cluster before.
    pub(super) fn complete(&self, joined: Joined) -> anyhow::Result<()> {
        let mut new = DataDir::open(Arc::new(RealDisk::new(&self.root)), &self.root)?;
        new.keep_log_in(self.wal_dir.as_ref().map(std::path::absolute).transpose()?.as_deref())?;
        let Position { term, index } = joined.decision.first;
        let first = LogId { term: Term(term), node: MemberId(0), index: Index(index) };
        begin_log(new.disk(), new.wal(), first, random_number()?)?;
        self.replace_note(&Note::Joined(joined))
    }
}

/// Replaces the note atomically and durably.
fn write_note(root: &Path, note: &Note) -> anyhow::Result<()> {
    let path = root.join(NOTE);
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(with_crc(serde_json::to_string(note)? + "\n").as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    Ok(sync(&root.join(MEMBER))?)
}

fn has_file(folder: &Path, fits: impl Fn(&str) -> bool) -> bool {
    let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(&fits))
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
