//! `member/snap`, where etcd has its database. kvd keeps no data there.
//!
//! Start scripts take a data directory without it for an empty one, and delete it. It has no `db`, so a backup that
//! copies that file fails, instead of saving something useless.
//!
//! Its only entry is the directory `.touch`. etcd writes a file of that name to test its permissions, so an etcd that is
//! started here by mistake stops before it replaces the log.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::{DataDir, DataDirError, MEMBER};
use crate::fs::Disk;

const SNAP: &str = "member/snap";
const GUARD: &str = ".touch";
const DATABASE: &str = "db";

/// The names that etcd has in `member/snap`; `None` if there is no such directory, or if it is kvd's.
pub(super) fn of_etcd(disk: &dyn Disk) -> io::Result<Option<Vec<String>>> {
    match disk.list(Path::new(SNAP)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Ok(_) if is_guarded(disk) => Ok(None),
        names => names.map(Some),
    }
}

/// Creates the directory durably, unless it is complete or an etcd has used it. FORMAT must exist, because without it
/// earlier releases take the directory for etcd's.
pub(super) fn create(disk: &dyn Disk) -> io::Result<()> {
    let snap = Path::new(SNAP);
    match disk.list(snap) {
        Ok(names) if is_guarded(disk) || names.iter().any(|name| name == DATABASE) => return Ok(()),
        // Takeovers once kept etcd out with a file of this name.
        Err(error) if error.kind() == ErrorKind::NotADirectory => disk.remove_file(snap)?,
        _ => {}
    }
    disk.create_dir_all(&snap.join(GUARD))?;
    disk.sync_dir(snap)?;
    disk.sync_dir(Path::new(MEMBER))
}

fn is_guarded(disk: &dyn Disk) -> bool {
    disk.list(&Path::new(SNAP).join(GUARD)).is_ok()
}

impl DataDir {
    /// Renames a `db` that another program has put into kvd's `member/snap`, and returns its new path. etcd's own
    /// `etcdutl defrag` creates an empty one, which a backup would copy without an error.
    pub fn set_foreign_database_aside(&self) -> Result<Option<PathBuf>, DataDirError> {
        let names = self.disk.list(Path::new(SNAP)).unwrap_or_default();
        if !names.iter().any(|name| name == DATABASE) || !is_guarded(&*self.disk) {
            return Ok(None);
        }
        let database = Path::new(SNAP).join(DATABASE);
        let aside = database.with_extension("foreign");
        self.disk.rename(&database, &aside).map_err(|error| self.io_error(error))?;
        Ok(Some(self.root.join(aside)))
    }
}
