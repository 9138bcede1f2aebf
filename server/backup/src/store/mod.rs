//! The operations that backups need from a directory or an object store.

mod bucket;
mod directory;

use std::io;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use futures_util::stream::LocalBoxStream;
use url::Url;

use self::bucket::Bucket;
use self::directory::Directory;

/// A stored file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// Its path below the location, with slashes.
    pub path: String,
    /// Its size.
    pub bytes: u64,
}

/// How long a request that sends data may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// By its size and by how quick earlier requests were, so that a lost request delays the journal only briefly.
    Adaptive,
    /// The longest timeout, for snapshots: the journal does not wait for them, and a gateway may respond only when it
    /// has passed the data on.
    Longest,
}

/// Stores files, each whole or not at all. An operation that fails may still take effect, even later, and a listing may
/// lack the newest files.
#[expect(async_fn_in_trait, reason = "backups run on one thread, so the futures need not be Send")]
pub trait Store {
    /// Bytes of a chunk of an upload. S3 takes 10,000 chunks of at least 5 MiB, so this allows files of 80 GB.
    const CHUNK_BYTES: usize = 8 << 20;

    /// All files below the top-level directories that `is_wanted` accepts, in any order.
    async fn list(&self, is_wanted: Wanted) -> io::Result<Vec<Object>>;

    /// The bytes of a file from an offset on. The error for a missing file is [`io::ErrorKind::NotFound`].
    async fn get(&self, path: &str, offset: u64) -> io::Result<Chunks>;

    /// Stores a file at once.
    async fn put(&self, path: &str, content: Bytes, timeout: Timeout) -> io::Result<()>;

    /// Deletes a file, if it exists.
    async fn delete(&self, path: &str) -> io::Result<()>;

    /// Begins to store a file in chunks, and returns the id of the upload.
    async fn begin(&self, path: &str) -> io::Result<String>;

    /// Stores the next chunk, counted from zero, and returns its receipt.
    async fn append(
        &self,
        path: &str,
        id: &str,
        number: usize,
        chunk: Bytes,
        timeout: Timeout,
    ) -> io::Result<String>;

    /// Makes the chunks with these receipts a file.
    async fn complete(&self, path: &str, id: &str, receipts: Vec<String>) -> io::Result<()>;

    /// Deletes the chunks of an upload, if it still exists.
    async fn abort(&self, path: &str, id: &str) -> io::Result<()>;
}

/// The bytes of a file.
pub type Chunks = LocalBoxStream<'static, io::Result<Bytes>>;

/// Selects directories by their names.
pub type Wanted = std::sync::Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The store that a URL names.
pub struct Location(Kind);

enum Kind {
    Directory(Directory),
    Bucket(Bucket),
}

impl Location {
    /// Takes `file:///directory` or `s3://bucket/prefix`, without contacting it. The variables `AWS_…` say how to reach
    /// the object store.
    pub fn new(url: &str) -> anyhow::Result<Self> {
        let parsed = Url::parse(url).with_context(|| format!("{url:?} is not a URL"))?;
        Ok(Self(match parsed.scheme() {
            "file" => {
                let path = parsed.to_file_path();
                let path = path.map_err(|()| anyhow!("{url:?} has no path on this host"))?;
                Kind::Directory(Directory::new(path))
            }
            "s3" => Kind::Bucket(Bucket::new(parsed)),
            other => bail!("{url:?} must begin with file:// or s3://, not {other}://"),
        }))
    }

    /// Takes the permissions of the host's other users from the directories that `is_wanted` accepts.
    pub(crate) fn restrict(&self, is_wanted: fn(&str) -> bool) -> anyhow::Result<()> {
        match &self.0 {
            Kind::Directory(directory) => directory.restrict(is_wanted),
            Kind::Bucket(_) => Ok(()),
        }
    }
}

/// Calls the same method of either kind.
macro_rules! either {
    ($location:ident.$method:ident($($argument:expr),*)) => {
        match &$location.0 {
            Kind::Directory(store) => store.$method($($argument),*).await,
            Kind::Bucket(store) => store.$method($($argument),*).await,
        }
    };
}

impl Store for Location {
    async fn list(&self, is_wanted: Wanted) -> io::Result<Vec<Object>> {
        either!(self.list(is_wanted))
    }

    async fn get(&self, path: &str, offset: u64) -> io::Result<Chunks> {
        either!(self.get(path, offset))
    }

    async fn put(&self, path: &str, content: Bytes, timeout: Timeout) -> io::Result<()> {
        either!(self.put(path, content, timeout))
    }

    async fn delete(&self, path: &str) -> io::Result<()> {
        either!(self.delete(path))
    }

    async fn begin(&self, path: &str) -> io::Result<String> {
        either!(self.begin(path))
    }

    async fn append(
        &self,
        path: &str,
        id: &str,
        number: usize,
        chunk: Bytes,
        timeout: Timeout,
    ) -> io::Result<String> {
        either!(self.append(path, id, number, chunk, timeout))
    }

    async fn complete(&self, path: &str, id: &str, receipts: Vec<String>) -> io::Result<()> {
        either!(self.complete(path, id, receipts))
    }

    async fn abort(&self, path: &str, id: &str) -> io::Result<()> {
        either!(self.abort(path, id))
    }
}

/// `None` if the file does not exist, because another member can delete it at any time.
fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
