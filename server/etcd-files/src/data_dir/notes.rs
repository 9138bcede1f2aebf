//! The parts of etcd's data directory that a restore leaves out, as warnings for the operator; and the operator's own
//! note of etcd's release.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use kvd_core::ids::Index;

use crate::error::FileError;
use crate::wal::{Record, Release, V2Store};

/// Bytes that are read of a `.snap` file. The description of the cluster comes first and is much shorter, so a longer
/// file has clients' data within them.
const SNAPSHOT_BYTES_MAX: u64 = 64 << 20;

/// Bytes that are read of the file that names the release.
const RELEASE_BYTES_MAX: u64 = 256;

/// Collects warnings while the log is read.
pub(super) struct Notes {
    v2: V2Store,
    is_torn: bool,
}

impl Notes {
    /// Begins with the newest `.snap` file of the data directory.
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        let mut newest = None;
        for file in fs::read_dir(root.join("member/snap"))? {
            let path = file?.path();
            newest = newest.max(snapshot_index(&path).map(|index| (index, path)));
        }
        let v2 = match newest {
            Some((index, path)) => V2Store::of_snapshot(index, &read(&path, SNAPSHOT_BYTES_MAX)?),
            None => V2Store::default(),
        };
        Ok(Self { v2, is_torn: false })
    }

    /// Takes the next record of the log.
    pub(super) fn take(&mut self, record: &Record) {
        if let Record::Entry(entry) = record {
            self.v2.take(entry);
        }
        self.is_torn |= matches!(record, Record::Torn);
    }

    /// One line for each part that is left out.
    pub(super) fn warnings(&self) -> Vec<String> {
        let torn = "etcd's log ends with an incomplete write, as after a power cut; it is left out, as etcd does";
        self.is_torn.then(|| torn.to_owned()).into_iter().chain(self.v2.warning()).collect()
    }
}

/// The release that wrote the data directory, if the operator has named it.
pub(super) fn release(root: &Path) -> Result<Option<Release>, FileError> {
    let text = match read(&root.join(Release::FILE), RELEASE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    Release::parse(&String::from_utf8_lossy(&text)).map(Some).ok_or(FileError::NoRelease)
}

/// The index in a name of the form `<term>-<index>.snap`.
fn snapshot_index(path: &Path) -> Option<Index> {
    let (_term, index) = path.file_name()?.to_str()?.strip_suffix(".snap")?.split_once('-')?;
    u64::from_str_radix(index, 16).ok().map(Index)
}

fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}
