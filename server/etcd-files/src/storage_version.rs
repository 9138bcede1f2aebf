//! The version of the storage format in the data directory of a stopped etcd. etcd does not start with the format of a
//! later minor version than its own.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::Context as _;
use bytes::{Buf as _, Bytes};

use crate::bbolt::{Db, Layout, Pass, ReadError};
use crate::error::FileError;

/// The bucket with the version, and the keys there that matter here.
const META: &[u8] = b"meta";
pub(crate) const VERSION: &[u8] = b"storageVersion";
const TERM: &[u8] = b"term";

/// The beginning of a temporary file's name. If such a file is left over, etcd deletes it when it starts.
const TEMPORARY: &str = "db.tmp";

/// A minor version of etcd, such as 3.6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StorageVersion {
    /// The first number.
    pub major: u32,
    /// The second number.
    pub minor: u32,
}

impl StorageVersion {
    /// The last version that did not write its number into the database.
    pub const V3_5: Self = Self { major: 3, minor: 5 };
}

impl fmt::Display for StorageVersion {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}.{}", self.major, self.minor)
    }
}

impl FromStr for StorageVersion {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (major, minor) = text.split_once('.').unwrap_or((text, ""));
        Ok(Self { major: major.parse()?, minor: minor.parse()? })
    }
}

/// The database of a stopped etcd. No etcd can open it meanwhile.
#[derive(Debug)]
pub struct EtcdDatabase {
    path: PathBuf,
    file: File,
}

impl EtcdDatabase {
    /// Opens and locks the database in a data directory.
    pub fn open(data_dir: &Path) -> Result<Self, FileError> {
        let path = data_dir.join("member/snap/db");
        let file = File::options().read(true).write(true).open(&path)?;
        file.try_lock()?;
        Ok(Self { path, file })
    }

    /// The version of the format; `None` if it is that of etcd 3.4 or older.
    pub fn version(&self) -> Result<Option<StorageVersion>, FileError> {
        let db = Db::open(&self.file)?;
        let written = written(&db)?;
        if let Some((minor, _patch)) = written.as_deref().and_then(|text| text.rsplit_once('.'))
            && let Ok(version) = minor.parse()
        {
            return Ok(Some(version));
        }
        let Some(meta) = db.bucket(&[META])? else { return Ok(None) };
        let term = meta.get(TERM)?.and_then(|mut term| term.try_get_u64().ok());
        Ok(term.filter(|term| *term > 0).map(|_| StorageVersion::V3_5))
    }

    /// Changes the version of the format. It is the only difference between the supported formats.
    ///
    /// The database is written anew beside the old one, which it then replaces, so a crash leaves one of them.
    pub fn set_version(self, version: StorageVersion) -> anyhow::Result<()> {
        let folder = self.path.parent().context("the database is in a folder")?;
        let doing = || format!("writing to {}", folder.display());
        let new = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(folder);
        let new = new.with_context(doing)?;
        let db = Db::open(&self.file)?;
        let content = |pass: &mut Pass<'_>| copy(&db, version, pass);
        let mut buffer = BufWriter::new(new.as_file());
        Layout::plan(db.page_size(), content)?.write(&mut buffer, content).with_context(doing)?;
        buffer.flush().with_context(doing)?;
        drop(buffer);
        let owner = self.file.metadata()?;
        fchown(new.as_file(), Some(owner.uid()), Some(owner.gid())).with_context(doing)?;
        new.as_file().set_permissions(owner.permissions())?;
        new.as_file().sync_all().with_context(doing)?;
        new.persist(&self.path)?;
        File::open(folder)?.sync_all().with_context(doing)?;
        self.invalidate(2 * db.page_size().bytes())
    }

    /// Overwrites the meta pages of the replaced file. An etcd that was started meanwhile waits for the lock of this
    /// file, and would lose what it writes there. Now it stops with an error, and its next start opens the new file.
    fn invalidate(&self, bytes: usize) -> anyhow::Result<()> {
        // A file that still has a name is a copy of the data directory, made with hard links.
        if self.file.metadata()?.nlink() == 0 {
            self.file.write_all_at(&vec![0; bytes], 0)?;
        }
        Ok(())
    }
}

/// The version's text in a database; `None` if it has none.
pub(crate) fn written(db: &Db<&File>) -> Result<Option<String>, FileError> {
    let Some(meta) = db.bucket(&[META])? else { return Ok(None) };
    Ok(meta.get(VERSION)?.map(|text| String::from_utf8_lossy(&text).into_owned()))
}

/// Passes the whole database with another version.
fn copy(db: &Db<&File>, version: StorageVersion, pass: &mut Pass<'_>) -> anyhow::Result<()> {
    for bucket in db.root().buckets() {
        let (name, bucket) = bucket?;
        pass.bucket(&name)?;
        if name != META {
            for entry in bucket.entries() {
                let (key, value) = entry?;
                pass.put(&key, &value)?;
            }
            continue;
        }
        let mut entries: BTreeMap<Bytes, Bytes> =
            bucket.entries().collect::<Result<_, ReadError>>()?;
        entries.remove(VERSION);
        if version > StorageVersion::V3_5 {
            entries.insert(VERSION.into(), format!("{version}.0").into());
        }
        for (key, value) in entries {
            pass.put(&key, &value)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const V3_6: StorageVersion = StorageVersion { major: 3, minor: 6 };

    /// A data directory of etcd 3.5.
    fn data_dir() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("member/snap")).unwrap();
        let content = |pass: &mut Pass<'_>| -> anyhow::Result<()> {
            pass.bucket(b"key")?;
            pass.put(b"1", b"one")?;
            pass.bucket(META)?;
            pass.put(b"consistent_index", &9_u64.to_be_bytes())?;
            Ok(pass.put(TERM, &2_u64.to_be_bytes())?)
        };
        let mut file = Vec::new();
        let layout = Layout::plan(crate::bbolt::PageSize::DEFAULT, content).unwrap();
        layout.write(&mut file, content).unwrap();
        fs::write(folder.path().join("member/snap/db"), file).unwrap();
        folder
    }

    fn version(data_dir: &Path) -> Option<StorageVersion> {
        EtcdDatabase::open(data_dir).unwrap().version().unwrap()
    }

    #[test]
    fn only_the_version_changes() {
        let folder = data_dir();
        let path = folder.path().join("member/snap/db");
        let before = fs::read(&path).unwrap();
        assert_eq!(version(folder.path()), Some(StorageVersion::V3_5));
        EtcdDatabase::open(folder.path()).unwrap().set_version(V3_6).unwrap();
        assert_eq!(version(folder.path()), Some(V3_6));
        EtcdDatabase::open(folder.path()).unwrap().set_version(StorageVersion::V3_5).unwrap();
        assert!(fs::read(&path).unwrap() == before);
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn a_running_etcd_keeps_its_database() {
        let folder = data_dir();
        let _etcd = EtcdDatabase::open(folder.path()).unwrap();
        assert!(matches!(EtcdDatabase::open(folder.path()), Err(FileError::InUse)));
    }

    /// An etcd that waits for the lock has opened the file already.
    #[test]
    fn the_replaced_file_is_no_database() {
        let folder = data_dir();
        let path = folder.path().join("member/snap/db");
        let waiting = File::open(&path).unwrap();
        EtcdDatabase::open(folder.path()).unwrap().set_version(V3_6).unwrap();
        assert!(matches!(Db::open(&waiting), Err(ReadError::NoMeta)));
        fs::hard_link(&path, folder.path().join("copy")).unwrap();
        EtcdDatabase::open(folder.path()).unwrap().set_version(StorageVersion::V3_5).unwrap();
        assert!(Db::open(File::open(folder.path().join("copy")).unwrap()).is_ok());
    }
}
