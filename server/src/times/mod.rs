//! Notes the store's revision once a second, so that people can say "ten minutes ago" instead of a revision.
//!
//! Each member keeps notes of its own, because the log has no times. They are in a file in the data directory, which is
//! never synced: if a power cut damages it, the member only knows less.

mod notes;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvd_core::ids::Revision;
use kvd_member::node::Node;
use kvd_net::shutdown::Shutdown;
use kvd_proto::members::RevisionAtReply;
use parking_lot::{Mutex, MutexGuard};

use self::notes::{Change, Notes};

/// Pause between two looks at the revision.
const LOOK: Duration = Duration::from_secs(1);

/// The file in the data directory.
const FILE: &str = "member/TIMES";

/// Bytes of the file that are read; it never has more.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The notes of this member.
#[derive(Debug, Default)]
pub struct Times(Mutex<Noted>);

#[derive(Debug, Default)]
struct Noted {
    notes: Notes,
    /// Whether the file has exactly these notes.
    is_written: bool,
}

impl Times {
    /// Notes revisions until the member stops.
    pub(crate) fn start(data_dir: &Path, node: &Arc<Node>, shutdown: &Shutdown) -> Arc<Self> {
        let times = Arc::new(Self::default());
        let file = data_dir.join(FILE);
        let noting = Arc::clone(&times).note(file, Arc::clone(node));
        let shutdown = shutdown.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = noting => {}
                () = shutdown.begun() => {}
            }
        });
        times
    }

    /// The newest revision at this time.
    pub(crate) fn at(&self, time: u64) -> RevisionAtReply {
        let notes = &self.noted().notes;
        let (revision, first) = (notes.at(time).unwrap_or(0), notes.first().unwrap_or(0));
        RevisionAtReply { revision, first }
    }

    /// When this member applied a revision, in seconds since 1970, if it knows.
    pub(crate) fn of(&self, revision: i64) -> Option<u64> {
        self.noted().notes.of(revision)
    }

    async fn note(self: Arc<Self>, path: PathBuf, node: Arc<Node>) {
        // Until then, the member applies entries of the past again.
        let mut readiness = node.readiness();
        if readiness.wait_for(|ready| *ready).await.is_err() {
            return;
        }
        let mut was_away = true;
        loop {
            let (times, path, revision) = (Arc::clone(&self), path.clone(), node.revision().0);
            // On another thread, because the disk may be slow.
            let noted = tokio::task::spawn_blocking(move || times.look(&path, revision, was_away));
            let error = noted.await.ok().and_then(Result::err);
            was_away = false;
            tokio::time::sleep(LOOK).await;
            match error {
                Some(error) => {
                    tracing::debug!(%error, "the time of a revision was not written down")
                }
                None => node.changed_since(Revision(revision)).await,
            }
        }
    }

    /// Notes the revision in memory and in the file.
    #[expect(clippy::disallowed_methods, reason = "people name revisions by the time of day")]
    fn look(&self, path: &Path, revision: i64, was_away: bool) -> io::Result<()> {
        if was_away {
            *self.noted() = Noted::read(path)?;
        }
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let (change, bytes) = {
            let mut noted = self.noted();
            let change = noted.notes.add(now.as_secs(), revision, was_away);
            // Until the file has been written without an error.
            let replaces = !noted.is_written || change == Change::Replace;
            noted.is_written = false;
            (change, replaces.then(|| noted.notes.bytes()))
        };
        match (bytes, change) {
            (Some(bytes), _) => {
                let temporary = path.with_extension("tmp");
                fs::write(&temporary, bytes)?;
                fs::rename(&temporary, path)?;
            }
            (None, Change::Append(bytes)) => {
                OpenOptions::new().append(true).open(path)?.write_all(&bytes)?;
            }
            (None, _) => {}
        }
        self.noted().is_written = true;
        Ok(())
    }

    fn noted(&self) -> MutexGuard<'_, Noted> {
        self.0.lock()
    }
}

impl Noted {
    fn read(path: &Path) -> io::Result<Self> {
        let mut bytes = Vec::new();
        match File::open(path) {
            Ok(file) => file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        let notes = Notes::read(&bytes);
        let is_written = !bytes.is_empty() && notes.bytes() == bytes;
        Ok(Self { notes, is_written })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_outlive_the_process_and_a_damaged_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("TIMES");
        let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        Times::default().look(&path, 4, true).unwrap();
        let times = Times::default();
        times.look(&path, 4, true).unwrap();
        let at = now();
        assert_eq!(times.at(at).revision, 4);
        assert!((1..=at).contains(&times.at(0).first));
        let whole = fs::read(&path).unwrap();
        assert_eq!(whole.len(), notes::NOTE_BYTES);
        fs::write(&path, [&whole[..], b"torn"].concat()).unwrap();
        let times = Times::default();
        times.look(&path, 4, true).unwrap();
        assert_eq!((times.at(now()).revision, fs::read(&path).unwrap()), (4, whole));
    }
}
