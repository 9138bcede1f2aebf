//! States that are not in use. They are kept for examination. Those that could not be opened are also kept in case no
//! other member has a state to send.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::disposal::{Found, Kind};
use super::files::remove_file;
use super::texts::parse_current;
use super::{CURRENT, DataDir, DataDirError, MEMBER, number_of};
use crate::sled_store;
use crate::split_store::{FOLDER, SHARDS, SUSPECT};

/// An empty file that says that a quorum of other members has newer states, and that the disk has no room for two.
const SUPERSEDED: &str = "SUPERSEDED";

impl DataDir {
    /// Has the next start delete the live state.
    pub fn supersede(&self) -> Result<(), DataDirError> {
        let Some(path) = self.state() else { return Ok(()) };
        let marked =
            fs::File::create(path.join(SUPERSEDED)).and_then(|_| fs::File::open(&path)?.sync_all());
        marked.map_err(|error| self.io_error(error))
    }

    /// Deletes the live state if it was superseded, and returns whether it was. If this is interrupted, the rest counts as
    /// broken, and is fetched too.
    pub fn remove_superseded(&self) -> Result<bool, DataDirError> {
        let Some(path) = self.state().filter(|path| path.join(SUPERSEDED).exists()) else {
            return Ok(false);
        };
        let remove = || {
            // The large parts go first, while the mark is still there.
            let parts = [path.join(FOLDER), path.join(SHARDS), path.clone()];
            parts
                .iter()
                .filter(|it| it.exists())
                .try_for_each(|it| sled_store::remove_at_once(it))?;
            self.disk.sync_dir(Path::new(MEMBER))
        };
        remove().map(|()| true).map_err(|error| self.io_error(error))
    }

    /// Moves the unusable live state out of the way. Returns its new path, unless the state was empty.
    pub fn set_aside(&mut self) -> Result<Option<PathBuf>, DataDirError> {
        let Some(path) = self.state() else { return Ok(None) };
        let aside = sled_store::holds_checkpoint(&path)
            .and_then(|holds| holds.then(|| sled_store::set_aside(&path)).transpose())
            .map_err(|error| self.io_error(error))?;
        remove_file(&*self.disk, &self.root, Path::new(CURRENT))?;
        self.disk.sync_dir(Path::new(MEMBER)).map_err(|error| self.io_error(error))?;
        self.known.live = None;
        Ok(aside)
    }

    /// Sets the state aside that was live until CURRENT was lost, and returns its new path. It is not simply opened,
    /// because an operator removes CURRENT to have a state replaced. If no other member has one, it is taken back.
    pub fn set_orphan_aside(&mut self) -> Result<Option<PathBuf>, DataDirError> {
        let Some(number) = self.known.orphan(&self.states()?.1) else { return Ok(None) };
        sled_store::note_unopened(&self.state_path(number))
            .map_err(|error| self.io_error(error))?;
        self.known.live = Some(number);
        self.set_aside()
    }

    /// Makes the set-aside state live again if it was set aside because it could not be opened. Returns its path. The
    /// fault may not be the state's: a machine kills processes that lack memory, and an older release takes newer rows
    /// for damage. So the attempts are counted from zero again.
    pub fn take_back(&mut self) -> Result<Option<PathBuf>, DataDirError> {
        let mut names = self.names()?;
        names.retain(|name| is_aside(name) && sled_store::is_unopened(&self.member_path(name)));
        let Some(name) = names.into_iter().max_by_key(|name| number_of(name)) else {
            return Ok(None);
        };
        let (number, path) = self.next_state()?;
        // Switched first, so that no start takes it for a copy that was never installed.
        self.switch(number)?;
        fs::rename(self.member_path(&name), &path).map_err(|error| self.io_error(error))?;
        self.disk.sync_dir(Path::new(MEMBER)).map_err(|error| self.io_error(error))?;
        sled_store::forget_attempts(&path).map_err(|error| self.io_error(error))?;
        Ok(Some(path))
    }

    /// Undoes [`DataDir::take_back`] for a state that is broken indeed. `before` is the path of the state that was live.
    pub fn put_back(&mut self, before: &Path) -> Result<(), DataDirError> {
        self.set_aside()?;
        let number = before.file_name().and_then(|name| number_of(name.to_str()?));
        number.map_or(Ok(()), |number| self.switch(number))
    }

    /// The names of all states, and what is known of each.
    pub(super) fn states(&self) -> Result<(Vec<String>, Vec<Found>), DataDirError> {
        let found = |name: String| {
            let (number, path) = (number_of(&name)?, self.member_path(&name));
            let kind = match is_aside(&name) {
                true if sled_store::is_unopened(&path) => Kind::Unopened,
                true => Kind::Rejected,
                // An operator's copy.
                false if path != self.state_path(number) => return None,
                false if sled_store::holds_checkpoint(&path).unwrap_or(true) => Kind::Whole,
                false => Kind::Unfinished,
            };
            Some((name, Found { number, kind }))
        };
        Ok(self.names()?.into_iter().filter_map(found).unzip())
    }

    /// Bytes of the states that were set aside.
    pub fn aside_bytes(&self) -> Result<u64, DataDirError> {
        let aside = self.names()?.into_iter().filter(|name| is_aside(name));
        Ok(aside.filter_map(|name| self.disk.used_bytes(&Path::new(MEMBER).join(name)).ok()).sum())
    }

    /// Deletes them. Only for a running member whose state a quorum has confirmed.
    pub fn remove_aside(&self) -> Result<(), DataDirError> {
        let mut aside = self.names()?.into_iter().filter(|name| is_aside(name));
        let remove = |name| self.disk.remove_dir_all(&Path::new(MEMBER).join(name));
        aside.try_for_each(remove).map_err(|error| self.io_error(error))
    }

    /// Notes that the states that were set aside are never needed again.
    pub(super) fn reject_aside(&self) -> Result<(), DataDirError> {
        let aside = self.names()?.into_iter().filter(|name| is_aside(name));
        let mut paths = aside.map(|name| self.member_path(&name));
        paths.try_for_each(|it| sled_store::forget_attempts(&it)).map_err(|it| self.io_error(it))
    }

    fn member_path(&self, name: &str) -> PathBuf {
        self.root.join(MEMBER).join(name)
    }
}

/// Records that a start was ended on purpose, so that it does not count as a failed attempt to open the live state.
pub fn call_off_start(root: &Path) -> io::Result<()> {
    live_state(root)?.map_or(Ok(()), |state| sled_store::forget_attempts(&state))
}

/// Whether the live state has damage for which the next start will fetch a whole state.
pub fn has_suspect_state(root: &Path) -> bool {
    live_state(root).ok().flatten().is_some_and(|state| state.join(SUSPECT).exists())
}

fn live_state(root: &Path) -> io::Result<Option<PathBuf>> {
    let current = match fs::read_to_string(root.join(CURRENT)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    Ok(parse_current(&current).map(|number| root.join(MEMBER).join(format!("state-{number}"))))
}

pub(super) fn is_aside(name: &str) -> bool {
    name.starts_with("state-") && name.contains(".broken-")
}
