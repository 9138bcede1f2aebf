//! Makes a value from files, and makes it again when they change.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use crate::chain::{Link, Trusted, Warning};
use crate::files::{FileError, Source};

/// When the certificates of a file expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The file.
    pub file: PathBuf,
    /// When it becomes useless, in seconds since 1970: a chain when its first certificate expires, a list of
    /// authorities when its last one does.
    pub not_after: i64,
}

/// The result of a look at the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refreshed {
    /// They are as they were.
    Unchanged,
    /// They have changed and are in use.
    Replaced,
    /// They have changed, but cannot be used. The old ones stay in use. This is said once for each change.
    Failed(FileError),
}

/// A value with the files that it is made from.
pub(crate) struct Live<T> {
    current: RwLock<Arc<T>>,
    make: Box<dyn Fn() -> Result<T, FileError> + Send + Sync>,
    certificates: Certificates,
    findings: Mutex<Findings>,
    files: Vec<PathBuf>,
    /// The state of the files when they were last read.
    seen: Mutex<Vec<Option<Stamp>>>,
}

/// The files with the certificates of an end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Certificates {
    pub(crate) chain: Option<Source>,
    pub(crate) authorities: Option<Source>,
}

/// The findings about the certificates in use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    pub(crate) expiries: Vec<Expiry>,
    pub(crate) warnings: Vec<Warning>,
}

/// Differs as soon as a file was written, replaced, or reached through another link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl<T> Live<T> {
    /// Makes the value. `others` are the further files that it is made from.
    pub(crate) fn new(
        certificates: Certificates,
        others: Vec<Source>,
        make: impl Fn() -> Result<T, FileError> + Send + Sync + 'static,
    ) -> Result<Self, FileError> {
        let all = certificates.chain.iter().chain(&certificates.authorities).chain(&others);
        let files: Vec<PathBuf> =
            all.filter_map(|source| source.path().map(ToOwned::to_owned)).collect();
        // Taken before the files are read, so that a later change is noticed.
        let seen = Mutex::new(stamps(&files));
        let current = RwLock::new(Arc::new(make()?));
        let findings = Mutex::new(certificates.examine());
        Ok(Self { current, make: Box::new(make), certificates, findings, files, seen })
    }

    pub(crate) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read())
    }

    /// Whether anything can change.
    pub(crate) fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    pub(crate) fn refresh(&self) -> Refreshed {
        let mut seen = self.seen.lock();
        let stamps = stamps(&self.files);
        if *seen == stamps {
            return Refreshed::Unchanged;
        }
        *seen = stamps;
        match (self.make)() {
            Ok(made) => {
                *self.current.write() = Arc::new(made);
                *self.findings.lock() = self.certificates.examine();
                Refreshed::Replaced
            }
            Err(error) => Refreshed::Failed(error),
        }
    }

    pub(crate) fn findings(&self) -> Findings {
        self.findings.lock().clone()
    }
}

impl Certificates {
    fn examine(&self) -> Findings {
        let own =
            self.chain.as_ref().and_then(|chain| chain.certificates().ok()).unwrap_or_default();
        let own: Vec<_> = own.iter().filter_map(|der| Link::read(der)).collect();
        let trusted = self
            .authorities
            .as_ref()
            .and_then(|file| Trusted::read(Some(file)).ok())
            .unwrap_or_default();
        let trusted: Vec<_> = trusted.iter().filter_map(|one| Link::read(&one.der)).collect();
        let end = |link: &Link<'_>| link.certificate.not_after;
        let ends = [
            (&self.chain, own.iter().map(end).min()),
            (&self.authorities, trusted.iter().map(end).max()),
        ];
        let expiries = ends.into_iter().filter_map(|(source, not_after)| {
            Some(Expiry { file: source.as_ref()?.path()?.to_owned(), not_after: not_after? })
        });
        let warnings = own.iter().chain(&trusted).flat_map(Link::warnings);
        let warnings = warnings.chain(own.first().and_then(Link::warnings_as_first));
        Findings { expiries: expiries.collect(), warnings: warnings.collect() }
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamp = |path: &PathBuf| {
        let found = fs::metadata(path).ok()?;
        let changed = (found.ctime(), found.ctime_nsec());
        Some(Stamp { device: found.dev(), inode: found.ino(), bytes: found.size(), changed })
    };
    files.iter().map(stamp).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_taken_over_whole_or_reported_once() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("number");
        fs::write(&path, "1").unwrap();
        let source = Source::File(path.clone());
        let read = path.clone();
        let live = Live::new(Certificates::default(), vec![source.clone()], move || {
            let text = fs::read_to_string(&read).unwrap_or_default();
            text.parse::<u32>().map_err(|_| source.error("no number"))
        });
        let live = live.unwrap();
        assert_eq!((*live.current(), live.refresh()), (1, Refreshed::Unchanged));
        fs::write(&path, "x").unwrap();
        assert!(matches!(live.refresh(), Refreshed::Failed(_)));
        assert_eq!((*live.current(), live.refresh()), (1, Refreshed::Unchanged));
        fs::write(&path, "2").unwrap();
        assert_eq!((live.refresh(), *live.current()), (Refreshed::Replaced, 2));
        fs::remove_file(&path).unwrap();
        assert!(matches!(live.refresh(), Refreshed::Failed(_)));
        assert_eq!(*live.current(), 2);
    }
}
