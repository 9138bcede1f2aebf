//! The marker files: the notes that one run of a member leaves for its next start. They are read together, as
//! [`Markers`], and written one at a time, as a [`Marker`]. `kvd-member` decides what a combination means.
//!
//! If the text of a marker is damaged, `NAME.copy` is read instead.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd_core::codec::{with_crc, without_crc};
use kvd_core::ids::{Index, LogId, MemberId, Term};
use kvd_core::lineage::Lineage;

use super::error::io_error;
use super::files::{read_text, remove_file, replace_text};
use super::texts::Flaw;
use super::{BESIDE, DataDirError, MEMBER, snap};
use crate::fs::{Disk, OpenMode};

pub(super) const AWAITED: &str = "AWAITED";
pub(super) const REMOVED: &str = "REMOVED";
const ADOPTION: &str = "ADOPTION";
const DIVERGED: &str = "DIVERGED";
const DROPPED: &str = "DROPPED";
const FORCE_REFUSED: &str = "FORCE_REFUSED";
pub(super) const FORCED: &str = "FORCED";
const FOUNDING: &str = "FOUNDING";
const HISTORY: &str = "HISTORY";
const LOG_INSIDE: &str = "LOG_INSIDE";
const REPAIR: &str = "REPAIR";

/// The directory that has etcd's files after a takeover.
pub const ETCD_BACKUP: &str = "member.etcd";

/// The data directory in which a takeover builds the new member.
pub const ADOPTING: &str = "adopting";

/// All markers of a data directory. The default is an empty directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Markers {
    /// FORMAT exists, so the directory belongs to a member of kvd.
    pub has_format: bool,
    /// FOUNDING: the member has not served yet, so its cluster may not exist. With wrong flags it never does.
    pub founding: bool,
    /// FORCED: `--force-new-cluster` has acted, and every start since had the flag. The flag may stay in a manifest,
    /// and must not remove the members that have joined since.
    pub forced: bool,
    /// FORCE_REFUSED: that flag was refused, and every start since had it. A supervisor repeats such a start until the
    /// other members happen to be silent.
    pub force_refused: bool,
    /// DROPPED: the members that this one has removed with that flag, each with this member's last entry before that.
    /// It only decides their last words, so damage makes it empty.
    pub dropped: BTreeMap<MemberId, LogId>,
    /// REMOVED: the member was removed for good. The members that reported it may be absent at the next start.
    pub removed: bool,
    /// REMOVED has a text: the member was removed by force, and has entries that the forced cluster lacks.
    pub has_later_entries: bool,
    /// AWAITED: the entry that the member must have before it takes part in an election, or the zero entry. The members
    /// that reported it as acknowledged or committed may be absent at the next start.
    pub awaited: LogId,
    /// Why AWAITED cannot be read. Only a start that needs the entry is refused for it.
    pub awaited_error: Option<String>,
    /// DIVERGED: whether the live state differs from the majority's.
    pub divergence: Divergence,
    /// LOG_INSIDE: at the last start, the log was in the data directory and on its device. So if it is gone, no flag was
    /// forgotten, and no volume is unmounted.
    pub log_inside: bool,
    /// REPAIR: the member has lost its log, and the others have gone on without it.
    pub repair: Option<Repair>,
    /// ADOPTION: the member began with etcd's data.
    pub adoption: Option<Adoption>,
    /// HISTORY: the identity of the history. Damage makes it unknown, and the member then learns it from the others.
    pub lineage: Lineage,
    /// The files of an etcd that were not taken over yet.
    pub etcd: Option<EtcdFiles>,
    /// `restoring/`: a restore has not finished.
    pub restoring: bool,
}

/// The new content of one marker file. `false`, `None` and the default [`Divergence`] remove the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Marker {
    /// See [`Markers::founding`].
    Founding(bool),
    /// See [`Markers::forced`].
    Forced(bool),
    /// See [`Markers::force_refused`].
    ForceRefused(bool),
    /// See [`Markers::dropped`].
    Dropped(BTreeMap<MemberId, LogId>),
    /// See [`Markers::removed`].
    Removed(bool),
    /// See [`Markers::has_later_entries`].
    RemovedWithLaterEntries,
    /// See [`Markers::awaited`].
    Awaited(LogId),
    /// See [`Markers::divergence`].
    Diverged(Divergence),
    /// See [`Markers::log_inside`].
    LogInside(bool),
    /// See [`Markers::repair`].
    Repair(Option<Repair>),
    /// See [`Markers::adoption`].
    Adoption(Adoption),
    /// See [`Markers::lineage`].
    History(Lineage),
}

/// The record of this member's states that differed from the majority's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Divergence {
    /// The members that agreed with each other but not with the live state: the state must be fetched from one of them.
    /// Empty if the live state is good.
    pub fetch_from: Vec<MemberId>,
    /// Number of consecutive rebuilds, including this one.
    pub rebuilds: u32,
}

impl Divergence {
    /// Whether the live state must not be used.
    #[must_use]
    pub fn is_diverged(&self) -> bool {
        !self.fetch_from.is_empty()
    }
}

/// The progress of the repair of a lost log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repair {
    /// An entry that was committed without this member, after its loss. The member needs a state that has it.
    pub entry: LogId,
    /// Whether the files of the lost log were moved away, so that the log's folder has the new one.
    pub is_set_aside: bool,
}

/// The stage of a takeover of etcd's data, with JSON that is not interpreted here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// The member has voted for another member's log; the JSON is its report.
    Voted(String),
    /// The member belongs to the new cluster, but may have no log yet; the JSON describes the cluster.
    Joining(String),
    /// The directory is complete; the JSON describes the cluster.
    Joined(String),
}

/// The files of an etcd in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdFiles {
    /// An etcd has run with them.
    Used,
    /// They have a snapshot of the first term, as only `etcdutl snapshot restore` writes it. Their log tells whether
    /// etcd has run since.
    Restored,
    /// A process ended between moving them away and putting kvd's files in their place.
    HalfMoved,
}

/// Reads and writes the markers of one data directory. All calls block.
#[derive(Clone)]
pub struct MarkerFiles {
    disk: Arc<dyn Disk>,
    root: PathBuf,
}

impl MarkerFiles {
    /// `disk` must begin at `root`, which need not exist.
    pub fn new(disk: Arc<dyn Disk>, root: &Path) -> Self {
        Self { disk, root: root.to_owned() }
    }

    /// Reads all markers, and changes nothing.
    pub fn read(&self) -> Result<Markers, DataDirError> {
        let names = self.list(MEMBER)?.unwrap_or_default();
        let has = |name: &str| names.iter().any(|found| found == name);
        let awaited = self.parse(&names, AWAITED, parse_awaited);
        Ok(Markers {
            has_format: has("FORMAT") || has("FORMAT.copy"),
            founding: has(FOUNDING),
            forced: has(FORCED),
            force_refused: has(FORCE_REFUSED),
            dropped: self.parse(&names, DROPPED, parse_dropped).ok().flatten().unwrap_or_default(),
            removed: has(REMOVED),
            has_later_entries: has(REMOVED)
                && !read_text(&*self.disk, &self.root, &path(REMOVED))
                    .is_ok_and(|text| text.is_none_or(|text| text.is_empty())),
            awaited_error: awaited.as_ref().err().map(ToString::to_string),
            awaited: awaited.unwrap_or_default().unwrap_or_default(),
            divergence: self.parse(&names, DIVERGED, parse_divergence)?.unwrap_or_default(),
            log_inside: has(LOG_INSIDE),
            repair: self.parse(&names, REPAIR, parse_repair)?,
            adoption: self.parse(&names, ADOPTION, parse_adoption)?,
            lineage: self
                .parse(&names, HISTORY, |it| Some(Lineage::decode(it)))
                .ok()
                .flatten()
                .unwrap_or_default(),
            etcd: self.etcd_files()?,
            restoring: self.disk.list(Path::new(BESIDE)).is_ok(),
        })
    }

    /// Writes or removes one marker, atomically and durably.
    pub fn write(&self, marker: &Marker) -> Result<(), DataDirError> {
        match marker {
            // Every start removes it, and need not wait for a sync if it is gone.
            Marker::Founding(false) if !self.read()?.founding => Ok(()),
            Marker::Founding(exists) => self.set(FOUNDING, *exists),
            Marker::Forced(exists) => self.set(FORCED, *exists),
            Marker::ForceRefused(exists) => self.set(FORCE_REFUSED, *exists),
            Marker::Dropped(members) => self.replace(DROPPED, dropped_text(members)),
            Marker::Removed(exists) => self.set(REMOVED, *exists),
            Marker::RemovedWithLaterEntries => self.replace(REMOVED, "later entries\n".to_owned()),
            Marker::Awaited(entry) => self.replace(AWAITED, awaited_text(*entry)),
            Marker::Diverged(none) if *none == Divergence::default() => self.set(DIVERGED, false),
            Marker::Diverged(divergence) => self.replace(DIVERGED, divergence_text(divergence)),
            Marker::LogInside(exists) => self.set(LOG_INSIDE, *exists),
            Marker::Repair(None) => self.set(REPAIR, false),
            Marker::Repair(Some(repair)) => self.replace(REPAIR, repair_text(*repair)),
            Marker::Adoption(adoption) => self.replace(ADOPTION, adoption_text(adoption)),
            Marker::History(lineage) => self.replace(HISTORY, lineage.encode()),
        }
    }

    /// Writes the lasting markers again that differ from their copies, so that damage does not add up over the years.
    pub(super) fn repair(&self) -> Result<(), DataDirError> {
        let (names, found) = (self.list(MEMBER)?.unwrap_or_default(), self.read()?);
        let text = |name: &str| read_text(&*self.disk, &self.root, &path(name)).ok().flatten();
        for (name, marker) in [
            (AWAITED, found.awaited_error.is_none().then_some(Marker::Awaited(found.awaited))),
            (DROPPED, Some(Marker::Dropped(found.dropped))),
            (DIVERGED, Some(Marker::Diverged(found.divergence))),
            (ADOPTION, found.adoption.map(Marker::Adoption)),
            (HISTORY, Some(Marker::History(found.lineage))),
        ] {
            if names.iter().any(|it| it == name) && text(name) != text(&copy_of(name)) {
                marker.map_or(Ok(()), |marker| self.write(&marker))?;
            }
        }
        Ok(())
    }

    fn etcd_files(&self) -> Result<Option<EtcdFiles>, DataDirError> {
        let snap = snap::of_etcd(&*self.disk).map_err(|error| io_error(&self.root, error))?;
        let snap = snap.unwrap_or_default();
        if snap.iter().any(|name| name == "db") {
            let is_first =
                |name: &String| name.starts_with("0000000000000001-") && name.ends_with(".snap");
            let is_restored = snap.iter().any(is_first);
            return Ok(Some(if is_restored { EtcdFiles::Restored } else { EtcdFiles::Used }));
        }
        let is_half_moved = self.list(MEMBER)?.is_none()
            && self.list(ETCD_BACKUP)?.is_some()
            && self.list(&format!("{ADOPTING}/{MEMBER}"))?.is_some();
        Ok(is_half_moved.then_some(EtcdFiles::HalfMoved))
    }

    /// The names in a directory; `None` if there is no such directory.
    fn list(&self, directory: &str) -> Result<Option<Vec<String>>, DataDirError> {
        use io::ErrorKind::{NotADirectory, NotFound};
        match self.disk.list(Path::new(directory)) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
            other => other.map(Some).map_err(|error| io_error(&self.root, error)),
        }
    }

    /// The content of a marker, if it is among `names`.
    fn parse<T>(
        &self,
        names: &[String],
        name: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Option<T>, DataDirError> {
        if !names.iter().any(|found| found == name) {
            return Ok(None);
        }
        let read = |file: &str| {
            let damaged = || Flaw::Damaged(format!("{name} is unreadable")).found_in(&self.root);
            let text = read_text(&*self.disk, &self.root, &path(file))?;
            text.map(|text| without_crc(&text).and_then(parse).ok_or_else(damaged)).transpose()
        };
        read(name).or_else(|error| read(&copy_of(name)).ok().flatten().map(Some).ok_or(error))
    }

    /// The copy counts only beside a damaged marker, because operators and earlier releases delete the marker alone.
    fn replace(&self, name: &str, text: String) -> Result<(), DataDirError> {
        let text = with_crc(text);
        let replace = |file: &str| replace_text(&*self.disk, &self.root, &path(file), &text);
        replace(&copy_of(name)).and_then(|()| replace(name))
    }

    /// Creates an empty marker, or removes a marker.
    fn set(&self, name: &str, exists: bool) -> Result<(), DataDirError> {
        if !exists {
            remove_file(&*self.disk, &self.root, &path(name))?;
            remove_file(&*self.disk, &self.root, &path(&copy_of(name)))?;
        } else if let Err(error) = self.disk.open(&path(name), OpenMode::Create)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(io_error(&self.root, error));
        }
        self.disk.sync_dir(Path::new(MEMBER)).map_err(|error| io_error(&self.root, error))
    }
}

pub(super) fn path(name: &str) -> PathBuf {
    Path::new(MEMBER).join(name)
}

fn copy_of(name: &str) -> String {
    format!("{name}.copy")
}

fn awaited_text(entry: LogId) -> String {
    format!("term {}\nleader {}\nindex {}\n", entry.term, entry.node, entry.index)
}

fn parse_awaited(text: &str) -> Option<LogId> {
    let mut lines = text.lines();
    let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
    Some(LogId {
        term: Term(field("term")?.parse().ok()?),
        node: MemberId(u64::from_str_radix(field("leader")?, 16).ok()?),
        index: Index(field("index")?.parse().ok()?),
    })
}

fn dropped_text(members: &BTreeMap<MemberId, LogId>) -> String {
    members.iter().map(|(id, last)| format!("member {id}\n{}", awaited_text(*last))).collect()
}

fn parse_dropped(text: &str) -> Option<BTreeMap<MemberId, LogId>> {
    let member = |text: &str| {
        let (id, last) = text.split_once('\n')?;
        Some((MemberId(u64::from_str_radix(id, 16).ok()?), parse_awaited(last)?))
    };
    text.split("member ").skip(1).map(member).collect()
}

fn repair_text(repair: Repair) -> String {
    format!("aside {}\n{}", repair.is_set_aside, awaited_text(repair.entry))
}

fn parse_repair(text: &str) -> Option<Repair> {
    let (is_set_aside, entry) = text.strip_prefix("aside ")?.split_once('\n')?;
    Some(Repair { entry: parse_awaited(entry)?, is_set_aside: is_set_aside.parse().ok()? })
}

fn divergence_text(divergence: &Divergence) -> String {
    let from: String = divergence.fetch_from.iter().map(|id| format!("from {id}\n")).collect();
    format!("rebuilds {}\n{from}", divergence.rebuilds)
}

fn parse_divergence(text: &str) -> Option<Divergence> {
    let mut lines = text.lines();
    let rebuilds = lines.next()?.strip_prefix("rebuilds ")?.parse().ok()?;
    let member = |line: &str| {
        let id = line.strip_prefix("from ")?;
        u64::from_str_radix(id, 16).ok().map(MemberId)
    };
    let fetch_from = lines.map(member).collect::<Option<_>>()?;
    Some(Divergence { fetch_from, rebuilds })
}

/// One line of JSON: an object whose only key is the stage.
fn adoption_text(adoption: &Adoption) -> String {
    let (stage, json) = match adoption {
        Adoption::Voted(json) => ("Voted", json),
        Adoption::Joining(json) => ("Joining", json),
        Adoption::Joined(json) => ("Joined", json),
    };
    format!("{{\"{stage}\":{json}}}\n")
}

fn parse_adoption(text: &str) -> Option<Adoption> {
    let (stage, json) = text.strip_prefix("{\"")?.strip_suffix("}\n")?.split_once("\":")?;
    match stage {
        "Voted" => Some(Adoption::Voted(json.to_owned())),
        "Joining" => Some(Adoption::Joining(json.to_owned())),
        "Joined" => Some(Adoption::Joined(json.to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::DataDir;
    use super::super::tests::IDENTITY;
    use super::*;
    use crate::fs::SimDisk;

    const ENTRY: LogId = LogId { term: Term(7), node: MemberId(0x1a), index: Index(90) };

    fn files(disk: &SimDisk) -> MarkerFiles {
        MarkerFiles::new(Arc::new(disk.clone()), Path::new("data"))
    }

    fn new_member() -> SimDisk {
        let disk = SimDisk::new();
        DataDir::open_or_create(Arc::new(disk.clone()), Path::new("data"), Some(IDENTITY)).unwrap();
        disk
    }

    #[test]
    fn the_texts_are_a_promise() {
        assert_eq!(with_crc(awaited_text(ENTRY)), "term 7\nleader 1a\nindex 90\ncrc efe08801\n");
        let noted = Divergence { fetch_from: vec![MemberId(0x1a), MemberId(2)], rebuilds: 3 };
        assert_eq!(
            with_crc(divergence_text(&noted)),
            "rebuilds 3\nfrom 1a\nfrom 2\ncrc 1da141f4\n"
        );
        let repair = Repair { entry: ENTRY, is_set_aside: true };
        assert_eq!(repair_text(repair), "aside true\nterm 7\nleader 1a\nindex 90\n");
        let voted = Adoption::Voted(r#"{"a":1}"#.to_owned());
        assert_eq!(adoption_text(&voted), "{\"Voted\":{\"a\":1}}\n");
    }

    #[test]
    fn a_damaged_marker_is_refused() {
        let unparsable = with_crc("rebuilds x\n".to_owned());
        for name in [AWAITED, DIVERGED, REPAIR, ADOPTION] {
            for text in ["", "term 7\n", "rebuilds 3\n", &unparsable] {
                let disk = new_member();
                replace_text(&disk, Path::new("data"), &path(name), text).unwrap();
                let error = match name {
                    AWAITED => files(&disk).read().unwrap().awaited_error.unwrap(),
                    _ => files(&disk).read().unwrap_err().to_string(),
                };
                assert!(error.contains(&format!("{name} is unreadable")), "{text:?}: {error}");
            }
        }
    }

    #[test]
    fn a_marker_and_its_copy_repair_each_other() {
        let disk = new_member();
        let files = MarkerFiles::new(Arc::new(disk.clone()), Path::new(""));
        let entry = LogId { index: Index(9), ..LogId::default() };
        files.write(&Marker::Awaited(entry)).unwrap();
        for name in [AWAITED, &copy_of(AWAITED), AWAITED] {
            disk.spoil(&path(name), 0, crate::fs::BadSector::Zeros).unwrap();
            files.repair().unwrap();
            assert_eq!(files.read().unwrap().awaited, entry, "{name}");
        }
    }

    #[test]
    fn every_marker_survives_a_power_cut() {
        let disk = new_member();
        let new = Markers { has_format: true, founding: true, ..Markers::default() };
        let check = |marker: Marker, expected: Markers| {
            files(&disk).write(&marker).unwrap();
            for seed in 0..8 {
                assert_eq!(files(&disk.crash(seed)).read().unwrap(), expected, "{marker:?}");
            }
            files(&disk).write(&marker).expect("it may be written twice");
        };
        for exists in [true, false] {
            check(Marker::Forced(exists), Markers { forced: exists, ..new.clone() });
        }
        for exists in [true, false] {
            check(Marker::ForceRefused(exists), Markers { force_refused: exists, ..new.clone() });
        }
        for dropped in [[(MemberId(0x1b), ENTRY), (MemberId(2), ENTRY)].into(), BTreeMap::new()] {
            check(Marker::Dropped(dropped.clone()), Markers { dropped, ..new.clone() });
        }
        let later = Markers { removed: true, has_later_entries: true, ..new.clone() };
        check(Marker::RemovedWithLaterEntries, later);
        for exists in [false, true, false] {
            check(Marker::Removed(exists), Markers { removed: exists, ..new.clone() });
        }
        for (fetch_from, rebuilds) in
            [(vec![MemberId(7), MemberId(2)], 1), (vec![], 1), (vec![], 0)]
        {
            let divergence = Divergence { fetch_from, rebuilds };
            check(Marker::Diverged(divergence.clone()), Markers { divergence, ..new.clone() });
        }
        for is_set_aside in [Some(false), Some(true), None] {
            let repair = is_set_aside.map(|is_set_aside| Repair { entry: ENTRY, is_set_aside });
            check(Marker::Repair(repair), Markers { repair, ..new.clone() });
        }
        let awaits = Markers { awaited: ENTRY, ..new };
        check(Marker::Awaited(ENTRY), awaits.clone());
        for stage in [Adoption::Voted, Adoption::Joining, Adoption::Joined] {
            let adoption = stage(r#"{"a":{"b":1}}"#.to_owned());
            let expected = Markers { adoption: Some(adoption.clone()), ..awaits.clone() };
            check(Marker::Adoption(adoption), expected);
        }
    }
}
