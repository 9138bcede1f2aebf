//! The data directory while it changes from etcd's to kvd's.
//!
//! ```text
//!   member/          etcd's files; then kvd's
//!     ADOPTION       this member's vote; then the decision
//!   adopting/member  the new member, until it has moved to member/
//!   member.etcd      etcd's files afterwards, as they were
//! ```
//!
//! Whenever the process ends, either `member/` still has etcd's files and the member has promised nothing, or the next
//! start completes the move. A log outside the data directory stays where it is, and kvd's log begins beside it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use kvd_backup::{begin_log, pieces_of, write_first_state};
use kvd_config::Config;
use kvd_core::ids::{ClusterId, Incarnation, Index, LogId, MemberId, Term};
use kvd_core::lineage::{Cause, Lineage};
use kvd_core::snapshot::founding::{Founding, entry_before};
use kvd_core::tables::Member;
use kvd_etcd_files::{EtcdMember, Position, Seat, SnapshotFile};
use kvd_storage::datadir::{
    ADOPTING, Adoption, DataDir, ETCD_BACKUP, Identity, Marker, MarkerFiles,
};
use kvd_storage::fs::RealDisk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::agreement::Decision;
use crate::run::random_number;

const MEMBER: &str = "member";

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

    pub(super) fn markers(&self) -> MarkerFiles {
        markers_in(&self.root)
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
        let old = self.root.join(ETCD_BACKUP);
        if old.exists() {
            ensure!(
                is_restored,
                "{} has the data of an etcd that was taken over earlier: move it away first",
                old.display()
            );
            let mut names =
                (1..u32::MAX).map(|number| self.root.join(format!("{ETCD_BACKUP}.{number}")));
            fs::rename(&old, names.find(|name| !name.exists()).context("no name is free")?)?;
        }
        Ok(remove(&self.root.join(ADOPTING))?)
    }

    /// Creates the new member beside etcd's files, without a state and a log.
    pub(super) fn prepare(&self, etcd: &EtcdMember) -> anyhow::Result<DataDir> {
        let root = self.root.join(ADOPTING);
        remove(&root)?;
        fs::create_dir(&root)?;
        let identity = Identity {
            cluster: ClusterId(etcd.cluster),
            member: MemberId(etcd.id),
            incarnation: Incarnation(random_number()?.max(1)),
        };
        let new = DataDir::open_or_create(Arc::new(RealDisk::new(&root)), &root, Some(identity))?;
        new.markers().write(&Marker::Founding(false))?;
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
        let first = write_first_state(
            pieces_of(file),
            &mut self.prepare(etcd)?,
            founding,
            etcd.membership(),
            0,
        )?;
        Ok(Position { term: first.applied.term.0, index: first.applied.index.0 })
    }

    /// Puts the new member, with this note, in the place of etcd's files.
    pub(super) fn replace_etcd(&self, note: Adoption) -> anyhow::Result<()> {
        let new = self.root.join(ADOPTING);
        markers_in(&new).write(&Marker::Adoption(note))?;
        sync(&new)?;
        sync(&self.root)?;
        fs::rename(self.root.join(MEMBER), self.root.join(ETCD_BACKUP))?;
        sync(&self.root)?;
        self.complete_move()
    }

    pub(super) fn complete_move(&self) -> anyhow::Result<()> {
        fs::rename(self.root.join(ADOPTING).join(MEMBER), self.root.join(MEMBER))?;
        sync(&self.root)?;
        Ok(remove(&self.root.join(ADOPTING))?)
    }

    /// Begins the log after the cluster's first state. A member without that state then fetches one when it starts, and
    /// can neither vote nor found a cluster before.
    pub(super) fn complete(&self, joined: &Joined) -> anyhow::Result<()> {
        let mut new = DataDir::open(Arc::new(RealDisk::new(&self.root)), &self.root)?;
        new.keep_log_in(self.wal_dir.as_ref().map(std::path::absolute).transpose()?.as_deref())?;
        let Position { term, index } = joined.decision.first;
        let first = LogId { term: Term(term), node: MemberId(0), index: Index(index) };
        begin_log(new.disk(), new.wal(), first, random_number()?)?;
        let lineage = Lineage::default().child(Cause::Takeover, entry_before(first));
        new.markers().write(&Marker::History(lineage))?;
        let note = Adoption::Joined(serde_json::to_string(joined)?);
        Ok(new.markers().write(&Marker::Adoption(note))?)
    }
}

/// Parses the JSON in ADOPTION.
pub(super) fn parse_note<T: DeserializeOwned>(json: &str) -> anyhow::Result<T> {
    serde_json::from_str(json).context("member/ADOPTION is damaged")
}

fn markers_in(root: &Path) -> MarkerFiles {
    MarkerFiles::new(Arc::new(RealDisk::new(root)), root)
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
